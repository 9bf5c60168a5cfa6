//! Sizes the reads of an import, so that their replies do not make a nearly full Redis evict keys.

use crate::{
    import::redis::limits::{
        BYTES_PER_NAME, FREE_MEMORY_PARTS, REPLY_BYTES_MIN, UNKNOWN_MEMORY_REPLY_BYTES,
    },
    limits::{REDIS_FETCH_BYTES, REDIS_KEYS_PER_PAGE, REDIS_PAGE_ELEMENTS_MAX},
};

/// The target size of the replies to one pipeline. A larger value is read on its own.
#[derive(Clone, Copy)]
pub(crate) struct ReplySize(usize);

impl ReplySize {
    pub(crate) const UNKNOWN: Self = Self(UNKNOWN_MEMORY_REPLY_BYTES);
    pub(crate) const FULL: Self = Self(REDIS_FETCH_BYTES);

    pub(crate) fn for_free_memory(bytes: u64) -> Self {
        let share = usize::try_from(bytes / FREE_MEMORY_PARTS).unwrap_or(usize::MAX);
        Self(share.clamp(REPLY_BYTES_MIN, REDIS_FETCH_BYTES))
    }

    pub(crate) const fn bytes(self) -> usize {
        self.0
    }

    pub(crate) const fn is_reduced(self) -> bool {
        self.0 < REDIS_FETCH_BYTES
    }

    pub(crate) fn keys_per_page(self) -> usize {
        (self.0 / BYTES_PER_NAME).min(REDIS_KEYS_PER_PAGE)
    }

    pub(crate) fn pending_entries_per_page(self) -> usize {
        (self.0 / BYTES_PER_NAME).min(REDIS_PAGE_ELEMENTS_MAX)
    }
}
