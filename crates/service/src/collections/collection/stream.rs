//! The last ID of a stream, from which the IDs of new entries follow.

use super::Collection;
use crate::TransactionView;

impl Collection {
    /// Returns the highest ID that a stream has ever had.
    #[must_use]
    pub const fn last_id(&self) -> u128 {
        self.head.last_key
    }

    /// Sets the last ID of a stream, which must not be less than the ID of any entry.
    pub const fn set_last_id(&mut self, id: u128) {
        self.head.last_key = id;
        self.is_changed = true;
    }

    /// Returns the ID for a new entry of a stream, or `None` if all IDs are used up.
    #[must_use]
    pub fn next_id(&self, view: &TransactionView) -> Option<u128> {
        // An ID has the milliseconds in its upper 64 bits and a sequence number in the lower 64.
        let now_millis = view.now().as_micros().unsigned_abs() / 1_000;
        let first_id_of_now = u128::from(now_millis) << 64;
        Some(self.head.last_key.checked_add(1)?.max(first_id_of_now))
    }
}
