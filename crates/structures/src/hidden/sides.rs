//! Divides the range of a listing so that it leaves out the [parts](crate::collections) of
//! collections. The parts occupy one contiguous range, so the other keys are on two *sides*:
//!
//! ```text
//! lower side ... BEFORE_PARTS | parts | AFTER_PARTS ... upper side
//! ```

use kvstore_storage::StoreError;
use kvstore_types::{Key, KeyRange, RangeQuery};

use super::part_keys::{AFTER_PARTS, BEFORE_PARTS};

/// The sides on which a query still has keys to read.
pub(super) enum RemainingSides {
    Neither,
    One(RangeQuery),
    /// In scan order, so a reverse scan starts with the upper side.
    Both {
        first: RangeQuery,
        second: RangeQuery,
    },
}

impl RemainingSides {
    pub(super) fn of(query: &RangeQuery) -> Self {
        let lower = query.range.up_to(&BEFORE_PARTS);
        let upper = query.range.starting_at(&AFTER_PARTS);
        let (first, second) = if query.reverse { (upper, lower) } else { (lower, upper) };

        match (first, second) {
            (None, None) => Self::Neither,
            (Some(range), None) | (None, Some(range)) => Self::One(with_range(query, range)),
            (Some(_), Some(second)) if has_left_first_side(query) => {
                Self::One(with_range(query, second))
            }
            (Some(first), Some(second)) => {
                Self::Both { first: with_range(query, first), second: with_range(query, second) }
            }
        }
    }
}

fn has_left_first_side(query: &RangeQuery) -> bool {
    let Some(cursor) = &query.after else { return false };
    if query.reverse { *cursor <= *AFTER_PARTS } else { *cursor >= *BEFORE_PARTS }
}

fn with_range(query: &RangeQuery, range: KeyRange) -> RangeQuery {
    RangeQuery { range, ..query.clone() }
}

/// Returns a query that finds nothing, because its only key is a bound that no entry has.
pub(super) fn empty_query() -> Result<RangeQuery, StoreError> {
    let bound: &Key = &BEFORE_PARTS;
    let range = KeyRange::new(Some(bound.clone()), Some(bound.clone()), None);
    range.map(RangeQuery::of).map_err(|error| StoreError::Read(error.to_string()))
}
