//! The set commands. Members are returned in the order in which they were added.
//!
//! A member's *rank* is its index in that order, and its *payload* is its bytes. `detached` copies
//! a payload, so that a reply does not keep the whole page that stores the member in memory.

use std::collections::HashSet;

use bytes::Bytes;
use kvstore_service::{Collection, Element, MemberUse};
use kvstore_types::CollectionKind::Set;

use super::collections::{
    Direction::Forward, detached, open, parse_at_least, parse_count, parse_signed, payloads,
    random_ranks, read_members, replies_while, store, update,
};
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandHandler, CommandResult},
    },
    protocol::{numbers::integer, reply::Reply},
};

fn contains(
    context: &mut CommandContext<'_>,
    set: &Collection,
    member: &[u8],
) -> Result<bool, CommandError> {
    context.check_deadline()?;
    Ok(set.sort_key_of(context.view, member)?.is_some())
}

fn member_at(context: &mut CommandContext<'_>, set: &Collection, rank: u64) -> CommandResult {
    context.check_deadline()?;
    let member = Reply::Bulk(detached(set.get(context.view, rank)?.payload));
    context.charge(member.memory_bytes()).map(|()| member)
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

pub(super) fn sadd(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], members) = split(arguments)?;

    update(context, name, Set, |context, set| {
        let mut added = 0_u64;
        for (index, member) in members.iter().enumerate() {
            // This reads ahead for a group of members at a time, and does nothing in between.
            set.prefetch(context.view, (members, index), |member| (member, MemberUse::Lookup))?;
            context.check_deadline()?;
            if set.add_member(context.view, member.clone())? {
                added += 1;
            }
        }
        Ok(added.into())
    })
}

pub(super) fn sismember(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, member], _) = split(arguments)?;
    let set = open(context, name, Set)?;
    contains(context, &set, member).map(Reply::from)
}

pub(super) fn smismember(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], members) = split(arguments)?;
    let set = open(context, name, Set)?;
    context.charge(members.len() * size_of::<Reply>())?;
    read_members(context, &set, (members, MemberUse::Lookup), |context, set, member| {
        contains(context, set, member).map(Reply::from)
    })
}

pub(super) fn smove(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to, member], _) = split(arguments)?;

    let is_member = update(context, from, Set, |context, set| {
        if !set.exists() {
            return Ok(false);
        }

        // A destination of another type is an error even if the member is missing.
        open(context, to, Set)?;
        if from == to {
            contains(context, set, member)
        } else {
            Ok(set.remove_member(context.view, member)?)
        }
    })?;

    if is_member {
        update(context, to, Set, |context, set| Ok(set.add_member(context.view, member.clone())?))?;
    }
    Ok(is_member.into())
}

pub(super) fn spop(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, count) = match arguments {
        [name] => (name, None),
        [name, count] => (name, Some(parse_count(count)?)),
        _ => return Err(SYNTAX),
    };

    let mut popped = update(context, name, Set, |context, set| {
        let count = count.unwrap_or(1);
        if count >= set.len() {
            let members = payloads(context, set, 0..set.len(), Forward)?;
            set.remove(context.view, 0..set.len())?;
            return Ok(members);
        }

        let mut members = Vec::new();
        for _ in 0..count {
            let rank = rand::random_range(0..set.len());
            members.push(member_at(context, set, rank)?);
            set.remove(context.view, rank..rank + 1)?;
        }
        Ok(members)
    })?;

    Ok(if count.is_some() { Reply::Set(popped) } else { popped.pop().unwrap_or(Reply::Null) })
}

/// Estimates the work of `SRANDMEMBER` as the number of members that it asks for.
pub(super) fn srandmember_steps(arguments: &[Bytes]) -> usize {
    let count = arguments.get(1).and_then(|count| integer(count)).unwrap_or(0);
    count.unsigned_abs().min(u32::MAX.into()) as usize
}

pub(super) fn srandmember(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, count) = match arguments {
        [name] => (name, None),
        [name, count] => (name, Some(parse_signed(count)?)),
        _ => return Err(SYNTAX),
    };

    let set = open(context, name, Set)?;
    let mut members = match count.unwrap_or(1) {
        count if count >= set.len().cast_signed() => {
            payloads(context, &set, 0..set.len(), Forward)?
        }
        count => {
            let ranks = random_ranks(context, set.len(), count)?.into_iter();
            ranks.map(|rank| member_at(context, &set, rank)).collect::<Result<_, _>>()?
        }
    };

    Ok(if count.is_some() { Reply::Array(members) } else { members.pop().unwrap_or(Reply::Null) })
}

/// Implements `SUNION` and `SMEMBERS`.
pub(super) fn sunion(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    let mut members = Vec::new();
    let mut seen = HashSet::new();

    for name in names {
        let set = open(context, name, Set)?;
        // The closure adds the replies for one member, and returns whether to continue.
        let added = replies_while(context, &set, 0..set.len(), Forward, |element, replies| {
            // A single set has no duplicates to filter out.
            if names.len() == 1 {
                replies.push(Reply::Bulk(element.payload));
            } else if !seen.contains(&element.payload) {
                let member = detached(element.payload);
                seen.insert(member.clone());
                replies.push(Reply::Bulk(member));
            }
            Ok(true)
        })?;
        members.extend(added);
    }

    Ok(Reply::Set(members))
}

/// Runs a command that returns a set, and stores that set under the first argument.
pub(super) fn store_result(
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
    store(context, (destination, Set), elements)
}

pub(super) fn sinter(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    intersect(context, names, Output::Members)
}

pub(super) fn sintercard(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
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

    intersect(context, names, Output::Count { limit })
}

fn intersect(context: &mut CommandContext<'_>, names: &[Bytes], output: Output) -> CommandResult {
    let mut sets = open_all(context, names)?;
    sets.sort_by_key(Collection::len);
    let (smallest, others) = sets.split_first().ok_or(SYNTAX)?;
    filter(context, smallest, others, Membership::InAll, output)
}

pub(super) fn sdiff(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], names) = split(arguments)?;
    let first = open(context, name, Set)?;
    let others = open_all(context, names)?;
    filter(context, &first, &others, Membership::InNone, Output::Members)
}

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
    /// The number of members. Counting stops at `limit`, unless that is 0.
    Count {
        limit: u64,
    },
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
            return Ok(count != limit);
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
