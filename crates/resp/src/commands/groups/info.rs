//! `XPENDING` and `XINFO`, which describe a stream and its groups.

use bytes::Bytes;
use kvstore_service::{Collection, Consumer, ConsumerGroup};
use kvstore_types::CollectionKind::Stream;

use super::common::{
    PendingScan, entries_up_to, find_group, first_id, no_such_group, now, subcommand_syntax,
};
use crate::{
    commands::{
        collections::{
            Direction::{self, Forward, Reverse},
            open, take,
        },
        stream_ids::{parse_end_bound, parse_start_bound},
        streams::{entries, id_reply},
    },
    error::{CommandError, NO_KEY, SYNTAX},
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
/// `XPENDING` appends nothing to the `NOGROUP` error of `find_group`.
const NO_ERROR_SUFFIX: &str = "";

pub(crate) fn xpending(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([key, group], options) = split(arguments)?;
    if options.is_empty() {
        return pending_summary(context, key, group);
    }
    let query = PendingQuery::parse(options)?;

    let stream = &mut open(context, key, Stream)?;
    let mut group = find_group(context, stream, [key, group], NO_ERROR_SUFFIX)?;
    let mut consumer = None;
    if let Some(name) = query.consumer {
        consumer = stream.groups(context.view).consumer(&group, name)?;
        if consumer.is_none() {
            return Ok(Reply::Array(Vec::new()));
        }
    }

    pending_in_range(context, stream, &mut group, consumer.as_mut(), &query)
}

/// Lists the pending entries that match a query, of one consumer or else of the whole group.
fn pending_in_range(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    group: &mut ConsumerGroup,
    mut consumer: Option<&mut Consumer>,
    query: &PendingQuery<'_>,
) -> CommandResult {
    let mut rows = Vec::new();
    let mut scan = PendingScan::new(Some(query.start));
    while rows.len() < query.count
        && let Some(entry) = scan.next(context, stream, group, consumer.as_deref_mut())?
        && entry.id <= query.end
    {
        let idle = now(context).saturating_sub(entry.delivery_time);
        if idle >= query.min_idle {
            let owner = Reply::Bulk(stream.groups(context.view).owner(&entry)?.name);
            let row = vec![id_reply(entry.id), owner, idle.into(), entry.deliveries.into()];
            rows.push(charged(context, Reply::Array(row))?);
        }
    }

    Ok(Reply::Array(rows))
}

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

/// The arguments of the extended form of `XPENDING`.
struct PendingQuery<'a> {
    min_idle: u64,
    start: u128,
    end: u128,
    count: usize,
    consumer: Option<&'a Bytes>,
}

