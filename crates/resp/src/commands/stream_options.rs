//! Parses the options of `XADD`, `XTRIM`, `XSETID`, `XREAD` and `XREADGROUP`.

use std::time::Duration;

use bytes::Bytes;
use kvstore_types::CollectionKind::Stream;

use super::{collections::parse_millis, stream_ids::parse_id};
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer},
        properties::BlockingWait,
    },
};

/// The commands that accept the options for trimming.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TrimmingCommand {
    Add,
    Trim,
}

/// The entries that trimming keeps.
#[derive(Clone, Copy)]
pub(super) enum TrimThreshold {
    MaxLength(u64),
    MinId(u128),
}

/// The ID argument of `XADD`.
#[derive(Clone, Copy)]
pub(super) enum NewId {
    Automatic,
    /// The first ID with these milliseconds. The sequence number is chosen automatically.
    InMillisecond(u128),
    Exact(u128),
}

impl NewId {
    fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        if argument == b"*" {
            return Ok(Self::Automatic);
        }

        match argument.strip_suffix(b"-*") {
            Some(time) if !time.contains(&b'-') => Ok(Self::InMillisecond(parse_id(time)?)),
            _ => Ok(Self::Exact(parse_id(argument)?)),
        }
    }
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
pub(super) struct StreamOptions {
    pub(super) threshold: Option<TrimThreshold>,
    pub(super) is_approximate: bool,
    /// The maximum number of entries to remove, where 0 means no limit.
    pub(super) limit: Option<u64>,
    pub(super) must_exist: bool,
    pub(super) id: Option<NewId>,
}

impl StreamOptions {
    /// Parses the options, which end after the ID of `XADD`. Returns the other arguments.
    pub(super) fn parse(
        mut arguments: &[Bytes],
        command: TrimmingCommand,
    ) -> Result<(Self, &[Bytes]), CommandError> {
        let mut options = Self::default();
        let is_add = command == TrimmingCommand::Add;

        while options.id.is_none()
            && let Some((option, rest)) = arguments.split_first()
        {
            arguments = rest;
            match (keyword(option).as_str(), rest) {
                (strategy @ ("maxlen" | "minid"), [first, rest @ ..]) => {
                    arguments = options.parse_threshold(strategy, first, rest)?;
                }
                ("limit", [limit, rest @ ..]) => {
                    let limit = parse_not_negative(limit, "ERR The LIMIT argument must be >= 0.")?;
                    options.limit = Some(limit);
                    arguments = rest;
                }
                ("nomkstream", _) if is_add => options.must_exist = true,
                // The first argument of `XADD` that is not an option is the ID.
                _ if is_add => options.id = Some(NewId::parse(option)?),
                _ => return Err(SYNTAX),
            }
        }

        options.validate(command)?;
        Ok((options, arguments))
    }

