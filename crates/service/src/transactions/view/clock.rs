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

    /// Moves the view's time up to that of a write that it has seen. If the store orders all of its
    /// timestamps, one far in the future is from before the clock moved back, so it is ignored.
    pub(super) fn advance_time(&mut self, written_at: Timestamp) {
        let store = &self.resources.store;
        let is_future = |now: Timestamp| {
            written_at.as_micros().saturating_sub(now.as_micros()) > CLOCK_TOLERANCE_MICROS
        };
        if written_at > self.now
            && !(store.capabilities().store_wide_order && store.time().is_some_and(is_future))
        {
            self.now = written_at;
        }
    }
}
