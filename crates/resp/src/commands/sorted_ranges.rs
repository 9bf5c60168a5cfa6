//! The sorted set commands that read, count or remove a range by rank, score or member.

use std::ops::Range;

use bytes::Bytes;
use kvstore_service::{Collection, score_key};
use kvstore_types::CollectionKind::SortedSet;

use super::{
    collections::{index_range, map_range, open, payloads, remove_range, store, take, update},
    sorted_sets::member_with_score,
};
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// The kind of bounds that a range has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeBy {
    Rank,
    Score,
    Member,
}

/// A position between two elements.
enum RangeBound<'a> {
    Start,
    End,
    /// Before the first element with this sort key or a higher one.
    BeforeScore(u128),
    BeforeMember(&'a [u8]),
    AfterMember(&'a [u8]),
}

enum SortedRange<'a> {
    Indexes(i64, i64),
    Between(RangeBound<'a>, RangeBound<'a>),
}

impl<'a> RangeBound<'a> {
    fn parse(by: RangeBy, argument: &'a [u8], is_max: bool) -> Result<Self, CommandError> {
        if by == RangeBy::Member {
            return match argument {
                b"-" => Ok(Self::Start),
                b"+" => Ok(Self::End),
                [sign @ (b'[' | b'('), member @ ..] if (*sign == b'[') == is_max => {
                    Ok(Self::AfterMember(member))
                }
                [b'[' | b'(', member @ ..] => Ok(Self::BeforeMember(member)),
                _ => Err(CommandError::text("ERR min or max not valid string range item")),
            };
        }
        let number = argument.strip_prefix(b"(");
        let is_inclusive = number.is_none();

        // Redis is less strict with these numbers than with scores.
        let score = match std::str::from_utf8(number.unwrap_or(argument)) {
            Ok("") => Some(0.0),
            text => text.ok().and_then(|text| text.trim_ascii_start().parse::<f64>().ok()),
        };
        let score = score
            .filter(|score| !score.is_nan())
            .ok_or(CommandError::text("ERR min or max is not a float"))?;
        Ok(Self::BeforeScore(score_key(score) + u128::from(is_inclusive == is_max)))
    }

    fn rank(
        &self,
        context: &mut CommandContext<'_>,
        set: &Collection,
    ) -> Result<u64, CommandError> {
        let (view, all) = (&mut *context.view, 0..set.len());
        Ok(match *self {
            Self::Start => 0,
            Self::End => set.len(),
            Self::BeforeScore(sort_key) => set.rank_of(view, sort_key)?,
            Self::BeforeMember(bound) => set.partition_point(view, all, |member| member < bound)?,
            Self::AfterMember(bound) => set.partition_point(view, all, |member| member <= bound)?,
        })
    }
}

impl<'a> SortedRange<'a> {
    fn parse(by: RangeBy, min: &'a [u8], max: &'a [u8]) -> Result<Self, CommandError> {
        Ok(match by {
            RangeBy::Rank => Self::Indexes(parse_integer(min)?, parse_integer(max)?),
            _ => {
                Self::Between(RangeBound::parse(by, min, false)?, RangeBound::parse(by, max, true)?)
            }
        })
    }

    /// Returns the ranks in the range. With `reverse`, indexes count from the highest score.
    fn ranks(
        &self,
        context: &mut CommandContext<'_>,
        set: &Collection,
        reverse: bool,
    ) -> Result<Range<u64>, CommandError> {
        Ok(match self {
            Self::Indexes(start, stop) => {
                let range = index_range(set.len(), *start, *stop);
                if reverse { set.len() - range.end..set.len() - range.start } else { range }
            }
            Self::Between(min, max) => {
                let start = min.rank(context, set)?;
                start..max.rank(context, set)?.max(start)
            }
        })
    }
}