impl<'a> PendingQuery<'a> {
    /// Parses `[IDLE min-idle-time] start end count [consumer]`.
    fn parse(arguments: &'a [Bytes]) -> Result<Self, CommandError> {
        if !(3..=6).contains(&arguments.len()) {
            return Err(SYNTAX);
        }

        let (min_idle, arguments) = match arguments {
            [option, idle, rest @ ..] if keyword(option) == "idle" => {
                (parse_integer(idle)?.max(0).unsigned_abs(), rest)
            }
            _ => (0, arguments),
        };

        let ([start, end, count], rest) = split(arguments)?;
        // A negative count selects no entries.
        let count = usize::try_from(parse_integer(count)?).unwrap_or(0);
        let start = parse_start_bound(start)?;
        let end = parse_end_bound(end)?;
        Ok(Self { min_idle, start, end, count, consumer: rest.first() })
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

fn pending_summary(context: &mut CommandContext<'_>, key: &[u8], name: &[u8]) -> CommandResult {
    let stream = &mut open(context, key, Stream)?;
    let mut group = find_group(context, stream, [key, name], NO_ERROR_SUFFIX)?;
    let count = group.pending_count();

    let mut groups = stream.groups(context.view);
    let first = groups.pending_id_at(&mut group, 0)?.map_or(Reply::Null, id_reply);
    let last_rank = count.saturating_sub(1);
    let last = groups.pending_id_at(&mut group, last_rank)?.map_or(Reply::Null, id_reply);

    let owners = match count {
        0 => Reply::NullArray,
        _ => {
            consumer_rows(context, stream, &mut group, |_, _, _, consumer| Ok(owner_row(consumer)))?
        }
    };
    Ok(Reply::Array(vec![count.into(), first, last, owners]))
}

/// Returns a consumer's name and its number of pending entries, unless it has none.
fn owner_row(consumer: Consumer) -> Option<Reply> {
    match consumer.pending_count() {
        0 => None,
        count => {
            Some(Reply::Array(vec![Reply::Bulk(consumer.name), Reply::bulk(count.to_string())]))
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

/// Returns a consumer's row of `XINFO CONSUMERS`.
fn consumer_summary(consumer: &Consumer, now: u64) -> Reply {
    let inactive = consumer.active_time.map(|time| now.saturating_sub(time));
    Reply::map([
        ("name", Reply::Bulk(consumer.name.clone())),
        ("pending", consumer.pending_count().into()),
        ("idle", now.saturating_sub(consumer.seen_time).into()),
        ("inactive", inactive.map_or(Reply::Integer(-1), Reply::from)),
    ])
}

/// Returns a consumer's row of `XINFO STREAM FULL`, with up to `count` pending entries.
fn consumer_details(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    group: &mut ConsumerGroup,
    mut consumer: Consumer,
    count: u64,
) -> CommandResult {
    let active_time = consumer.active_time.map_or(Reply::Integer(-1), Reply::from);
    let rows = pending_rows(context, stream, group, Some(&mut consumer), count)?;

    Ok(Reply::map([
        ("name", Reply::Bulk(consumer.name.clone())),
        ("seen-time", consumer.seen_time.min(now(context)).into()),
        ("active-time", active_time),
        ("pel-count", consumer.pending_count().into()),
        ("pending", rows),
    ]))
}

/// Returns an array with the row that `describe` builds for each consumer, if it builds one.
fn consumer_rows(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    group: &mut ConsumerGroup,
    describe: impl Fn(
        &mut CommandContext<'_>,
        &mut Collection,
        &mut ConsumerGroup,
        Consumer,
    ) -> Result<Option<Reply>, CommandError>,
) -> CommandResult {
    let mut rows = Vec::new();
    for name in stream.groups(context.view).names(Some(group))? {
        if let Some(consumer) = stream.groups(context.view).consumer(group, &name)?
            && let Some(row) = describe(context, stream, group, consumer)?
        {
            rows.push(charged(context, row)?);
        }
    }

    Ok(Reply::Array(rows))
}

/// Lists the pending entries of a consumer, or those of the whole group with their owners.
fn pending_rows(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    group: &mut ConsumerGroup,
    mut consumer: Option<&mut Consumer>,
    count: u64,
) -> CommandResult {
    let lowest_id = 0;
    let mut scan = PendingScan::new(Some(lowest_id));
    let mut rows = Vec::new();

    while (rows.len() as u64) < count
        && let Some(entry) = scan.next(context, stream, group, consumer.as_deref_mut())?
    {
        let mut row = vec![id_reply(entry.id), entry.delivery_time.into(), entry.deliveries.into()];
        if consumer.is_none() {
            // The owner's name follows the ID.
            row.insert(1, Reply::Bulk(stream.groups(context.view).owner(&entry)?.name));
        }
        rows.push(charged(context, Reply::Array(row))?);
    }

    Ok(Reply::Array(rows))
}

/// Charges the memory of a reply to the reply budget, and returns the reply.
fn charged(context: &mut CommandContext<'_>, reply: Reply) -> CommandResult {
    context.charge(reply.memory_bytes()).map(|()| reply)
}
