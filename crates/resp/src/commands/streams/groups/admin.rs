//! `XGROUP`, which creates and deletes groups and consumers.

use bytes::Bytes;
use kvstore_structures::{Collection, ConsumerGroup};
use kvstore_types::CollectionKind::Stream;

use super::common::{no_such_group, now, subcommand_syntax};
use crate::{
    commands::{collections::update, streams::ids::parse_id},
    error::CommandError,
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    protocol::reply::Reply,
};

pub(crate) const XGROUP: Subcommands = Subcommands {
    command: "xgroup",
    arities: &[
        ("create", -5),
        ("setid", -5),
        ("destroy", 4),
        ("createconsumer", 5),
        ("delconsumer", 5),
    ],
};

/// The most arguments that can follow the group's name: an ID, `MKSTREAM` and `ENTRIESREAD n`.
const POSITION_ARGUMENTS_MAX: usize = 4;

/// Returns whether the subcommand adds no data, so that it is accepted on a full disk.
pub(crate) fn only_removes(arguments: &[Bytes]) -> bool {
    arguments
        .first()
        .is_some_and(|action| matches!(keyword(action).as_str(), "destroy" | "delconsumer"))
}

pub(crate) fn xgroup(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    // An arity also counts the names of the command and the subcommand.
    XGROUP.check(subcommand, arguments.len() + 2)?;
    let [key, name, after_name @ ..] = arguments else {
        // Only `HELP` is valid without a key, and `other` replies to that subcommand.
        return XGROUP.other(subcommand, arguments.len());
    };
    let action = keyword(subcommand);
    let options = GroupOptions::parse(subcommand, &action, after_name)?;

    update(context, key, Stream, |context, stream| {
        if !stream.exists() && !options.creates_stream {
            return Err(CommandError::text(
                "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
                 want to use the MKSTREAM option to create an empty stream automatically.",
            ));
        }

        let existing = stream.groups(context.view).group(name)?;
        match action.as_str() {
            "create" => {
                let id = parse_position(stream, subcommand, after_name)?;
                if existing.is_some() {
                    return Err(CommandError::text("BUSYGROUP Consumer Group name already exists"));
                }
                set_position(context, stream, name, id, options.entries_read)
            }
            "destroy" => {
                let Some(group) = existing else { return Ok(false.into()) };
                stream.groups(context.view).delete_group(group)?;
                Ok(true.into())
            }
            action => {
                let group = existing.ok_or_else(|| no_such_group(key, name))?;
                match (action, after_name) {
                    ("setid", _) => {
                        let id = parse_position(stream, subcommand, after_name)?;
                        set_position(context, stream, name, id, options.entries_read)
                    }
                    ("createconsumer", [consumer]) => {
                        create_consumer(context, stream, &group, consumer)
                    }
                    ("delconsumer", [consumer]) => {
                        delete_consumer(context, stream, group, consumer)
                    }
                    _ => Err(subcommand_syntax("XGROUP", subcommand)),
                }
            }
        }
    })
}

/// The options of `XGROUP CREATE` and `XGROUP SETID`.
#[derive(Default)]
struct GroupOptions {
    creates_stream: bool,
    entries_read: Option<u64>,
}

impl GroupOptions {
    /// Parses the arguments after the group's name. The first one is an ID or a consumer, and is
    /// skipped. `action` is the subcommand in lowercase.
    fn parse(subcommand: &[u8], action: &str, arguments: &[Bytes]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut arguments = arguments.iter().skip(1);

        while let Some(option) = arguments.next() {
            match keyword(option).as_str() {
                "mkstream" if action == "create" => options.creates_stream = true,
                "entriesread" => {
                    let count =
                        arguments.next().ok_or_else(|| subcommand_syntax("XGROUP", subcommand))?;
                    options.entries_read = parse_entries_read(count)?;
                }
                _ => return Err(subcommand_syntax("XGROUP", subcommand)),
            }
        }

        Ok(options)
    }
}

/// Returns `None` for -1, which means that the count is unknown.
fn parse_entries_read(argument: &[u8]) -> Result<Option<u64>, CommandError> {
    match parse_integer(argument)? {
        ..-1 => Err(CommandError::text("ERR value for ENTRIESREAD must be positive or -1")),
        count => Ok(u64::try_from(count).ok()),
    }
}

/// Parses the ID after which a group continues to read, which is the first of `arguments`.
fn parse_position(
    stream: &Collection,
    subcommand: &[u8],
    arguments: &[Bytes],
) -> Result<u128, CommandError> {
    let id = match arguments {
        [id, ..] if arguments.len() <= POSITION_ARGUMENTS_MAX => id,
        _ => return Err(subcommand_syntax("XGROUP", subcommand)),
    };

    let is_setid = subcommand.eq_ignore_ascii_case(b"setid");
    match &**id {
        b"$" => Ok(stream.last_id()),
        b"-" if is_setid => Ok(0),
        b"+" if is_setid => Ok(u128::MAX),
        id => parse_id(id),
    }
}

/// Sets the position of a group, and creates the group if it does not exist.
fn set_position(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    name: &[u8],
    last_delivered_id: u128,
    entries_read: Option<u64>,
) -> CommandResult {
    let mut groups = stream.groups(context.view);
    let mut group = groups.group_or_new(name)?;

    group.last_delivered_id = last_delivered_id;
    group.entries_read = entries_read;
    groups.save_group(&group)?;
    Ok(Reply::OK)
}

fn create_consumer(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    group: &ConsumerGroup,
    name: &[u8],
) -> CommandResult {
    let now = now(context);
    let mut groups = stream.groups(context.view);
    if groups.consumer(group, name)?.is_some() {
        return Ok(false.into());
    }

    let mut consumer = groups.consumer_or_new(group, name)?;
    consumer.seen_time = now;
    groups.save_consumer(&consumer)?;
    Ok(true.into())
}

/// Deletes a consumer, and replies with the number of entries that were pending for it.
fn delete_consumer(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    mut group: ConsumerGroup,
    name: &[u8],
) -> CommandResult {
    let mut groups = stream.groups(context.view);
    let Some(consumer) = groups.consumer(&group, name)? else {
        return Ok(Reply::Integer(0));
    };

    let pending = consumer.pending_count();
    groups.delete_consumer(&mut group, consumer)?;
    groups.save_group(&group)?;
    Ok(pending.into())
}
