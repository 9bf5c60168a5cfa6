//! Estimates whether work on a view's values is short enough for an async worker.

use foldhash::HashSet;
use kvstore_types::Key;

use super::{TransactionView, slot::KeySlot};
use crate::limits::{INLINE_COPIED_BYTES_MAX, INLINE_READ_BYTES_MAX, INLINE_WORK_BYTES_MAX};

/// The number of bytes by which each step is assumed to enlarge the values.
const GROWTH_BYTES_PER_STEP: usize = 64;

impl TransactionView {
    /// Returns whether `steps` operations on the values that were read could occupy an async worker
    /// for too long.
    #[must_use]
    pub fn is_heavy(&self, steps: usize) -> bool {
        is_heavy(steps, self.bytes_read())
    }

    /// Like [`Self::is_heavy`], for operations that only copy the values of keys other than `parsed`.
    pub(in crate::transactions) fn is_heavy_write<'a>(
        &self,
        steps: usize,
        parsed: impl Iterator<Item = &'a Key>,
    ) -> bool {
        // The parsed values are among all values, so this cheap check usually settles the question.
        let bytes = self.bytes_read();
        if !is_heavy(steps, bytes) {
            return false;
        }
        if bytes > INLINE_COPIED_BYTES_MAX {
            return true;
        }

        let distinct = HashSet::from_iter(parsed).into_iter();
        let parsed_bytes = distinct.filter_map(|key| self.find_slot(key)).map(stored_bytes).sum();
        is_heavy(steps, parsed_bytes)
    }

    /// Returns the total size of the values that were read.
    pub(super) fn bytes_read(&self) -> usize {
        self.slots.iter().map(stored_bytes).sum()
    }
}

/// Assumes that each step processes all parsed values, after all steps have enlarged them.
const fn is_heavy(steps: usize, parsed_bytes: usize) -> bool {
    let bytes_per_step = parsed_bytes.saturating_add(steps.saturating_mul(GROWTH_BYTES_PER_STEP));
    parsed_bytes > INLINE_READ_BYTES_MAX
        || steps.saturating_mul(bytes_per_step) > INLINE_WORK_BYTES_MAX
}

fn stored_bytes(slot: &KeySlot) -> usize {
    slot.entry().and_then(|entry| entry.value.as_ref()).map_or(0, |value| value.len())
}