/// Implements `ZRANGE` and its older forms, such as `ZREVRANGEBYSCORE`. For an older form, `fixed`
/// specifies the kind of range and whether the order is reversed.
pub(super) fn zrange(
    context: &mut CommandContext<'_>,
    fixed: Option<(RangeBy, bool)>,
    arguments: &[Bytes],
) -> CommandResult {
    read_range(context, fixed, None, arguments)
}

pub(super) fn zrangestore(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([destination], arguments) = split(arguments)?;
    read_range(context, None, Some(destination), arguments)
}

fn read_range(
    context: &mut CommandContext<'_>,
    fixed: Option<(RangeBy, bool)>,
    destination: Option<&Bytes>,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, first, second], mut options) = split(arguments)?;
    let ((mut by, mut reverse), mut with_scores, mut offset, mut limit) =
        (fixed.unzip(), false, 0, -1);
    while let Some((option, rest)) = options.split_first() {
        options = rest;
        match (keyword(option).as_str(), rest) {
            ("withscores", _) if destination.is_none() => with_scores = true,
            ("limit", [skipped, count, rest @ ..]) => {
                (offset, limit, options) = (parse_integer(skipped)?, parse_integer(count)?, rest)
            }
            ("rev", _) if reverse.is_none() => reverse = Some(true),
            ("byscore", _) if by.is_none() => by = Some(RangeBy::Score),
            ("bylex", _) if by.is_none() => by = Some(RangeBy::Member),
            _ => return Err(SYNTAX),
        }
    }
    let (by, reverse) = (by.unwrap_or(RangeBy::Rank), reverse.unwrap_or(false));
    if by == RangeBy::Rank && limit != -1 {
        return Err(CommandError::text(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if by == RangeBy::Member && with_scores {
        return Err(CommandError::text(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let (min, max) = if reverse && by != RangeBy::Rank { (second, first) } else { (first, second) };
    let bounds = SortedRange::parse(by, min, max)?;
    let set = open(context, name, SortedSet)?;
    let mut range = bounds.ranks(context, &set, reverse)?;
    if by != RangeBy::Rank {
        // A negative offset skips everything, and a negative limit allows everything.
        let remaining = (range.end - range.start).saturating_sub(offset.cast_unsigned());
        range = take(take(range, remaining, !reverse), limit.cast_unsigned(), reverse);
    }
    if let Some(destination) = destination {
        let mut elements = Vec::new();
        set.visit(context.view, range, false, |_, element| {
            let bytes = size_of_val(&element) + element.payload.len();
            elements.push(element);
            context.state.meter.add(&context.node.reply_budget, bytes).map(|()| true)
        })?;
        store(context, (destination, SortedSet), elements)
    } else if with_scores {
        map_range(context, &set, (range, reverse), member_with_score).map(Reply::Pairs)
    } else {
        payloads(context, &set, (range, reverse)).map(Reply::Array)
    }
}

/// Implements `ZCOUNT` and `ZLEXCOUNT`.
pub(super) fn zcount(
    context: &mut CommandContext<'_>,
    by: RangeBy,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, min, max], _) = split(arguments)?;
    let bounds = SortedRange::parse(by, min, max)?;

    let set = open(context, name, SortedSet)?;
    let range = bounds.ranks(context, &set, false)?;
    Ok((range.end - range.start).into())
}

pub(super) fn zremrange(
    context: &mut CommandContext<'_>,
    by: RangeBy,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, min, max], _) = split(arguments)?;
    let bounds = SortedRange::parse(by, min, max)?;

    update(context, name, SortedSet, |context, set| {
        let range = bounds.ranks(context, set, false)?;
        let removed = remove_range(context, set, range.clone(), true)?;
        if let (Some(batch), &SortedRange::Indexes(start, stop)) =
            (&mut context.state.removal, &bounds)
        {
            batch.indexes = Some([
                if start < 0 { start + removed.cast_signed() } else { start },
                if stop < 0 { stop } else { (range.end - removed).cast_signed() - 1 },
            ]);
        }
        Ok(removed.into())
    })
}
