//! The sorted set commands that read, count or remove a range by rank, score or member. Every range
//! is first converted to ranks.

use std::ops::Range;

use bytes::Bytes;
use kvstore_structures::Collection;
use kvstore_types::CollectionKind::SortedSet;

use super::{
    bounds::{RangeBy, SortedRange},
    member_with_score,
    range_options::{RangeCommand, RangeOptions},
};
use crate::{
    commands::collections::{
        open,
        range_replies::{map_range, payloads},
        ranks::Direction::{self, Forward, Reverse},
        remove_range, store, update,
    },
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn zrange(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    read_range(context, RangeCommand::Range, arguments)
}

/// Implements the older forms of `ZRANGE`, such as `ZREVRANGEBYSCORE`.
pub(crate) fn zrange_by(
    context: &mut CommandContext<'_>,
    by: RangeBy,
    direction: Direction,
    arguments: &[Bytes],
) -> CommandResult {
    read_range(context, RangeCommand::Fixed(by, direction), arguments)
}

pub(crate) fn zrangestore(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([destination], arguments) = split(arguments)?;
    read_range(context, RangeCommand::Store { destination }, arguments)
}

fn read_range(
    context: &mut CommandContext<'_>,
    command: RangeCommand<'_>,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, first, second], options) = split(arguments)?;
    let options = RangeOptions::parse(command, options)?;
    let bounds = options.parse_bounds(first, second)?;

    let set = open(context, name, SortedSet)?;
    let range = bounds.ranks(context, &set, options.direction)?;
    let range = options.apply_limit(range);

    if let RangeCommand::Store { destination } = command {
        store_range(context, &set, range, destination)
    } else if options.with_scores {
        map_range(context, &set, range, options.direction, member_with_score).map(Reply::Pairs)
    } else {
        payloads(context, &set, range, options.direction).map(Reply::Array)
    }
}

fn store_range(
    context: &mut CommandContext<'_>,
    set: &Collection,
    range: Range<u64>,
    destination: &[u8],
) -> CommandResult {
    let mut elements = Vec::new();
    set.visit(context.view, range, Forward.is_reverse(), |_, element| {
        let bytes = size_of_val(&element) + element.payload.len();
        elements.push(element);
        context.state.meter.add(&context.node.reply_budget, bytes).map(|()| true)
    })?;

    store(context, destination, SortedSet, elements)
}

/// Implements `ZCOUNT` and `ZLEXCOUNT`.
pub(crate) fn zcount(
    context: &mut CommandContext<'_>,
    by: RangeBy,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, min, max], _) = split(arguments)?;
    let bounds = SortedRange::parse(by, min, max)?;

    let set = open(context, name, SortedSet)?;
    let range = bounds.ranks(context, &set, Forward)?;
    Ok((range.end - range.start).into())
}

pub(crate) fn zremrange(
    context: &mut CommandContext<'_>,
    by: RangeBy,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, min, max], _) = split(arguments)?;
    let bounds = SortedRange::parse(by, min, max)?;

    update(context, name, SortedSet, |context, set| {
        let range = bounds.ranks(context, set, Forward)?;
        // If the range needs several batches, this removes only its highest ranks.
        let removed = remove_range(context, set, range.clone(), Reverse)?;

        // A large removal runs this handler once for each batch.
        if let Some(batch) = &mut context.state.removal
            && let SortedRange::Indexes(start, stop) = bounds
        {
            batch.indexes = Some(indexes_for_next_batch(start, stop, range.end, removed));
        }
        Ok(removed.into())
    })
}

/// Returns the indexes that select the rest of a range, after a batch has removed the `removed`
/// elements before the rank `end`. After a batch of 10,000, for example, `0 24999` becomes
/// `0 14999`, and `-25000 -1` becomes `-15000 -1`.
const fn indexes_for_next_batch(start: i64, stop: i64, end: u64, removed: u64) -> [i64; 2] {
    let last_remaining = (end - removed).cast_signed() - 1;
    let next_start = if start < 0 { start + removed.cast_signed() } else { start };
    let next_stop = if stop < 0 { stop } else { last_remaining };
    [next_start, next_stop]
}
