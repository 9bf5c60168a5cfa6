//! Chooses the size of a Bloom filter over all keys, and decides whether a new filter would be
//! enough of an improvement to justify the scan that builds it.

use crate::limits::KEY_FILTER_BYTES_MIN;

/// The size of a new filter, which stays effective until the store has grown eightfold.
const BYTES_PER_KEY: u64 = 8;
/// With more keys than this, a filter rejects too few lookups to be worth its scan.
const KEYS_PER_BYTE_MAX: u64 = 5;

#[derive(Debug, Clone, Copy)]
pub(super) struct FilterSize {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

impl FilterSize {
    pub(super) fn for_keys(keys: u64, bytes_max: u64) -> Self {
        Self {
            keys,
            bytes: keys.saturating_mul(BYTES_PER_KEY).max(KEY_FILTER_BYTES_MIN).min(bytes_max),
        }
    }

    /// Returns whether a filter of this size is worth building in place of the current one.
    pub(super) fn improves_on(self, current: Option<Self>) -> bool {
        let is_useful = self.keys < self.bytes * KEYS_PER_BYTE_MAX;
        let Some(current) = current else { return is_useful };

        // With more than one key per byte, over 4% of the new keys pass the filter.
        let is_current_crowded = current.keys > current.bytes;
        let is_at_most_half_as_full = self.keys_per_kib() * 2 <= current.keys_per_kib();
        is_useful && is_current_crowded && is_at_most_half_as_full
    }

    fn keys_per_kib(self) -> u64 {
        self.keys / (self.bytes >> 10).max(1)
    }
}
