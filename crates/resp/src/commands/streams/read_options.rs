//! Parses the arguments of `XREAD` and `XREADGROUP`.

use std::time::Duration;

use bytes::Bytes;
use kvstore_types::CollectionKind::Stream;

use crate::{
    commands::options::timeouts::parse_millis,
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer},
        properties::BlockingWait,
    },
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadCommand {
    /// `XREAD`.
    Read,
    /// `XREADGROUP`.
    ReadGroup,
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
    pub(crate) count: u64,
    pub(super) block: Block,
    pub(crate) names: &'a [Bytes],
    pub(crate) ids: &'a [Bytes],
}

impl<'a> StreamRead<'a> {
    pub(crate) fn parse(
        mut arguments: &'a [Bytes],
        command: ReadCommand,
    ) -> Result<Self, CommandError> {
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
                    check_in_group(command, "GROUP")?;
                    group = Some((name, consumer));
                    rest
                }
                ("noack", _) => {
                    check_in_group(command, "NOACK")?;
                    no_ack = true;
                    rest
                }
                ("streams", [_, ..]) => {
                    if !rest.len().is_multiple_of(2) {
                        return Err(unbalanced_streams(command));
                    }

                    let (names, ids) = rest.split_at(rest.len() / 2);
                    return Ok(Self { group, no_ack, count, block, names, ids });
                }
                _ => return Err(SYNTAX),
            };
        }
    }

    /// Describes what the command waits for. Returns `None` if it does not block.
    pub(crate) const fn wait(&self) -> Option<BlockingWait> {
        match self.block {
            Block::Never => None,
            Block::Forever => Some((Stream, None)),
            Block::For(timeout) => Some((Stream, Some(timeout))),
        }
    }
}

/// Rejects an option of `XREADGROUP` that was passed to `XREAD`.
fn check_in_group(command: ReadCommand, option: &str) -> Result<(), CommandError> {
    if command == ReadCommand::ReadGroup {
        return Ok(());
    }

    let text = format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    );
    Err(text.into())
}

fn unbalanced_streams(command: ReadCommand) -> CommandError {
    let (command, ids) = match command {
        ReadCommand::Read => ("xread", "an ID, '+', or '$'"),
        ReadCommand::ReadGroup => ("xreadgroup", "an ID or '>'"),
    };
    format!(
        "ERR Unbalanced '{command}' list of streams: for each stream key {ids} must be specified.",
    )
    .into()
}
