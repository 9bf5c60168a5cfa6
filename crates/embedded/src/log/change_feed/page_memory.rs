//! Measures and reserves the memory for one page of the change feed.

use kvstore_storage::{Budget, EngineError, Reservation};
use kvstore_types::{
    FeedQuery, Projection,
    limits::{ITEM_OVERHEAD_BYTES, PAGE_BYTES_MAX},
};

use crate::log::commit_record::{KeyChange, NewState};

/// A page's share of the feed's memory budget.
pub(super) struct PageMemory {
    pub(super) reservation: Reservation,
    /// The size of the whole budget.
    budget_bytes: u64,
}

impl PageMemory {
    pub(super) fn new(budget: &Budget) -> Self {
        Self { budget_bytes: budget.limit(), reservation: budget.empty_reservation() }
    }

    pub(super) fn is_full(&self) -> bool {
        let bytes_max = (PAGE_BYTES_MAX as u64).min(self.budget_bytes / 8);
        self.reservation.bytes() >= bytes_max
    }

    /// Reserves memory for changes. The reservation is capped at three quarters of the budget, so
    /// that even a very large record can be read while some of the budget is in use.
    pub(super) fn reserve(&mut self, bytes: u64) -> Result<(), EngineError> {
        let cap_bytes = self.budget_bytes / 4 * 3;
        let bytes_below_cap = cap_bytes.saturating_sub(self.reservation.bytes());
        let has_grown = self.reservation.grow(bytes.min(bytes_below_cap));
        if has_grown { Ok(()) } else { Err(EngineError::OutOfMemory) }
    }
}

/// The memory that a page needs for the matching changes of a record.
pub(super) struct MatchSize {
    /// The size of the events without their values.
    pub(super) event_bytes: u64,
    /// The size of the values, or 0 if the query omits them.
    pub(super) value_bytes: u64,
}

impl MatchSize {
    pub(super) fn measure(
        query: &FeedQuery,
        changes: &[KeyChange],
        indexes: &[usize],
    ) -> Result<Self, EngineError> {
        let mut size = Self { event_bytes: 0, value_bytes: 0 };
        for &index in indexes {
            let change = change_at(changes, index)?;
            size.event_bytes += (change.key.as_bytes().len() + ITEM_OVERHEAD_BYTES) as u64;
            if query.projection == Projection::Full {
                // The lengths may come from a disk and have not been checked against the values.
                size.value_bytes = size.value_bytes.saturating_add(value_len(change));
            }
        }
        Ok(size)
    }
}

/// Returns the change at an index that a search of `changes` has produced.
pub(super) fn change_at(changes: &[KeyChange], index: usize) -> Result<&KeyChange, EngineError> {
    changes
        .get(index)
        .ok_or_else(|| EngineError::Read(format!("a log record has no change at index {index}")))
}

const fn value_len(change: &KeyChange) -> u64 {
    if let NewState::Put(header, _) = &change.after { header.value_len } else { 0 }
}
