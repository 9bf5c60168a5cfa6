//! The set commands. Members are [ranked](super::collections) and returned in the order in which
//! they were added.

pub(super) mod algebra;

use bytes::Bytes;
use kvstore_structures::{Collection, MemberUse};
use kvstore_types::CollectionKind::Set;

use super::{
    collections::{
        open,
        random_sample::random_ranks,
        range_replies::{detached, payloads},
        ranks::Direction::Forward,
        read_members, update,
    },
    options::counts::{parse_count, parse_signed},
};
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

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

fn contains(
    context: &mut CommandContext<'_>,
    set: &Collection,
    member: &[u8],
) -> Result<bool, CommandError> {
    context.check_deadline()?;
    Ok(set.sort_key_of(context.view, member)?.is_some())
}

pub(super) fn smismember(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], members) = split(arguments)?;
    let set = open(context, name, Set)?;
    context.charge(members.len() * size_of::<Reply>())?;
    read_members(context, &set, members, MemberUse::Lookup, |context, set, member| {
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

fn member_at(context: &mut CommandContext<'_>, set: &Collection, rank: u64) -> CommandResult {
    context.check_deadline()?;
    let member = Reply::Bulk(detached(set.get(context.view, rank)?.payload));
    context.charge(member.memory_bytes()).map(|()| member)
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
