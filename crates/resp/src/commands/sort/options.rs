//! Parses the options of `SORT` and `SORT_RO`.

use std::ops::Range;

use bytes::Bytes;

use super::{order::Comparison, patterns::Pattern};
use crate::{
    commands::collections::ranks::Direction,
    error::{CommandError, SYNTAX},
    handler::arguments::{keyword, parse_integer},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SortCommand {
    Sort,
    /// `SORT_RO`, which has no `STORE`.
    SortReadOnly,
}

pub(super) struct SortOptions<'a> {
    pub(super) by: SortBy<'a>,
    pub(super) comparison: Comparison,
    pub(super) direction: Direction,
    pub(super) limit: Limit,
    /// The `GET` patterns. Without any, the only output is the element itself.
    pub(super) outputs: Vec<Pattern<'a>>,
    pub(super) destination: Option<&'a [u8]>,
}

#[derive(Clone, Copy)]
pub(super) enum SortBy<'a> {
    /// The values that a pattern names for the elements.
    Weights(Pattern<'a>),
    /// A `BY` pattern without `*`, such as `BY nosort`, turns sorting off.
    Nothing,
}

#[derive(Clone, Copy)]
pub(super) struct Limit {
    offset: u64,
    count: u64,
}

impl<'a> SortOptions<'a> {
    /// Parses the arguments after the source key. As in Redis, every option may be repeated.
    pub(super) fn parse(
        command: SortCommand,
        mut arguments: &'a [Bytes],
    ) -> Result<Self, CommandError> {
        let mut options = Self {
            by: SortBy::Weights(Pattern::Element),
            comparison: Comparison::Numbers,
            direction: Direction::Forward,
            limit: Limit::NONE,
            outputs: Vec::new(),
            destination: None,
        };

        while let Some((option, rest)) = arguments.split_first() {
            arguments = options.apply(command, option, rest)?;
        }

        if options.outputs.is_empty() {
            options.outputs.push(Pattern::Element);
        }
        Ok(options)
    }

    pub(super) fn has_key_patterns(&self) -> bool {
        matches!(self.by, SortBy::Weights(Pattern::Keys(_)))
            || self.outputs.iter().any(|pattern| matches!(pattern, Pattern::Keys(_)))
    }

    /// Applies one option, and returns the arguments after its values.
    fn apply(
        &mut self,
        command: SortCommand,
        option: &[u8],
        mut arguments: &'a [Bytes],
    ) -> Result<&'a [Bytes], CommandError> {
        let mut next_value = || arguments.split_off_first().ok_or(SYNTAX);

        match keyword(option).as_str() {
            "asc" => self.direction = Direction::Forward,
            "desc" => self.direction = Direction::Reverse,
            "alpha" => self.comparison = Comparison::Bytes,
            "limit" => self.limit = Limit::parse(next_value()?, next_value()?)?,
            "by" => self.sort_by(Pattern::parse(next_value()?)),
            "get" => self.outputs.push(Pattern::parse(next_value()?)),
            "store" if command == SortCommand::Sort => self.destination = Some(next_value()?),
            _ => return Err(SYNTAX),
        }
        Ok(arguments)
    }

    /// As in Redis, a later `BY` replaces an earlier one, but cannot turn sorting back on.
    const fn sort_by(&mut self, pattern: Pattern<'a>) {
        self.by = match (self.by, pattern) {
            (SortBy::Weights(_), Pattern::Keys(_)) => SortBy::Weights(pattern),
            _ => SortBy::Nothing,
        };
    }
}

impl Limit {
    const NONE: Self = Self { offset: 0, count: u64::MAX };

    /// A negative offset means 0, and a negative count means all remaining elements.
    fn parse(offset: &[u8], count: &[u8]) -> Result<Self, CommandError> {
        let offset = u64::try_from(parse_integer(offset)?).unwrap_or(0);
        let count = u64::try_from(parse_integer(count)?).unwrap_or(u64::MAX);
        Ok(Self { offset, count })
    }

    /// Returns the selected positions among `length` ordered elements.
    pub(super) fn positions(self, length: u64) -> Range<u64> {
        let start = self.offset.min(length);
        start..start.saturating_add(self.count).min(length)
    }
}
