//! Implements `XINFO`, which describes a stream and its groups.

use bytes::Bytes;
use kvstore_structures::{Collection, ConsumerGroup};
use kvstore_types::CollectionKind::Stream;

use super::{
    common::{no_such_group, now, subcommand_syntax},
    consumer_rows::{charged, consumer_details, consumer_rows, consumer_summary, pending_rows},
    entry_numbers::{entries_up_to, first_id},
};
use crate::{
    commands::{
        collections::{
            open,
            ranks::{
                Direction::{self, Forward, Reverse},
                take,
            },
        },
        streams::{ids::id_reply, ranges::entries},
    },
    error::{CommandError, NO_KEY},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    protocol::reply::Reply,
};

/// The subcommands with their numbers of words. A negative number is a minimum, as in Redis.
pub(crate) const XINFO: Subcommands =
    Subcommands { command: "xinfo", arities: &[("stream", -3), ("groups", 3), ("consumers", 4)] };

/// The default `COUNT` of `XINFO STREAM FULL`.
const FULL_COUNT: u64 = 10;

pub(crate) fn xinfo(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    // An arity also counts the names of the command and the subcommand.
    XINFO.check(subcommand, arguments.len() + 2)?;
    let [key, after_key @ ..] = arguments else {
        // Only `HELP` is valid without a key, and `other` replies to that subcommand.
        return XINFO.other(subcommand, arguments.len());
    };

    let stream = &mut open(context, key, Stream)?;
    if !stream.exists() {
        return Err(NO_KEY);
    }

    match (keyword(subcommand).as_str(), after_key) {
        ("groups", _) => describe_groups(context, stream, Detail::Summary),
        ("consumers", [name]) => {
            let mut group =
                stream.groups(context.view).group(name)?.ok_or_else(|| no_such_group(key, name))?;
            consumer_rows(context, stream, &mut group, |context, _, _, consumer| {
                Ok(Some(consumer_summary(&consumer, now(context))))
            })
        }
        _ => {
            let detail = Detail::parse(subcommand, after_key)?;
            describe_stream(context, stream, detail)
        }
    }
}

/// How much `XINFO` reports about a stream and its groups.
#[derive(Clone, Copy)]
enum Detail {
    Summary,
    /// `FULL` was given, and each list shows up to `count` entries.
    Full {
        count: u64,
    },
}

impl Detail {
    /// Parses the options of `XINFO STREAM`, which are `[FULL [COUNT count]]`.
    fn parse(subcommand: &[u8], options: &[Bytes]) -> Result<Self, CommandError> {
        match options {
            [] => Ok(Self::Summary),
            [full] if keyword(full) == "full" => Ok(Self::Full { count: FULL_COUNT }),
            [full, option, count] if keyword(full) == "full" && keyword(option) == "count" => {
                let count = match parse_integer(count)? {
                    ..0 => FULL_COUNT,
                    0 => u64::MAX,
                    count => count.unsigned_abs(),
                };
                Ok(Self::Full { count })
            }
            _ => Err(subcommand_syntax("XINFO", subcommand)),
        }
    }
}

fn describe_stream(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    detail: Detail,
) -> CommandResult {
    let mut fields = vec![
        ("length", stream.len().into()),
        ("radix-tree-keys", Reply::Integer(0)),
        ("radix-tree-nodes", Reply::Integer(0)),
        ("last-generated-id", id_reply(stream.last_id())),
        ("max-deleted-entry-id", id_reply(stream.counters().max_deleted_id)),
        ("entries-added", stream.counters().entries_added.into()),
        ("recorded-first-entry-id", id_reply(first_id(context, stream)?)),
    ];

    match detail {
        Detail::Full { count } => {
            let range = take(0..stream.len(), count, Forward);
            fields.push(("entries", Reply::Array(entries(context, stream, range, Forward)?)));
            fields.push(("groups", describe_groups(context, stream, detail)?));
        }
        Detail::Summary => {
            fields.push(("groups", stream.group_count().into()));
            fields.push(("first-entry", first_entry(context, stream, Forward)?));
            fields.push(("last-entry", first_entry(context, stream, Reverse)?));
        }
    }

    let fields = fields.into_iter().flat_map(|(name, value)| [Reply::bulk(name), value]);
    Ok(Reply::Map(fields.collect()))
}

/// Returns the first entry in the given direction, or null if the stream is empty.
fn first_entry(
    context: &mut CommandContext<'_>,
    stream: &Collection,
    direction: Direction,
) -> CommandResult {
    let range = take(0..stream.len(), 1, direction);
    Ok(entries(context, stream, range, Forward)?.pop().unwrap_or(Reply::Null))
}

fn describe_groups(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    detail: Detail,
) -> CommandResult {
    let mut rows = Vec::new();
    // `names` lists the consumers of a given group, and lists the groups themselves for `None`.
    for name in stream.groups(context.view).names(None)? {
        let Some(mut group) = stream.groups(context.view).group(&name)? else { continue };
        let row = describe_group(context, stream, name, &mut group, detail)?;
        rows.push(charged(context, row)?);
    }
    Ok(Reply::Array(rows))
}

fn describe_group(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    name: Bytes,
    group: &mut ConsumerGroup,
    detail: Detail,
) -> CommandResult {
    let name = ("name", Reply::Bulk(name));
    let lag = ("lag", lag(context, stream, group)?.map_or(Reply::Null, Reply::Integer));
    let last = ("last-delivered-id", id_reply(group.last_delivered_id));
    let read = ("entries-read", group.entries_read.map_or(Reply::Null, Reply::from));
    let pending = group.pending_count().into();

    let Detail::Full { count } = detail else {
        let consumers = ("consumers", stream.groups(context.view).consumer_count(group)?.into());
        return Ok(Reply::map([name, consumers, ("pending", pending), last, read, lag]));
    };

    let entries = pending_rows(context, stream, group, None, count)?;
    let consumers = consumer_rows(context, stream, group, |context, stream, group, consumer| {
        consumer_details(context, stream, group, consumer, count).map(Some)
    })?;

    Ok(Reply::map([
        name,
        last,
        read,
        lag,
        ("pel-count", pending),
        ("pending", entries),
        ("consumers", consumers),
    ]))
}

/// Returns the number of entries that a group has not read yet. This is the number of entries that
/// were ever added, minus the number up to the group's last delivered ID. The result is `None` if
/// the second number is unknown, for example because `XDEL` has left a gap ahead of the group.
fn lag(
    context: &mut CommandContext<'_>,
    stream: &Collection,
    group: &ConsumerGroup,
) -> Result<Option<i64>, CommandError> {
    let read_count = entries_up_to(context, stream, group.last_delivered_id, group.entries_read)?;

    // If the group is before the first entry and `XDEL` has left no gap, every stored entry is
    // unread. Entries that were trimmed before the group read them are not part of its lag.
    let last_read_or_deleted = group.last_delivered_id.max(stream.counters().max_deleted_id);
    if stream.is_empty() || last_read_or_deleted < first_id(context, stream)? {
        return Ok(Some(stream.len().cast_signed()));
    }

    Ok(read_count.map(|read| stream.counters().entries_added.wrapping_sub(read).cast_signed()))
}
