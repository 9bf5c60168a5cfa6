//! The sorted set commands. This file has those that read single members or pop them.
//!
//! The [ranks](super::collections) of a sorted set start at its lowest score. A member's sort key is
//! an integer that orders like its score.

pub(super) mod add;
pub(super) mod algebra;
pub(super) mod bounds;
pub(super) mod combination;
mod range_options;
pub(super) mod ranges;

use bytes::Bytes;
use kvstore_structures::{Collection, Element, MemberUse};
use kvstore_types::CollectionKind::SortedSet;

use super::{
    collections::{
        multi_pop::{MultiPop, PopMode},
        open,
        random_sample::RandomSample,
        range_replies::detached,
        ranks::{Direction, take},
        read_members,
        reply_limit::ReplyLimit,
        update,
    },
    options::{counts::parse_count, timeouts::parse_timeout},
};
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// Decodes a sort key, which is the form of a score by which the set orders its members.
pub(super) fn score_of(sort_key: u128) -> f64 {
    Element::new(sort_key, Bytes::new()).score()
}

pub(super) fn member_with_score(element: Element) -> [Reply; 2] {
    let score = Reply::Double(element.score());
    [Reply::Bulk(element.payload), score]
}

fn score_reply(context: &mut CommandContext<'_>, set: &Collection, member: &[u8]) -> CommandResult {
    context.check_deadline()?;
    let sort_key = set.sort_key_of(context.view, member)?;
    Ok(sort_key.map_or(Reply::Null, |sort_key| Reply::Double(score_of(sort_key))))
}

pub(super) fn zscore(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, member], _) = split(arguments)?;
    let set = open(context, name, SortedSet)?;
    score_reply(context, &set, member)
}

pub(super) fn zmscore(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], members) = split(arguments)?;
    let set = open(context, name, SortedSet)?;
    context.charge(members.len() * size_of::<Reply>())?;
    read_members(context, &set, members, MemberUse::Lookup, score_reply)
}

/// Implements `ZRANK` and `ZREVRANK`.
pub(super) fn zrank(
    context: &mut CommandContext<'_>,
    direction: Direction,
    arguments: &[Bytes],
) -> CommandResult {
    let reverse = direction.is_reverse();
    let ([name, member], options) = split(arguments)?;
    let with_score = match options {
        [] => false,
        [option] if keyword(option) == "withscore" => true,
        [_] => return Err(SYNTAX),
        _ => return Err(CommandError::arity(if reverse { "zrevrank" } else { "zrank" })),
    };

    let set = open(context, name, SortedSet)?;
    let Some(sort_key) = set.sort_key_of(context.view, member)? else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };

    let rank = set.rank_of_member(context.view, sort_key, member)?;
    let rank = Reply::from(if reverse { set.len().saturating_sub(rank + 1) } else { rank });
    Ok(if with_score { Reply::Array(vec![rank, Reply::Double(score_of(sort_key))]) } else { rank })
}

/// Pops from the lowest score, or from the highest in reverse. Each member is followed by its
/// score.
fn pop_members(
    context: &mut CommandContext<'_>,
    name: &[u8],
    direction: Direction,
    count: u64,
    mut limit: ReplyLimit,
) -> Result<Vec<Reply>, CommandError> {
    update(context, name, SortedSet, |context, set| {
        // `take` selects ranks at one end of a range. The reply limit may end the read early, so
        // only the members that are in the reply are removed.
        let range = take(0..set.len(), count, direction);
        let popped = limit.read(context, set, range.clone(), direction, member_with_score)?;

        let member_count = popped.len() as u64 / 2;
        set.remove(context.view, take(range, member_count, direction))?;
        Ok(popped)
    })
}

/// Implements `ZPOPMIN` and `ZPOPMAX`.
pub(super) fn zpop(
    context: &mut CommandContext<'_>,
    direction: Direction,
    arguments: &[Bytes],
) -> CommandResult {
    match arguments {
        [name] => pop_members(context, name, direction, 1, ReplyLimit::NONE).map(Reply::Array),
        [name, count] => {
            let count = parse_count(count)?;
            pop_members(context, name, direction, count, ReplyLimit::NONE).map(Reply::Pairs)
        }
        _ => Err(SYNTAX),
    }
}

/// Makes one attempt of `BZPOPMIN` or `BZPOPMAX`.
pub(super) fn bzpop(
    context: &mut CommandContext<'_>,
    direction: Direction,
    arguments: &[Bytes],
) -> CommandResult {
    let (timeout, names) = arguments.split_last().ok_or(SYNTAX)?;
    parse_timeout(timeout)?;

    for name in names {
        let mut popped = pop_members(context, name, direction, 1, ReplyLimit::NONE)?;
        if !popped.is_empty() {
            popped.insert(0, Reply::Bulk(name.clone()));
            return Ok(Reply::Array(popped));
        }
    }

    Ok(Reply::NullArray)
}

/// Implements `ZMPOP`, and makes one attempt of `BZMPOP`.
pub(super) fn multi_pop(
    context: &mut CommandContext<'_>,
    mode: PopMode,
    arguments: &[Bytes],
) -> CommandResult {
    let MultiPop { names, end, count } = MultiPop::parse(arguments, mode, parse_pop_end)?;
    let limit = mode.reply_limit(context);

    for name in names {
        let popped = pop_members(context, name, end, count, limit)?;
        if !popped.is_empty() {
            let pairs = popped.chunks(2).map(|pair| Reply::Array(pair.to_vec())).collect();
            return Ok(Reply::Array(vec![Reply::Bulk(name.clone()), Reply::Array(pairs)]));
        }
    }

    Ok(Reply::NullArray)
}

fn parse_pop_end(argument: &[u8]) -> Result<Direction, CommandError> {
    match keyword(argument).as_str() {
        "min" => Ok(Direction::Forward),
        "max" => Ok(Direction::Reverse),
        _ => Err(SYNTAX),
    }
}

pub(super) fn zrandmember(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let sample = RandomSample::parse(options, "withscores")?;

    let set = open(context, name, SortedSet)?;
    sample.read(context, &set, |element| {
        [Reply::Bulk(detached(element.payload.clone())), Reply::Double(element.score())]
    })
}
