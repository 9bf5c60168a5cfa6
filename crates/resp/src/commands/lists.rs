//! The list commands. A blocking command's handler makes one attempt, and its connection repeats it.
//!
//! An *index* is a position as the client gives it, and counts from the end if it is negative. A
//! *rank* is a position counted from 0 at the left end.
//!
//! `Collection::find` calls its closure with the rank of each element that equals a payload, and
//! continues while the closure returns `true`.

use std::ops::Range;

use bytes::Bytes;
use kvstore_service::{Collection, Element};
use kvstore_types::CollectionKind::List;

use super::{
    collections::{
        Direction::{self, Forward, Reverse},
        MultiPop, PopMode, index_range, open, parse_at_least, parse_count, parse_signed,
        parse_timeout, payload_array, payloads, remove_range, take, update,
    },
    reply_limit::ReplyLimit,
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
const NO_SORT_KEY: u128 = 0;

/// One end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListEnd {
    Left,
    Right,
}

impl ListEnd {
    fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        match keyword(argument).as_str() {
            "left" => Ok(Self::Left),
            "right" => Ok(Self::Right),
            _ => Err(SYNTAX),
        }
    }

    /// Returns the direction in which elements are popped from this end.
    const fn direction(self) -> Direction {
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

fn push_to(
    context: &mut CommandContext<'_>,
    list: &mut Collection,
    end: ListEnd,
    payload: Bytes,
) -> Result<(), CommandError> {
    let rank = if end == ListEnd::Left { 0 } else { list.len() };
    Ok(list.insert(context.view, rank, Element::new(NO_SORT_KEY, payload))?)
}

fn pop_from(
    context: &mut CommandContext<'_>,
    list: &mut Collection,
    end: ListEnd,
    count: u64,
    mut limit: ReplyLimit,
) -> Result<Vec<Reply>, CommandError> {
    let direction = end.direction();
    let range = take(0..list.len(), count, direction);
    let popped = limit
        .read(context, list, range.clone(), direction, |element| [Reply::Bulk(element.payload)])?;

    // The limit may have ended the read early, and only the elements in the reply are removed.
    list.remove(context.view, take(range, popped.len() as u64, direction))?;
    Ok(popped)
}

/// Converts an index, which counts from the end if it is negative, to a rank.
fn rank_of_index(list: &Collection, index: &[u8]) -> Result<Option<u64>, CommandError> {
    let index = parse_integer(index)?;
    let base = if index < 0 { list.len() } else { 0 };
    Ok(base.checked_add_signed(index).filter(|rank| *rank < list.len()))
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

pub(super) fn pop(
    context: &mut CommandContext<'_>,
    end: ListEnd,
    arguments: &[Bytes],
) -> CommandResult {
    let (name, count) = match arguments {
        [name] => (name, None),
        [name, count] => (name, Some(parse_count(count)?)),
        _ => return Err(CommandError::arity(if end == ListEnd::Left { "lpop" } else { "rpop" })),
    };

    update(context, name, List, |context, list| match count {
        None => Ok(pop_from(context, list, end, 1, ReplyLimit::NONE)?.pop().unwrap_or(Reply::Null)),
        Some(_) if !list.exists() => Ok(Reply::NullArray),
        Some(count) => pop_from(context, list, end, count, ReplyLimit::NONE).map(Reply::Array),
    })
}

/// Pops from the first list that is not empty, and returns its name and the elements.
fn pop_first(
    context: &mut CommandContext<'_>,
    names: &[Bytes],
    end: ListEnd,
    count: u64,
    limit: ReplyLimit,
) -> Result<Option<(Reply, Vec<Reply>)>, CommandError> {
    for name in names {
        let popped = update(context, name, List, |context, list| {
            pop_from(context, list, end, count, limit)
        })?;
        if !popped.is_empty() {
            return Ok(Some((Reply::Bulk(name.clone()), popped)));
        }
    }

    Ok(None)
}

/// Implements `BLPOP` and `BRPOP`.
pub(super) fn blocking_pop(
    context: &mut CommandContext<'_>,
    end: ListEnd,
    arguments: &[Bytes],
) -> CommandResult {
    let (timeout, names) = arguments.split_last().ok_or(SYNTAX)?;
    parse_timeout(timeout)?;

    let Some((name, popped)) = pop_first(context, names, end, 1, ReplyLimit::NONE)? else {
        return Ok(Reply::NullArray);
    };
    Ok(Reply::Array([name].into_iter().chain(popped).collect()))
}

/// Implements `LMPOP` and `BLMPOP`.
pub(super) fn multi_pop(
    context: &mut CommandContext<'_>,
    mode: PopMode,
    arguments: &[Bytes],
) -> CommandResult {
    let MultiPop { names, end, count } = MultiPop::parse(arguments, mode, ListEnd::parse)?;
    let limit = mode.reply_limit(context);

    let Some((name, popped)) = pop_first(context, names, end, count, limit)? else {
        return Ok(Reply::NullArray);
    };
    Ok(Reply::Array(vec![name, Reply::Array(popped)]))
}

fn move_element(
    context: &mut CommandContext<'_>,
    [from, to]: [&Bytes; 2],
    [from_end, to_end]: [ListEnd; 2],
    timeout: Option<&Bytes>,
) -> CommandResult {
    if let Some(timeout) = timeout {
        parse_timeout(timeout)?;
    }

    // Rotating a list must not delete it in between, because it would lose its expiry.
    let popped = update(context, from, List, |context, list| {
        let popped = pop_from(context, list, from_end, 1, ReplyLimit::NONE)?.pop();
        let Some(Reply::Bulk(payload)) = popped else {
            return Ok(None);
        };
        if from == to {
            push_to(context, list, to_end, payload.clone())?;
        }
        Ok(Some(payload))
    })?;

    if from != to
        && let Some(payload) = &popped
    {
        update(context, to, List, |context, list| push_to(context, list, to_end, payload.clone()))?;
    }
    Ok(popped.into())
}

/// Implements `LMOVE` and `BLMOVE`.
pub(super) fn lmove(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to, from_end, to_end], timeout) = split(arguments)?;
    let ends = [ListEnd::parse(from_end)?, ListEnd::parse(to_end)?];
    move_element(context, [from, to], ends, timeout.first())
}