    /// Parses `[= | ~] threshold` after `MAXLEN` or `MINID`, and returns the remaining arguments.
    fn parse_threshold<'a>(
        &mut self,
        strategy: &str,
        first: &'a Bytes,
        rest: &'a [Bytes],
    ) -> Result<&'a [Bytes], CommandError> {
        if self.threshold.is_some() {
            return Err(CommandError::text(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }

        let (threshold, rest) = match (&**first, rest) {
            (sign @ (b"~" | b"="), [threshold, rest @ ..]) => {
                self.is_approximate = sign == b"~";
                (threshold, rest)
            }
            _ => (first, rest),
        };

        self.threshold = Some(if strategy == "minid" {
            TrimThreshold::MinId(parse_id(threshold)?)
        } else {
            let length = parse_not_negative(threshold, "ERR The MAXLEN argument must be >= 0.")?;
            TrimThreshold::MaxLength(length)
        });
        Ok(rest)
    }

    fn validate(&self, command: TrimmingCommand) -> Result<(), CommandError> {
        if self.threshold.is_none() {
            if self.limit.is_some_and(|limit| limit > 0) {
                return Err(CommandError::text(
                    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
                ));
            }
            if command == TrimmingCommand::Trim {
                return Err(CommandError::text(
                    "ERR syntax error, XTRIM must be called with a trimming strategy",
                ));
            }
        }

        if self.limit.is_some() && !self.is_approximate {
            return Err(CommandError::text(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        Ok(())
    }
}

/// The options of `XSETID`. A counter that is `None` keeps its value.
#[derive(Default)]
pub(super) struct SetIdOptions {
    pub(super) entries_added: Option<u64>,
    pub(super) max_deleted_id: Option<u128>,
}

impl SetIdOptions {
    pub(super) fn parse(last_id: u128, arguments: &[Bytes]) -> Result<Self, CommandError> {
        let mut options = Self::default();

        for pair in arguments.chunks(2) {
            let [option, value] = pair else { return Err(SYNTAX) };
            match keyword(option).as_str() {
                "entriesadded" => {
                    let count = parse_not_negative(value, "ERR entries_added must be positive")?;
                    options.entries_added = Some(count);
                }
                "maxdeletedid" => {
                    let id = parse_id(value)?;
                    if id > last_id {
                        return Err(CommandError::text(
                            "ERR The ID specified in XSETID is smaller than the provided \
                             max_deleted_entry_id",
                        ));
                    }

                    // As in Redis, the ID 0-0 has the same effect as omitting the option.
                    options.max_deleted_id = (id > 0).then_some(id);
                }
                _ => return Err(SYNTAX),
            }
        }

        Ok(options)
    }
}

/// How long a read waits if there are no entries.
#[derive(Clone, Copy)]
pub(super) enum Block {
    Never,
    Forever,
    For(Duration),
}

/// The arguments of `XREAD` and `XREADGROUP`.
pub(crate) struct StreamRead<'a> {
    /// The names of the group and the consumer.
    pub(crate) group: Option<(&'a Bytes, &'a Bytes)>,
    pub(super) no_ack: bool,
    /// `u64::MAX` if the client has set no limit.
    pub(super) count: u64,
    pub(super) block: Block,
    pub(crate) names: &'a [Bytes],
    pub(super) ids: &'a [Bytes],
}

impl<'a> StreamRead<'a> {
    /// Parses the arguments of `XREADGROUP` if `in_group` is set, and otherwise those of `XREAD`.
    pub(crate) fn parse(mut arguments: &'a [Bytes], in_group: bool) -> Result<Self, CommandError> {
        let mut count = u64::MAX;
        let mut block = Block::Never;
        let mut group = None;
        let mut no_ack = false;

        loop {
            let (option, rest) = arguments.split_first().ok_or(SYNTAX)?;
            arguments = match (keyword(option).as_str(), rest) {
                ("block", [timeout, rest @ ..]) => {
                    block = parse_millis(timeout)?.map_or(Block::Forever, Block::For);
                    rest
                }
                ("count", [value, rest @ ..]) => {
                    let value = parse_integer(value)?;
                    count = if value > 0 { value.cast_unsigned() } else { u64::MAX };
                    rest
                }
                ("group", [name, consumer, rest @ ..]) => {
                    check_in_group(in_group, "GROUP")?;
                    group = Some((name, consumer));
                    rest
                }
                ("noack", _) => {
                    check_in_group(in_group, "NOACK")?;
                    no_ack = true;
                    rest
                }
                ("streams", [_, ..]) => {
                    if !rest.len().is_multiple_of(2) {
                        return Err(unbalanced_streams(in_group));
                    }

                    let (names, ids) = rest.split_at(rest.len() / 2);
                    return Ok(Self { group, no_ack, count, block, names, ids });
                }
                _ => return Err(SYNTAX),
            };
        }
    }

    /// Describes what the command waits for. Returns `None` if it does not block.
    pub(super) const fn wait(&self) -> Option<BlockingWait> {
        match self.block {
            Block::Never => None,
            Block::Forever => Some((Stream, None)),
            Block::For(timeout) => Some((Stream, Some(timeout))),
        }
    }
}

/// Parses an integer, and fails with `message` if it is negative.
fn parse_not_negative(argument: &[u8], message: &'static str) -> Result<u64, CommandError> {
    u64::try_from(parse_integer(argument)?).map_err(|_| CommandError::text(message))
}

fn unbalanced_streams(in_group: bool) -> CommandError {
    let (command, ids) =
        if in_group { ("xreadgroup", "an ID or '>'") } else { ("xread", "an ID, '+', or '$'") };
    format!(
        "ERR Unbalanced '{command}' list of streams: for each stream key {ids} must be specified.",
    )
    .into()
}

/// Rejects an option of `XREADGROUP` that was passed to `XREAD`.
fn check_in_group(in_group: bool, option: &str) -> Result<(), CommandError> {
    if in_group {
        return Ok(());
    }

    let text = format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    );
    Err(text.into())
}
