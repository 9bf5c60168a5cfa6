//! Parses the options of `XADD`, `XTRIM` and `XSETID`.

use bytes::Bytes;

use super::ids::parse_id;
use crate::{
    error::{CommandError, SYNTAX},
    handler::arguments::{keyword, parse_integer},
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

/// Parses an integer, and fails with `message` if it is negative.
fn parse_not_negative(argument: &[u8], message: &'static str) -> Result<u64, CommandError> {
    u64::try_from(parse_integer(argument)?).map_err(|_| CommandError::text(message))
}
