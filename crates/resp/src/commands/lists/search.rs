//! The list commands that search for a value: `LINSERT`, `LREM` and `LPOS`.
//!
//! `Collection::find` calls its closure with the rank of each match, and continues while the closure
//! returns `true`.

use std::ops::Range;

use bytes::Bytes;
use kvstore_structures::{Collection, Element};
use kvstore_types::CollectionKind::List;

use super::NO_SORT_KEY;
use crate::{
    commands::{
        collections::{
            open,
            ranks::{
                Direction::{self, Forward, Reverse},
                take,
            },
            update,
        },
        options::counts::{parse_at_least, parse_signed},
    },
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn linsert(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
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

pub(crate) fn lrem(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, count, payload], _) = split(arguments)?;
    let count = parse_integer(count)?;

    update(context, name, List, |context, list| {
        let direction = if count < 0 { Reverse } else { Forward };
        let limit = if count == 0 { u64::MAX } else { count.unsigned_abs() };
        let mut runs = find_runs(context, list, payload, direction, limit)?;
        let found: u64 = runs.iter().map(|run| run.end - run.start).sum();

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

/// Finds up to `limit` elements that equal `payload`. Returns the ranges of adjacent matches, in
/// the order of the search.
fn find_runs(
    context: &mut CommandContext<'_>,
    list: &Collection,
    payload: &[u8],
    direction: Direction,
    limit: u64,
) -> Result<Vec<Range<u64>>, CommandError> {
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
        Ok::<_, CommandError>(found < limit)
    })?;
    Ok(runs)
}

pub(crate) fn lpos(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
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
        Ok::<_, CommandError>((ranks.len() as u64) < count.unwrap_or(1))
    })?;

    Ok(if count.is_some() { Reply::Array(ranks) } else { ranks.pop().unwrap_or(Reply::Null) })
}

/// The options of `LPOS`.
struct PositionOptions {
    /// The number of the first match to report. A negative number searches from the end.
    first_match: i64,
    /// The number of matches to report. Without `COUNT`, the reply is not an array.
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
                    let count = parse_at_least(value, 0, "ERR COUNT can't be negative")?;
                    options.count = Some(if count == 0 { u64::MAX } else { count });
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
