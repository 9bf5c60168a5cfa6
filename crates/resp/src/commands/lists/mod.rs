//! The list commands. This file has those that push elements or address them by index.
//!
//! The [ranks](super::collections) of a list start at its left end. An *index* is a position as the
//! client gives it, and counts from the end if it is negative.

pub(super) mod pops;
pub(super) mod search;

use bytes::Bytes;
use kvstore_structures::{Collection, Element};
use kvstore_types::CollectionKind::List;

use super::collections::{
    open,
    range_replies::{payload_array, payloads},
    ranks::{
        Direction::{self, Forward, Reverse},
        index_range,
    },
    remove_range, update,
};
use crate::{
    error::{CommandError, NO_KEY, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// The sort key of every element of a list, because only the rank determines the order.
pub(super) const NO_SORT_KEY: u128 = 0;

/// One end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListEnd {
    Left,
    Right,
}

impl ListEnd {
    pub(super) fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        match keyword(argument).as_str() {
            "left" => Ok(Self::Left),
            "right" => Ok(Self::Right),
            _ => Err(SYNTAX),
        }
    }

    /// Returns the direction in which elements are popped from this end.
    pub(super) const fn direction(self) -> Direction {
        match self {
            Self::Left => Forward,
            Self::Right => Reverse,
        }
    }
}

/// Determines what a push does if the list does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IfMissing {
    Create,
    Skip,
}

/// Implements `LPUSH`, `RPUSH`, `LPUSHX` and `RPUSHX`.
pub(super) fn push(
    context: &mut CommandContext<'_>,
    end: ListEnd,
    if_missing: IfMissing,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], payloads) = split(arguments)?;

    update(context, name, List, |context, list| {
        if list.exists() || if_missing == IfMissing::Create {
            for payload in payloads {
                push_to(context, list, end, payload.clone())?;
            }
        }
        Ok(list.len().into())
    })
}

pub(super) fn push_to(
    context: &mut CommandContext<'_>,
    list: &mut Collection,
    end: ListEnd,
    payload: Bytes,
) -> Result<(), CommandError> {
    let rank = if end == ListEnd::Left { 0 } else { list.len() };
    Ok(list.insert(context.view, rank, Element::new(NO_SORT_KEY, payload))?)
}

pub(super) fn lindex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, index], _) = split(arguments)?;
    let list = open(context, name, List)?;
    let rank = if list.exists() { rank_of_index(&list, index)? } else { None };
    let range = rank.map_or(0..0, |rank| rank..rank + 1);
    Ok(payloads(context, &list, range, Forward)?.pop().unwrap_or(Reply::Null))
}

/// Converts an index, which counts from the end if it is negative, to a rank.
fn rank_of_index(list: &Collection, index: &[u8]) -> Result<Option<u64>, CommandError> {
    let index = parse_integer(index)?;
    let base = if index < 0 { list.len() } else { 0 };
    Ok(base.checked_add_signed(index).filter(|rank| *rank < list.len()))
}

pub(super) fn lrange(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, start, stop], _) = split(arguments)?;
    let start = parse_integer(start)?;
    let stop = parse_integer(stop)?;

    let list = open(context, name, List)?;
    payload_array(context, &list, index_range(list.len(), start, stop))
}

pub(super) fn lset(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, index, payload], _) = split(arguments)?;

    update(context, name, List, |context, list| {
        if !list.exists() {
            return Err(NO_KEY);
        }

        let rank =
            rank_of_index(list, index)?.ok_or(CommandError::text("ERR index out of range"))?;
        list.splice(context.view, rank..rank + 1, Element::new(NO_SORT_KEY, payload.clone()))?;
        Ok(Reply::OK)
    })
}

pub(super) fn ltrim(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, start, stop], _) = split(arguments)?;
    let start = parse_integer(start)?;
    let stop = parse_integer(stop)?;

    update(context, name, List, |context, list| {
        // With `0..0`, the first removal below covers the whole list, which is the cheapest case.
        let kept = index_range(list.len(), start, stop);
        let kept = if kept.is_empty() { 0..0 } else { kept };

        // A removal that is too large for one transaction runs this handler once for each batch,
        // with `state.removal` set. Otherwise, if few elements remain, copying them is cheaper than
        // removing the others.
        let runs_in_batches = context.state.removal.is_some();
        if !runs_in_batches {
            let is_trimmed = list.try_keep_only(context.view, std::slice::from_ref(&kept))?;
            if is_trimmed {
                return Ok(Reply::OK);
            }
        }

        let removed_at_back =
            remove_range(context, list, kept.end..list.len(), Reverse)?.cast_signed();
        let removed_at_front = remove_range(context, list, 0..kept.start, Forward)?.cast_signed();

        if let Some(batch) = &mut context.state.removal {
            // The next batch must select the same elements in the shorter list. For example, the
            // indexes 500 and -1 become 400 and -1 once 100 elements are gone from the front.
            let indexes = [start, stop].map(|index| {
                if index < 0 { index + removed_at_back } else { index - removed_at_front }
            });
            batch.indexes = Some(indexes);
        }
        Ok(Reply::OK)
    })
}
