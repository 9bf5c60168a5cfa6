//! The sorted set commands that read, count or remove a range by rank, score or member.
//!
//! Every range is first converted to a half-open range of *ranks*, which count the elements from 0
//! at the lowest score. A *sort key* is an integer that orders like its score, so the position
//! after a score is the position before its sort key plus 1.

use std::ops::Range;

use bytes::Bytes;
use kvstore_service::{Collection, score_key};
use kvstore_types::CollectionKind::SortedSet;

use super::{
    collections::{
        Direction::{self, Forward, Reverse},
        index_range, map_range, open, payloads, remove_range, store, take, update,
    },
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

/// The side of a range that a bound limits.
#[derive(Clone, Copy)]
enum BoundSide {
    Min,
    Max,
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

        // Redis is less strict with these numbers than with scores.
        let score = match std::str::from_utf8(number.unwrap_or(argument)) {
            Ok("") => Some(0.0),
            text => text.ok().and_then(|text| text.trim_ascii_start().parse::<f64>().ok()),
        };
        let score = score
            .filter(|score| !score.is_nan())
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

impl<'a> SortedRange<'a> {
    fn parse(by: RangeBy, min: &'a [u8], max: &'a [u8]) -> Result<Self, CommandError> {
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
    fn ranks(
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

/// The value of `LIMIT`'s count that is equivalent to omitting the option.
const NO_LIMIT: i64 = -1;

/// The commands that read a range. They differ in the options that they accept.
#[derive(Clone, Copy)]
enum RangeCommand<'a> {
    Range,
    Store {
        destination: &'a Bytes,
    },
    /// An older form such as `ZREVRANGEBYSCORE`, whose name determines these two options.
    Fixed(RangeBy, Direction),
}

/// The options of `ZRANGE`.
struct RangeOptions {
    by: RangeBy,
    direction: Direction,
    with_scores: bool,
    offset: i64,
    limit: i64,
}

impl RangeOptions {
    fn parse(command: RangeCommand<'_>, mut arguments: &[Bytes]) -> Result<Self, CommandError> {
        let is_fixed = matches!(command, RangeCommand::Fixed(..));
        let is_store = matches!(command, RangeCommand::Store { .. });
        let (by, direction) = match command {
            RangeCommand::Fixed(by, direction) => (by, direction),
            _ => (RangeBy::Rank, Forward),
        };
        let mut options = Self { by, direction, with_scores: false, offset: 0, limit: NO_LIMIT };

        while let Some((option, rest)) = arguments.split_first() {
            arguments = rest;

            // The direction and the kind of bounds can each be chosen only once.
            let may_reverse = !is_fixed && options.direction == Forward;
            let may_choose_by = !is_fixed && options.by == RangeBy::Rank;
            match (keyword(option).as_str(), rest) {
                ("withscores", _) if !is_store => options.with_scores = true,
                ("limit", [offset, limit, rest @ ..]) => {
                    options.offset = parse_integer(offset)?;
                    options.limit = parse_integer(limit)?;
                    arguments = rest;
                }
                ("rev", _) if may_reverse => options.direction = Reverse,
                ("byscore", _) if may_choose_by => options.by = RangeBy::Score,
                ("bylex", _) if may_choose_by => options.by = RangeBy::Member,
                _ => return Err(SYNTAX),
            }
        }

        options.validate()?;
        Ok(options)
    }

    fn validate(&self) -> Result<(), CommandError> {
        match self.by {
            RangeBy::Rank if self.limit != NO_LIMIT => Err(CommandError::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            )),
            RangeBy::Member if self.with_scores => Err(CommandError::text(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            )),
            _ => Ok(()),
        }
    }

    /// Parses the two bounds. In reverse, the higher score or member comes first.
    fn parse_bounds<'a>(
        &self,
        first: &'a [u8],
        second: &'a [u8],
    ) -> Result<SortedRange<'a>, CommandError> {
        if self.direction == Reverse && self.by != RangeBy::Rank {
            SortedRange::parse(self.by, second, first)
        } else {
            SortedRange::parse(self.by, first, second)
        }
    }

    fn apply_limit(&self, range: Range<u64>) -> Range<u64> {
        if self.by == RangeBy::Rank {
            return range;
        }

        // A negative number becomes huge when it is cast. A negative offset therefore skips
        // everything, and a negative limit allows everything.
        let remaining = (range.end - range.start).saturating_sub(self.offset.cast_unsigned());

        // Skipping elements at the near end is the same as keeping the others from the far end.
        let after_offset = take(range, remaining, self.direction.opposite());
        take(after_offset, self.limit.cast_unsigned(), self.direction)
    }
}

pub(super) fn zrange(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    read_range(context, RangeCommand::Range, arguments)
}

/// Implements the older forms of `ZRANGE`, such as `ZREVRANGEBYSCORE`.
pub(super) fn zrange_by(
    context: &mut CommandContext<'_>,
    by: RangeBy,
    direction: Direction,
    arguments: &[Bytes],
) -> CommandResult {
    read_range(context, RangeCommand::Fixed(by, direction), arguments)
}

pub(super) fn zrangestore(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([destination], arguments) = split(arguments)?;
    read_range(context, RangeCommand::Store { destination }, arguments)
}

fn read_range(
    context: &mut CommandContext<'_>,
    command: RangeCommand<'_>,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, first, second], options) = split(arguments)?;
    let options = RangeOptions::parse(command, options)?;
    let bounds = options.parse_bounds(first, second)?;

    let set = open(context, name, SortedSet)?;
    let range = bounds.ranks(context, &set, options.direction)?;
    let range = options.apply_limit(range);

    if let RangeCommand::Store { destination } = command {
        store_range(context, &set, range, destination)
    } else if options.with_scores {
        map_range(context, &set, range, options.direction, member_with_score).map(Reply::Pairs)
    } else {
        payloads(context, &set, range, options.direction).map(Reply::Array)
    }
}

fn store_range(
    context: &mut CommandContext<'_>,
    set: &Collection,
    range: Range<u64>,
    destination: &[u8],
) -> CommandResult {
    let mut elements = Vec::new();
    set.visit(context.view, range, Forward.is_reverse(), |_, element| {
        let bytes = size_of_val(&element) + element.payload.len();
        elements.push(element);
        context.state.meter.add(&context.node.reply_budget, bytes).map(|()| true)
    })?;

    store(context, (destination, SortedSet), elements)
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
    let range = bounds.ranks(context, &set, Forward)?;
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
        let range = bounds.ranks(context, set, Forward)?;
        let removed = remove_range(context, set, range.clone(), Reverse)?;

        // A large removal runs in batches, and this batch has removed the end of the range. The
        // next batch must select the rest of the range in the smaller set. A negative start is now
        // closer to the end of the set, while a negative stop has moved along with the end. After a
        // batch of 10,000, for example, `0 24999` becomes `0 14999`, and `-25000 -1` becomes
        // `-15000 -1`.
        if let Some(batch) = &mut context.state.removal
            && let SortedRange::Indexes(start, stop) = bounds
        {
            let start = if start < 0 { start + removed.cast_signed() } else { start };
            let last_remaining = (range.end - removed).cast_signed() - 1;
            let stop = if stop < 0 { stop } else { last_remaining };
            batch.indexes = Some([start, stop]);
        }
        Ok(removed.into())
    })
}
