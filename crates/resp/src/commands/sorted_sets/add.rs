//! Implements `ZADD` and `ZINCRBY`.

use bytes::Bytes;
use kvstore_structures::{Collection, Element, MemberUse, parse_score, score_key};
use kvstore_types::CollectionKind::SortedSet;

use super::score_of;
use crate::{
    commands::collections::update,
    error::{CommandError, NOT_FLOAT, SYNTAX},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn zadd(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    add_members(context, AddOptions::default(), arguments)
}

pub(crate) fn zincrby(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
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

    add_scores(context, name, &options, &scores)
}

/// Gives each member its score, and returns the reply of `ZADD`.
#[inline]
pub(crate) fn add_scores(
    context: &mut CommandContext<'_>,
    name: &[u8],
    options: &AddOptions,
    scores: &[(f64, &Bytes)],
) -> CommandResult {
    update(context, name, SortedSet, |context, set| {
        let mut counted = 0_u64;
        let mut outcome = AddOutcome::Skipped;

        for (index, &(score, member)) in scores.iter().enumerate() {
            // At intervals, this reads ahead for the members that follow `index`.
            set.prefetch(context.view, (scores, index), |(score, member)| {
                (member, MemberUse::MoveTo(score_key(*score)))
            })?;
            context.check_deadline()?;

            outcome = add_member(context, set, options, score, member)?;
            if outcome.is_counted(options) {
                counted += 1;
            }
        }

        // `INCR` allows only one member.
        Ok(if options.incr { outcome.score_reply() } else { counted.into() })
    })
}

/// The effect of `ZADD` on one member, with the member's score afterwards.
#[derive(Clone, Copy)]
enum AddOutcome {
    /// The options have excluded the member.
    Skipped,
    Unchanged(f64),
    Changed(f64),
    Added(f64),
}

impl AddOutcome {
    const fn is_counted(self, options: &AddOptions) -> bool {
        match self {
            Self::Skipped | Self::Unchanged(_) => false,
            Self::Changed(_) => options.ch,
            Self::Added(_) => true,
        }
    }

    const fn score_reply(self) -> Reply {
        match self {
            Self::Skipped => Reply::Null,
            Self::Unchanged(score) | Self::Changed(score) | Self::Added(score) => {
                Reply::Double(score)
            }
        }
    }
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
        return Ok(AddOutcome::Skipped);
    };

    let sort_key = score_key(score);
    if previous == Some(sort_key) {
        return Ok(AddOutcome::Unchanged(score));
    }

    set.set_score(context.view, previous, Element::new(sort_key, member.clone()))?;
    Ok(if previous.is_some() { AddOutcome::Changed(score) } else { AddOutcome::Added(score) })
}

/// The options of `ZADD`, named as in Redis.
#[derive(Default)]
pub(crate) struct AddOptions {
    /// Only add new members.
    pub(crate) nx: bool,
    /// Only update existing members.
    pub(crate) xx: bool,
    /// Only update a member if its score increases.
    gt: bool,
    /// Only update a member if its score decreases.
    lt: bool,
    /// Count changed members in the reply, in addition to new ones.
    pub(crate) ch: bool,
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
        let Some(current) = current else { return Ok(if self.xx { None } else { Some(score) }) };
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
