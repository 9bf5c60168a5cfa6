//! Selects ranges of [ranks](super) in a collection.

use std::ops::Range;

/// The end of a range of ranks at which a command starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the lowest rank to the highest.
    Forward,
    /// From the highest rank to the lowest.
    Reverse,
}

impl Direction {
    pub(crate) const fn is_reverse(self) -> bool {
        matches!(self, Self::Reverse)
    }

    pub(crate) const fn opposite(self) -> Self {
        match self {
            Self::Forward => Self::Reverse,
            Self::Reverse => Self::Forward,
        }
    }
}

/// Returns the first `count` ranks of a range in the given direction.
pub(crate) fn take(range: Range<u64>, count: u64, direction: Direction) -> Range<u64> {
    let count = count.min(range.end.saturating_sub(range.start));
    match direction {
        Direction::Forward => range.start..range.start + count,
        Direction::Reverse => range.end - count..range.end,
    }
}

/// Converts inclusive indexes, which count from the end if they are negative, to a range of ranks.
pub(crate) fn index_range(length: u64, start: i64, stop: i64) -> Range<u64> {
    let start = clamp_rank(unclamped_rank(start, length), length);
    let end = clamp_rank(unclamped_rank(stop, length) + 1, length);
    start..end.max(start)
}

fn unclamped_rank(index: i64, length: u64) -> i128 {
    if index < 0 { i128::from(length) + i128::from(index) } else { i128::from(index) }
}

fn clamp_rank(rank: i128, length: u64) -> u64 {
    rank.clamp(0, length.into()) as u64
}
