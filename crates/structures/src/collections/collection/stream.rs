//! The IDs, the counters and the consumer groups of a stream.

use super::Collection;
use crate::{TransactionView, collections::groups::StreamGroups, formats::head::StreamCounters};

impl Collection {
    /// Returns the highest ID that a stream has ever had.
    #[must_use]
    pub const fn last_id(&self) -> u128 {
        self.elements.last_key()
    }

    /// Sets the last ID of a stream, which must not be less than the ID of any entry.
    pub const fn set_last_id(&mut self, id: u128) {
        self.elements.set_last_key(id);
    }

    /// Returns the ID for a new entry of a stream, or `None` if all IDs are used up.
    #[must_use]
    pub fn next_id(&self, view: &TransactionView) -> Option<u128> {
        // An ID has the milliseconds in its upper 64 bits and a sequence number in the lower 64.
        let now_millis = view.now().as_micros().unsigned_abs() / 1_000;
        let first_id_of_now = u128::from(now_millis) << 64;
        Some(self.elements.last_key().checked_add(1)?.max(first_id_of_now))
    }

    pub const fn groups<'a>(&'a mut self, view: &'a mut TransactionView) -> StreamGroups<'a> {
        StreamGroups::new(view, &self.elements, &mut self.groups)
    }

    #[must_use]
    pub fn group_count(&self) -> u64 {
        self.groups.count()
    }

    /// Returns the counters of a stream. They are stored only once the stream has had a group, so
    /// they ignore the entries that were removed before then.
    #[must_use]
    pub fn counters(&self) -> StreamCounters {
        self.groups.counters(self.len())
    }

    /// Does nothing unless the stream has had a group.
    pub const fn set_counters(&mut self, counters: StreamCounters) {
        self.groups.set_counters(counters);
    }

    /// Returns whether the stream has ever had a consumer group.
    pub const fn has_had_groups(&self) -> bool {
        self.groups.head().is_some()
    }
}
