//! Unions, intersections and differences of sets.

use std::{collections::HashSet, ops::ControlFlow};

use bytes::Bytes;
use kvstore_structures::{Collection, Element};
use kvstore_types::CollectionKind::Set;

use crate::{
    commands::{
        collections::{
            open,
            range_replies::{detached, replies_while},
            ranks::Direction::Forward,
            store,
        },
        options::counts::parse_at_least,
    },
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandHandler, CommandResult},
    },
    protocol::reply::Reply,
};

/// The condition on the other sets that a member of the result satisfies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Membership {
    InAll,
    InNone,
}

/// The reply of an intersection or a difference.
#[derive(Clone, Copy)]
enum Output {
    Members,
    /// The number of members. Counting stops at `limit`.
    Count {
        limit: u64,
    },
}

/// Implements `SUNION` and `SMEMBERS`.
pub(crate) fn sunion(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    let mut members = Vec::new();
    let mut seen = HashSet::new();

    for name in names {
        let set = open(context, name, Set)?;
        let added = replies_while(context, &set, 0..set.len(), Forward, |element, replies| {
            // A single set has no duplicates to filter out.
            if names.len() == 1 {
                replies.push(Reply::Bulk(element.payload));
            } else if !seen.contains(&element.payload) {
                let member = detached(element.payload);
                seen.insert(member.clone());
                replies.push(Reply::Bulk(member));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        members.extend(added);
    }

    Ok(Reply::Set(members))
}

pub(crate) fn sinter(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    intersect(context, names, Output::Members)
}

pub(crate) fn sintercard(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([count], rest) = split(arguments)?;
    let count = parse_at_least(count, 1, "ERR numkeys should be greater than 0")?;
    let (names, options) = rest
        .split_at_checked(count as usize)
        .ok_or(CommandError::text("ERR Number of keys can't be greater than number of args"))?;

    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match option {
            [option, limit] if keyword(option) == "limit" => {
                parse_at_least(limit, 0, "ERR LIMIT can't be negative")?
            }
            _ => return Err(SYNTAX),
        };
    }

    let limit = if limit == 0 { u64::MAX } else { limit };
    intersect(context, names, Output::Count { limit })
}

fn intersect(context: &mut CommandContext<'_>, names: &[Bytes], output: Output) -> CommandResult {
    let mut sets = open_all(context, names)?;
    sets.sort_by_key(Collection::len);
    let (smallest, others) = sets.split_first().ok_or(SYNTAX)?;
    filter(context, smallest, others, Membership::InAll, output)
}

pub(crate) fn sdiff(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], names) = split(arguments)?;
    let first = open(context, name, Set)?;
    let others = open_all(context, names)?;
    filter(context, &first, &others, Membership::InNone, Output::Members)
}

fn open_all(
    context: &mut CommandContext<'_>,
    names: &[Bytes],
) -> Result<Vec<Collection>, CommandError> {
    // A name may be repeated, and each repetition would hold the parsed set again.
    let mut seen = HashSet::new();
    let mut sets = Vec::new();
    for name in names {
        let is_new = seen.insert(name);
        if is_new {
            sets.push(open(context, name, Set)?);
        }
    }
    Ok(sets)
}

/// Selects the members of `set` that are in all of the others, or in none of them.
fn filter(
    context: &mut CommandContext<'_>,
    set: &Collection,
    others: &[Collection],
    membership: Membership,
    output: Output,
) -> CommandResult {
    let CommandContext { view, state, node, deadline, .. } = context;
    let must_be_member = membership == Membership::InAll;
    // `Collection::filter` prepares each other set for one membership test per member of `set`.
    let others = others.iter().map(|other| other.filter(view, set.len()));
    let others = others.collect::<Result<Vec<_>, _>>()?;

    let mut members = Vec::new();
    let mut count = 0;

    // The closure returns whether to continue with the next member.
    set.visit(view, 0..set.len(), Forward.is_reverse(), |view, element| {
        for other in &others {
            deadline.check()?;
            if other.contains(view, &element.payload)? != must_be_member {
                return Ok(true);
            }
        }

        count += 1;
        if let Output::Count { limit } = output {
            return Ok(count < limit);
        }

        let member = Reply::Bulk(detached(element.payload));
        state.meter.add(&node.reply_budget, member.memory_bytes())?;
        members.push(member);
        Ok::<_, CommandError>(true)
    })?;

    Ok(match output {
        Output::Members => Reply::Set(members),
        Output::Count { .. } => count.into(),
    })
}

/// Runs a command that returns a set, and stores that set under the first argument.
pub(crate) fn store_result(
    context: &mut CommandContext<'_>,
    command: CommandHandler,
    arguments: &[Bytes],
) -> CommandResult {
    let ([destination], names) = split(arguments)?;
    let Reply::Set(members) = command(context, names)? else { return Err(SYNTAX) };

    // The sort keys of a set are insertion counters, which start at 1.
    let elements = (1..).zip(members).filter_map(|(position, member)| match member {
        Reply::Bulk(member) => Some(Element::new(position, member)),
        _ => None,
    });
    store(context, destination, Set, elements)
}