/// Implements `RPOPLPUSH` and `BRPOPLPUSH`.
pub(super) fn rpoplpush(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to], timeout) = split(arguments)?;
    move_element(context, [from, to], [ListEnd::Right, ListEnd::Left], timeout.first())
}

pub(super) fn lindex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, index], _) = split(arguments)?;
    let list = open(context, name, List)?;
    let rank = if list.exists() { rank_of_index(&list, index)? } else { None };
    let range = rank.map_or(0..0, |rank| rank..rank + 1);
    Ok(payloads(context, &list, range, Forward)?.pop().unwrap_or(Reply::Null))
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

pub(super) fn linsert(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, side, pivot, payload], _) = split(arguments)?;
    let offset = match keyword(side).as_str() {
        "before" => 0,
        "after" => 1,
        _ => return Err(SYNTAX),
    };

    update(context, name, List, |context, list| {
        let mut found = None;
        list.find(context.view, (0..list.len(), Forward.is_reverse()), pivot, |rank| {
            found = Some(rank);
            Ok::<_, CommandError>(false)
        })?;
        let Some(rank) = found else {
            // Redis replies -1 if the pivot is missing, and 0 if the list is missing.
            return Ok(Reply::Integer(if list.exists() { -1 } else { 0 }));
        };

        list.insert(context.view, rank + offset, Element::new(NO_SORT_KEY, payload.clone()))?;
        Ok(list.len().into())
    })
}

