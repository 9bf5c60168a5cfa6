//! Implements `XPENDING`, which lists a group's pending entries.

use bytes::Bytes;
use kvstore_structures::{Collection, Consumer, ConsumerGroup};
use kvstore_types::CollectionKind::Stream;

use super::{
    common::{find_group, now},
    consumer_rows::{charged, consumer_rows},
    pending_scan::PendingScan,
};
use crate::{
    commands::{
        collections::open,
        streams::ids::{id_reply, parse_end_bound, parse_start_bound},
    },
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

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
