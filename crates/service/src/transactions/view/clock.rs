//! Keeps a view correct if the store clock has been wrong.

use kvstore_storage::limits::CLOCK_TOLERANCE_MICROS;
use kvstore_types::{Key, Timestamp};

use super::TransactionView;
use crate::ViewError;

impl TransactionView {
    /// Deletes a key that appears to be missing, if a correction of the clock could bring it back.
    pub fn delete_if_hidden(&mut self, key: &Key) -> Result<(), ViewError> {
        if self.resources.store.may_revive_entries() { self.delete(key) } else { Ok(()) }
    }

    /// Moves the view's time up to that of a write that it has seen, unless that write has a
    /// timestamp from a clock that was wrong.
    pub(super) fn advance_time(&mut self, written_at: Timestamp) {
        if written_at > self.now && !self.is_from_before_clock_correction(written_at) {
            self.now = written_at;
        }
    }

    /// Returns whether a timestamp is so far ahead that the store clock must have been moved back
    /// since. That follows only if the store orders the timestamps of all keys.
    fn is_from_before_clock_correction(&self, written_at: Timestamp) -> bool {
        let store = &self.resources.store;
        if !store.capabilities().store_wide_order {
            return false;
        }

        let Some(now) = store.time() else { return false };
        written_at.as_micros().saturating_sub(now.as_micros()) > CLOCK_TOLERANCE_MICROS
    }
}
