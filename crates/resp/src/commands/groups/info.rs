//! `XPENDING` and `XINFO`, which describe a stream and its groups.

use bytes::Bytes;
use kvstore_service::{Collection, Consumer, ConsumerGroup};
use kvstore_types::CollectionKind::Stream;

use super::common::{
    PendingScan, entries_up_to, find_group, first_id, no_such_group, now, subcommand_syntax,
};
use crate::{
    commands::{
        collections::{open, take},
        streams::{entries, id_reply, parse_bound},
    },
    error::{CommandError, NO_KEY, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    protocol::reply::Reply,
};

pub(crate) const XINFO: Subcommands =
    Subcommands { command: "xinfo", arities: &[("stream", -3), ("groups", 3), ("consumers", 4)] };

/// The default `COUNT` of `XINFO STREAM FULL`.
const FULL_COUNT: u64 = 10;

pub(crate) fn xpending(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([key, group], options) = split(arguments)?;
    let (min_idle, options) = match options {
        [] => return pending_summary(context, [key, group]),
        _ if !(3..=6).contains(&options.len()) => return Err(SYNTAX),
        [option, idle, rest @ ..] if keyword(option) == "idle" => {
            (parse_integer(idle)?.max(0).unsigned_abs(), rest)
        }
        _ => (0, options),
    };
    let ([start, end, count], name) = split(options)?;
    let count = usize::try_from(parse_integer(count)?).unwrap_or(0);
    let (start, end) = (parse_bound(start, false)?, parse_bound(end, true)?);
    let stream = &mut open(context, key, Stream)?;
    let (mut group, mut rows) = (find_group(context, stream, [key, group], "")?, Vec::new());
    let consumer = name.first().map(|name| stream.groups(context.view).consumer(&group, name));
    let mut consumer = match consumer.transpose()? {
        Some(None) => return Ok(Reply::Array(rows)),
        consumer => consumer.flatten(),
    };
    let mut scan = PendingScan::new(Some(start));
    while rows.len() < count
        && let Some(entry) = scan
            .next(context, stream, (&mut group, consumer.as_mut()))?
            .filter(|entry| entry.id <= end)
    {
        let idle = now(context).saturating_sub(entry.delivery_time);
        if idle >= min_idle {
            let owner = Reply::Bulk(stream.groups(context.view).owner(&entry)?.name);
            let row = vec![id_reply(entry.id), owner, idle.into(), entry.deliveries.into()];
            rows.push(charged(context, Reply::Array(row))?);
        }
    }
    Ok(Reply::Array(rows))
}

fn pending_summary(
    context: &mut CommandContext<'_>,
    names @ [key, _]: [&[u8]; 2],
) -> CommandResult {
    let stream = &mut open(context, key, Stream)?;
    let mut group = find_group(context, stream, names, "")?;
    let (count, mut groups) = (group.pending_count(), stream.groups(context.view));
    let mut id_at =
        |rank| groups.pending_id_at(&mut group, rank).map(|id| id.map_or(Reply::Null, id_reply));
    let (first, last) = (id_at(0)?, id_at(count.saturating_sub(1))?);
    let owners = match count {
        0 => Reply::NullArray,
        _ => consumers(context, stream, &mut group, |_, _, _, consumer| {
            let count = Some(consumer.pending_count()).filter(|count| *count > 0);
            Ok(count.map(|count| {
                Reply::Array(vec![Reply::Bulk(consumer.name), Reply::bulk(count.to_string())])
            }))
        })?,
    };
    Ok(Reply::Array(vec![count.into(), first, last, owners]))
}

pub(crate) fn xinfo(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    XINFO.check(subcommand, arguments.len() + 2)?;
    let [key, rest @ ..] = arguments else { return XINFO.other(subcommand, 0) };
    let stream = &mut Some(open(context, key, Stream)?).filter(Collection::exists).ok_or(NO_KEY)?;
    match (keyword(subcommand).as_str(), rest) {
        ("groups", _) => groups(context, stream, None),
        ("consumers", [name]) => {
            let mut group =
                stream.groups(context.view).group(name)?.ok_or_else(|| no_such_group(key, name))?;
            consumers(context, stream, &mut group, |context, _, _, consumer| {
                let since = |time| Reply::from(now(context).saturating_sub(time));
                Ok(Some(Reply::map([
                    ("name", Reply::Bulk(consumer.name.clone())),
                    ("pending", consumer.pending_count().into()),
                    ("idle", since(consumer.seen_time)),
                    ("inactive", consumer.active_time.map_or(Reply::Integer(-1), since)),
                ])))
            })
        }
        (_, []) => describe_stream(context, stream, None),
        (_, [full]) if keyword(full) == "full" => {
            describe_stream(context, stream, Some(FULL_COUNT))
        }
        (_, [full, option, count]) if keyword(full) == "full" && keyword(option) == "count" => {
            let count = u64::try_from(parse_integer(count)?).unwrap_or(FULL_COUNT);
            describe_stream(context, stream, Some(if count == 0 { u64::MAX } else { count }))
        }
        _ => Err(subcommand_syntax("XINFO", subcommand)),
    }
}

/// `full` is the number of entries to show in each list, if `FULL` was given.
fn describe_stream(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    full: Option<u64>,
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
    let mut read =
        |count, from_end| entries(context, stream, (take(0..stream.len(), count, from_end), false));
    if let Some(count) = full {
        fields.push(("entries", Reply::Array(read(count, false)?)));
        fields.push(("groups", groups(context, stream, full)?));
    } else {
        fields.push(("groups", stream.group_count().into()));
        fields.push(("first-entry", read(1, false)?.pop().unwrap_or(Reply::Null)));
        fields.push(("last-entry", read(1, true)?.pop().unwrap_or(Reply::Null)));
    }
    Ok(Reply::Map(
        fields.into_iter().flat_map(|(name, value)| [Reply::bulk(name), value]).collect(),
    ))
}

fn groups(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    full: Option<u64>,
) -> CommandResult {
    let mut rows = Vec::new();
    for name in stream.groups(context.view).names(None)? {
        let Some(mut group) = stream.groups(context.view).group(&name)? else { continue };
        let position = entries_up_to(context, stream, group.last_delivered_id, group.entries_read)?;
        // Entries that were trimmed before the group read them are not part of its lag.
        let removed_up_to = group.last_delivered_id.max(stream.counters().max_deleted_id);
        let lag = if stream.is_empty() || removed_up_to < first_id(context, stream)? {
            Some(stream.len().cast_signed())
        } else {
            position.map(|read| stream.counters().entries_added.wrapping_sub(read).cast_signed())
        };
        let (name, pending) = (("name", Reply::Bulk(name)), group.pending_count().into());
        let last = ("last-delivered-id", id_reply(group.last_delivered_id));
        let read = ("entries-read", group.entries_read.map_or(Reply::Null, Reply::from));
        let lag = ("lag", lag.map_or(Reply::Null, Reply::Integer));
        let row = if let Some(count) = full {
            let entries = pending_rows(context, stream, (&mut group, None), count)?;
            let consumers =
                consumers(context, stream, &mut group, |context, stream, group, mut consumer| {
                    let active_time = consumer.active_time.map_or(Reply::Integer(-1), Reply::from);
                    let rows = pending_rows(context, stream, (group, Some(&mut consumer)), count)?;
                    Ok(Some(Reply::map([
                        ("name", Reply::Bulk(consumer.name.clone())),
                        ("seen-time", consumer.seen_time.min(now(context)).into()),
                        ("active-time", active_time),
                        ("pel-count", consumer.pending_count().into()),
                        ("pending", rows),
                    ])))
                })?;
            Reply::map([
                name,
                last,
                read,
                lag,
                ("pel-count", pending),
                ("pending", entries),
                ("consumers", consumers),
            ])
        } else {
            let consumers = stream.groups(context.view).consumer_count(&group)?.into();
            Reply::map([name, ("consumers", consumers), ("pending", pending), last, read, lag])
        };
        rows.push(charged(context, row)?);
    }
    Ok(Reply::Array(rows))
}

fn consumers(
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

fn pending_rows(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    (group, mut consumer): (&mut ConsumerGroup, Option<&mut Consumer>),
    count: u64,
) -> CommandResult {
    let (mut scan, mut rows) = (PendingScan::new(Some(0)), Vec::new());
    while (rows.len() as u64) < count
        && let Some(entry) = scan.next(context, stream, (group, consumer.as_deref_mut()))?
    {
        let mut row = vec![id_reply(entry.id), entry.delivery_time.into(), entry.deliveries.into()];
        if consumer.is_none() {
            row.insert(1, Reply::Bulk(stream.groups(context.view).owner(&entry)?.name));
        }
        rows.push(charged(context, Reply::Array(row))?);
    }

    Ok(Reply::Array(rows))
}

fn charged(context: &mut CommandContext<'_>, reply: Reply) -> CommandResult {
    context.charge(reply.memory_bytes()).map(|()| reply)
}
