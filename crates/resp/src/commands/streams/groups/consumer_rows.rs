//! Describes the consumers of a group and their pending entries, for `XINFO` and `XPENDING`.

use kvstore_structures::{Collection, Consumer, ConsumerGroup};

use super::{common::now, pending_scan::PendingScan};
use crate::{
    commands::streams::ids::id_reply,
    error::CommandError,
    handler::command::{CommandContext, CommandResult},
    protocol::reply::Reply,
};

/// Returns an array with the row that `describe` builds for each consumer, if it builds one.
pub(super) fn consumer_rows(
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

/// Returns a consumer's row of `XINFO CONSUMERS`.
pub(super) fn consumer_summary(consumer: &Consumer, now: u64) -> Reply {
    let inactive = consumer.active_time.map(|time| now.saturating_sub(time));
    Reply::map([
        ("name", Reply::Bulk(consumer.name.clone())),
        ("pending", consumer.pending_count().into()),
        ("idle", now.saturating_sub(consumer.seen_time).into()),
        ("inactive", inactive.map_or(Reply::Integer(-1), Reply::from)),
    ])
}

/// Returns a consumer's row of `XINFO STREAM FULL`, with up to `count` pending entries.
pub(super) fn consumer_details(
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
        // A polling consumer is recorded as seen in advance, so this time can be in the future.
        ("seen-time", consumer.seen_time.min(now(context)).into()),
        ("active-time", active_time),
        ("pel-count", consumer.pending_count().into()),
        ("pending", rows),
    ]))
}

/// Lists the pending entries of a consumer, or those of the whole group with their owners.
pub(super) fn pending_rows(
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
pub(super) fn charged(context: &mut CommandContext<'_>, reply: Reply) -> CommandResult {
    context.charge(reply.memory_bytes()).map(|()| reply)
}
