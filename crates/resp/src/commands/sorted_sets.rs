//! The sorted set commands that work on single members or pop them.

use bytes::Bytes;
use kvstore_service::{Collection, Element, MemberUse, parse_score, score_key};
use kvstore_types::CollectionKind::SortedSet;

use super::collections::{
    Direction, MultiPop, PopMode, RandomSample, detached, open, parse_count, parse_timeout,
    read_members, take, update,
};
use super::reply_limit::ReplyLimit;
use crate::{
    error::{CommandError, NOT_FLOAT, SYNTAX},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// The options of `ZADD`, named as in Redis.
#[derive(Default)]
struct AddOptions {
    /// Only add new members.
    nx: bool,
    /// Only update existing members.
    xx: bool,
    /// Only update a member if its score increases.
    gt: bool,
    /// Only update a member if its score decreases.
    lt: bool,
    /// Count changed members in the reply, in addition to new ones.
    ch: bool,
    /// Add to the current score, and reply with the result.
    incr: bool,
}

impl AddOptions {
    /// Parses the options, and returns them with the pairs of a score and a member that follow.
    fn parse(mut self, mut arguments: &[Bytes]) -> Result<(Self, &[[Bytes; 2]]), CommandError> {
        while let Some((option, rest)) = arguments.split_first() {
            match keyword(option).as_str() {
                "nx" => self.nx = true,
                "xx" => self.xx = true,
                "gt" => self.gt = true,
                "lt" => self.lt = true,
                "ch" => self.ch = true,
                "incr" => self.incr = true,
                _ => break,
            }
            arguments = rest;
        }

        // There must be at least one pair, and no argument may be left over.
        let (pairs @ [_, ..], []) = arguments.as_chunks() else { return Err(SYNTAX) };
        self.validate(pairs.len())?;
        Ok((self, pairs))
    }

    fn validate(&self, pair_count: usize) -> Result<(), CommandError> {
        if self.nx && self.xx {
            return Err(CommandError::text(
                "ERR XX and NX options at the same time are not compatible",
            ));
        }

        let has_comparison = self.gt || self.lt;
        if (self.gt && self.lt) || (self.nx && has_comparison) {
            return Err(CommandError::text(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ));
        }

        if self.incr && pair_count > 1 {
            return Err(CommandError::text(
                "ERR INCR option supports a single increment-element pair",
            ));
        }
        Ok(())
    }

    /// Returns a member's new score, or `None` if the options leave it unchanged.
    fn new_score(&self, current: Option<f64>, score: f64) -> Result<Option<f64>, CommandError> {
        let Some(current) = current else { return Ok((!self.xx).then_some(score)) };
        if self.nx {
            return Ok(None);
        }

        let score = if self.incr { current + score } else { score };
        if score.is_nan() {
            return Err(CommandError::text("ERR resulting score is not a number (NaN)"));
        }

        let fails_gt = self.gt && score <= current;
        let fails_lt = self.lt && score >= current;
        Ok(if fails_gt || fails_lt { None } else { Some(score) })
    }
}

/// Decodes a sort key, which is the form of a score by which the set orders its members.
pub(super) fn score_of(sort_key: u128) -> f64 {
    Element::new(sort_key, Bytes::new()).score()
}

pub(super) fn member_with_score(element: Element) -> [Reply; 2] {
    let score = Reply::Double(element.score());
    [Reply::Bulk(element.payload), score]
}

pub(super) fn zadd(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    add_members(context, AddOptions::default(), arguments)
}

pub(super) fn zincrby(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    add_members(context, AddOptions { incr: true, ..AddOptions::default() }, arguments)
}

fn add_members(
    context: &mut CommandContext<'_>,
    defaults: AddOptions,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], arguments) = split(arguments)?;
    let (options, pairs) = defaults.parse(arguments)?;
    let scores: Option<Vec<_>> =
        pairs.iter().map(|[score, member]| Some((parse_score(score)?, member))).collect();
    let scores = scores.ok_or(NOT_FLOAT)?;

    update(context, name, SortedSet, |context, set| {
        let mut counted = 0_u64;
        let mut new_score = None;

        for (index, &(score, member)) in scores.iter().enumerate() {
            // At intervals, this reads ahead for the members that follow `index`.
            set.prefetch(context.view, (&scores, index), |(score, member)| {
                (member, MemberUse::MoveTo(score_key(*score)))
            })?;
            context.check_deadline()?;

            let outcome = add_member(context, set, &options, score, member)?;
            new_score = outcome.score;
            if outcome.is_counted {
                counted += 1;
            }
        }

        Ok(if options.incr { new_score.map_or(Reply::Null, Reply::Double) } else { counted.into() })
    })
}

/// The effect of `ZADD` on one member.
struct AddOutcome {
    /// The member's score, or `None` if the options have skipped the member.
    score: Option<f64>,
    /// The reply counts new members, and with `CH` also changed ones.
    is_counted: bool,
}

#[inline]
fn add_member(
    context: &mut CommandContext<'_>,
    set: &mut Collection,
    options: &AddOptions,
    score: f64,
    member: &Bytes,
) -> Result<AddOutcome, CommandError> {
    let previous = set.sort_key_of(context.view, member)?;
    let Some(score) = options.new_score(previous.map(score_of), score)? else {
        return Ok(AddOutcome { score: None, is_counted: false });
    };

    let sort_key = score_key(score);
    if previous == Some(sort_key) {
        return Ok(AddOutcome { score: Some(score), is_counted: false });
    }

    set.set_score(context.view, previous, Element::new(sort_key, member.clone()))?;
    Ok(AddOutcome { score: Some(score), is_counted: previous.is_none() || options.ch })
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
    read_members(context, &set, (members, MemberUse::Lookup), score_reply)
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
