//! Parses the bounds of a range in a sorted set, and converts them to a half-open range of ranks.
//!
//! Sort keys are integers, so the position after a score is the position before its sort key plus 1.

use std::ops::Range;

use kvstore_structures::{Collection, score_key};

use crate::{
    commands::collections::ranks::{
        Direction::{self, Forward, Reverse},
        index_range,
    },
    error::CommandError,
    handler::{arguments::parse_integer, command::CommandContext},
};

/// The kind of bounds that a range has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RangeBy {
    Rank,
    Score,
    Member,
}

pub(super) enum SortedRange<'a> {
    Indexes(i64, i64),
    Between(RangeBound<'a>, RangeBound<'a>),
}

/// A position between two elements.
pub(super) enum RangeBound<'a> {
    Start,
    End,
    /// Before the first element with this sort key or a higher one.
    BeforeScore(u128),
    BeforeMember(&'a [u8]),
    AfterMember(&'a [u8]),
}

/// The side of a range that a bound limits.
#[derive(Clone, Copy)]
enum BoundSide {
    Min,
    Max,
}

impl<'a> SortedRange<'a> {
    pub(super) fn parse(by: RangeBy, min: &'a [u8], max: &'a [u8]) -> Result<Self, CommandError> {
        Ok(match by {
            RangeBy::Rank => Self::Indexes(parse_integer(min)?, parse_integer(max)?),
            RangeBy::Score => Self::Between(
                RangeBound::parse_score(min, BoundSide::Min)?,
                RangeBound::parse_score(max, BoundSide::Max)?,
            ),
            RangeBy::Member => Self::Between(
                RangeBound::parse_member(min, BoundSide::Min)?,
                RangeBound::parse_member(max, BoundSide::Max)?,
            ),
        })
    }

    /// Returns the ranks in the range. In reverse, indexes count from the highest score.
    pub(super) fn ranks(
        &self,
        context: &mut CommandContext<'_>,
        set: &Collection,
        direction: Direction,
    ) -> Result<Range<u64>, CommandError> {
        Ok(match self {
            Self::Indexes(start, stop) => {
                let range = index_range(set.len(), *start, *stop);
                match direction {
                    Forward => range,
                    Reverse => set.len() - range.end..set.len() - range.start,
                }
            }
            Self::Between(min, max) => {
                let start = min.rank(context, set)?;
                start..max.rank(context, set)?.max(start)
            }
        })
    }
}

impl<'a> RangeBound<'a> {
    /// Parses `-`, `+`, or a member after `[` (inclusive) or `(` (exclusive).
    fn parse_member(argument: &'a [u8], side: BoundSide) -> Result<Self, CommandError> {
        match (argument, side) {
            (b"-", _) => Ok(Self::Start),
            (b"+", _) => Ok(Self::End),
            ([b'[', member @ ..], BoundSide::Min) | ([b'(', member @ ..], BoundSide::Max) => {
                Ok(Self::BeforeMember(member))
            }
            ([b'(', member @ ..], BoundSide::Min) | ([b'[', member @ ..], BoundSide::Max) => {
                Ok(Self::AfterMember(member))
            }
            _ => Err(CommandError::text("ERR min or max not valid string range item")),
        }
    }

    /// Parses a score, which is exclusive if it starts with `(`.
    fn parse_score(argument: &[u8], side: BoundSide) -> Result<Self, CommandError> {
        let number = argument.strip_prefix(b"(");
        let is_inclusive = number.is_none();

        let score = parse_bound_number(number.unwrap_or(argument))
            .ok_or(CommandError::text("ERR min or max is not a float"))?;

        let is_after_score = match side {
            BoundSide::Min => !is_inclusive,
            BoundSide::Max => is_inclusive,
        };
        let sort_key = score_key(score);
        Ok(Self::BeforeScore(if is_after_score { sort_key + 1 } else { sort_key }))
    }

    fn rank(
        &self,
        context: &mut CommandContext<'_>,
        set: &Collection,
    ) -> Result<u64, CommandError> {
        let view = &mut *context.view;
        let all = 0..set.len();

        Ok(match *self {
            Self::Start => 0,
            Self::End => set.len(),
            Self::BeforeScore(sort_key) => set.rank_of(view, sort_key)?,
            Self::BeforeMember(bound) => set.partition_point(view, all, |member| member < bound)?,
            Self::AfterMember(bound) => set.partition_point(view, all, |member| member <= bound)?,
        })
    }
}

/// Redis is less strict with these numbers than with scores.
fn parse_bound_number(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }

    let number: f64 = std::str::from_utf8(text).ok()?.trim_ascii_start().parse().ok()?;
    if number.is_nan() { None } else { Some(number) }
}
