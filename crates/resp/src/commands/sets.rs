//! The set commands. Members are returned in the order in which they were added.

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
    names.iter().filter(|name| seen.insert(*name)).map(|name| open(context, name, Set)).collect()
}

pub(super) fn sadd(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], members) = split(arguments)?;

    update(context, name, Set, |context, set| {
        let mut added = 0_u64;
        for (index, member) in members.iter().enumerate() {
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
        let mut popped = Vec::new();
        let count = count.unwrap_or(1);
        if count >= set.len() {
            popped = payloads(context, set, 0..set.len(), Forward)?;
            set.remove(context.view, 0..set.len())?;
        }

        while (popped.len() as u64) < count && !set.is_empty() {
            let rank = rand::random_range(0..set.len());
            popped.push(member_at(context, set, rank)?);
            set.remove(context.view, rank..rank + 1)?;
        }
        Ok(popped)
    })?;

    Ok(if count.is_some() { Reply::Set(popped) } else { popped.pop().unwrap_or(Reply::Null) })
}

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
        let added = replies_while(context, &set, 0..set.len(), Forward, |element, replies| {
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

    let elements = (1..).zip(members).filter_map(|(position, member)| match member {
        Reply::Bulk(member) => Some(Element::new(position, member)),
        _ => None,
    });
    store(context, (destination, Set), elements)
}

pub(super) fn sinter(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    intersect(context, names, None)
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

    intersect(context, names, Some(limit))
}

fn intersect(
    context: &mut CommandContext<'_>,
    names: &[Bytes],
    count_up_to: Option<u64>,
) -> CommandResult {
    let mut sets = open_all(context, names)?;
    sets.sort_by_key(Collection::len);
    let (smallest, others) = sets.split_first().ok_or(SYNTAX)?;
    filter(context, smallest, others, Membership::InAll, count_up_to)
}

pub(super) fn sdiff(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], names) = split(arguments)?;
    let first = open(context, name, Set)?;
    let others = open_all(context, names)?;
    filter(context, &first, &others, Membership::InNone, None)
}

/// The condition on the other sets that a member of the result satisfies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Membership {
    InAll,
    InNone,
}

/// Returns the members of `set` that are in all of the others, or in none of them. With
/// `count_up_to`, it only counts them, and 0 means no limit.
fn filter(
    context: &mut CommandContext<'_>,
    set: &Collection,
    others: &[Collection],
    membership: Membership,
    count_up_to: Option<u64>,
) -> CommandResult {
    let CommandContext { view, state, node, deadline, .. } = context;
    let must_be_member = membership == Membership::InAll;
    let others = others.iter().map(|other| other.filter(view, set.len()));
    let others = others.collect::<Result<Vec<_>, _>>()?;

    let mut members = Vec::new();
    let mut count = 0;

    set.visit(view, 0..set.len(), false, |view, element| {
        for other in &others {
            deadline.check()?;
            if other.contains(view, &element.payload)? != must_be_member {
                return Ok(true);
            }
        }

        count += 1;
        if let Some(limit) = count_up_to {
            return Ok(count != limit);
        }

        let member = Reply::Bulk(detached(element.payload));
        state.meter.add(&node.reply_budget, member.memory_bytes())?;
        members.push(member);
        Ok::<_, CommandError>(true)
    })?;

    Ok(if count_up_to.is_some() { count.into() } else { Reply::Set(members) })
}
