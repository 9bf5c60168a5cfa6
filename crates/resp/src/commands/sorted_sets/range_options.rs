//! Parses the options of `ZRANGE` and its variants, and applies `LIMIT` to a range of positions.

use std::ops::Range;

use bytes::Bytes;

use super::bounds::{RangeBy, SortedRange};
use crate::{
    commands::collections::ranks::{
        Direction::{self, Forward, Reverse},
        take,
    },
    error::{CommandError, SYNTAX},
    handler::arguments::{keyword, parse_integer},
};

/// The value of `LIMIT`'s count that is equivalent to omitting the option.
const NO_LIMIT: i64 = -1;

/// The commands that read a range. They differ in the options that they accept.
#[derive(Clone, Copy)]
pub(super) enum RangeCommand<'a> {
    Range,
    Store {
        destination: &'a Bytes,
    },
    /// An older form such as `ZREVRANGEBYSCORE`, whose name determines these two options.
    Fixed(RangeBy, Direction),
}

/// The options of `ZRANGE`.
pub(super) struct RangeOptions {
    by: RangeBy,
    pub(super) direction: Direction,
    pub(super) with_scores: bool,
    offset: i64,
    limit: i64,
}

impl RangeOptions {
    pub(super) fn parse(
        command: RangeCommand<'_>,
        mut arguments: &[Bytes],
    ) -> Result<Self, CommandError> {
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
    pub(super) fn parse_bounds<'a>(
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

    pub(super) fn apply_limit(&self, range: Range<u64>) -> Range<u64> {
        if self.by == RangeBy::Rank {
            return range;
        }

        // A negative offset skips everything, and a negative limit allows everything.
        let offset = u64::try_from(self.offset).unwrap_or(u64::MAX);
        let limit = u64::try_from(self.limit).unwrap_or(u64::MAX);

        // Skipping elements at the near end is the same as keeping the others from the far end.
        let remaining = (range.end - range.start).saturating_sub(offset);
        let after_offset = take(range, remaining, self.direction.opposite());
        take(after_offset, limit, self.direction)
    }
}