pub(super) fn lrem(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, count, payload], _) = split(arguments)?;
    let count = parse_integer(count)?;

    update(context, name, List, |context, list| {
        let direction = if count < 0 { Reverse } else { Forward };
        let (mut runs, found) = find_runs(context, list, payload, direction, count.unsigned_abs())?;

        // Remove the highest ranks first, so that the ranks of the other runs remain valid.
        if direction == Forward {
            runs.reverse();
        }
        for run in runs {
            list.remove(context.view, run)?;
        }
        Ok(found.into())
    })
}

/// Finds up to `limit` elements that equal `payload`, or all of them if `limit` is 0. Returns the
/// ranges of adjacent matches in the order of the search, and the number of matches.
fn find_runs(
    context: &mut CommandContext<'_>,
    list: &Collection,
    payload: &[u8],
    direction: Direction,
    limit: u64,
) -> Result<(Vec<Range<u64>>, u64), CommandError> {
    let CommandContext { view, state, node, .. } = context;
    let mut runs = Vec::<Range<u64>>::new();
    let mut found = 0;

    list.find(view, (0..list.len(), direction.is_reverse()), payload, |rank| {
        // A forward search extends a run at its end, and a reverse search at its start.
        match runs.last_mut() {
            Some(run) if run.end == rank => run.end += 1,
            Some(run) if run.start == rank + 1 => run.start -= 1,
            _ => {
                state.meter.add(&node.reply_budget, size_of::<Range<u64>>())?;
                runs.push(rank..rank + 1);
            }
        }

        found += 1;
        Ok::<_, CommandError>(found != limit)
    })?;
    Ok((runs, found))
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

pub(super) fn lpos(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, payload], options) = split(arguments)?;
    let PositionOptions { first_match, count, examined_max } = PositionOptions::parse(options)?;

    let list = open(context, name, List)?;
    let direction = if first_match < 0 { Reverse } else { Forward };
    let range = take(0..list.len(), examined_max, direction);

    let CommandContext { view, state, node, .. } = context;
    let mut ranks = Vec::new();
    let mut matches = 0;
    list.find(view, (range, direction.is_reverse()), payload, |rank| {
        matches += 1;
        if matches < first_match.unsigned_abs() {
            return Ok(true);
        }

        state.meter.add(&node.reply_budget, size_of::<Reply>())?;
        ranks.push(Reply::from(rank));
        // `ranks` is not empty here, so `COUNT 0` never has enough and reports all matches.
        let has_enough = ranks.len() as u64 == count.unwrap_or(1);
        Ok::<_, CommandError>(!has_enough)
    })?;

    Ok(if count.is_some() { Reply::Array(ranks) } else { ranks.pop().unwrap_or(Reply::Null) })
}

/// The options of `LPOS`.
struct PositionOptions {
    /// The number of the first match to report. A negative number searches from the end.
    first_match: i64,
    /// The number of matches to report, where 0 means all of them.
    count: Option<u64>,
    examined_max: u64,
}

impl PositionOptions {
    fn parse(arguments: &[Bytes]) -> Result<Self, CommandError> {
        let mut options = Self { first_match: 1, count: None, examined_max: u64::MAX };

        for pair in arguments.chunks(2) {
            let ([option, value], _) = split(pair)?;
            match keyword(option).as_str() {
                "rank" => options.first_match = parse_first_match(value)?,
                "count" => {
                    options.count = Some(parse_at_least(value, 0, "ERR COUNT can't be negative")?)
                }
                "maxlen" => {
                    let length = parse_at_least(value, 0, "ERR MAXLEN can't be negative")?;
                    options.examined_max = if length == 0 { u64::MAX } else { length };
                }
                _ => return Err(SYNTAX),
            }
        }

        Ok(options)
    }
}

fn parse_first_match(argument: &[u8]) -> Result<i64, CommandError> {
    match parse_signed(argument)? {
        0 => Err(CommandError::text(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
             or use negative to start from the end of the list",
        )),
        rank => Ok(rank),
    }
}
