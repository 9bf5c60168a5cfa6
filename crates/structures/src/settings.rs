//! The settings of collections, and the size limits that follow from them.

use std::time::Duration;

use kvstore_storage::MemoryPlan;
use kvstore_types::limits::{HASH_DOCUMENT_KB_MAX_DEFAULT, MEMORY_MB_DEFAULT};

use crate::limits::{
    COLLECT_INTERVAL_MS_DEFAULT, COLLECTION_PAGE_BYTES_DEFAULT, INLINE_HEAD_BYTES_DEFAULT,
    PAYLOAD_IN_PAGE_BYTES_DEFAULT,
};

/// The settings of collections. Nodes with different settings can read each other's data.
#[derive(Debug, Clone, Copy)]
pub struct CollectionSettings {
    /// The size beyond which a hash may become paged, or 0 if hashes always stay JSON objects.
    pub hash_document_bytes_max: usize,
    /// The size at which a page splits. Tests use small pages to get deep trees.
    pub page_bytes: usize,
    /// The memory for the checked pages that reads share.
    pub shared_pages_bytes: u64,
    /// The time between two rounds of the garbage collector.
    pub collect_every: Duration,
}

impl Default for CollectionSettings {
    fn default() -> Self {
        Self {
            hash_document_bytes_max: HASH_DOCUMENT_KB_MAX_DEFAULT << 10,
            page_bytes: COLLECTION_PAGE_BYTES_DEFAULT,
            shared_pages_bytes: MemoryPlan::from_mb(MEMORY_MB_DEFAULT).shared_pages,
            collect_every: Duration::from_millis(COLLECT_INTERVAL_MS_DEFAULT),
        }
    }
}

impl CollectionSettings {
    /// Returns whether a hash whose JSON has this size should be paged.
    pub(crate) const fn is_large_document(&self, bytes: usize) -> bool {
        self.hash_document_bytes_max > 0 && bytes > self.hash_document_bytes_max
    }

    /// Returns the size beyond which a head with several elements becomes paged.
    pub(crate) const fn inline_bytes(&self) -> usize {
        self.page_bytes * INLINE_HEAD_BYTES_DEFAULT / COLLECTION_PAGE_BYTES_DEFAULT
    }

    /// Returns the size beyond which a payload is stored outside its page.
    pub(crate) const fn payload_in_page_bytes(&self) -> usize {
        self.page_bytes * PAYLOAD_IN_PAGE_BYTES_DEFAULT / COLLECTION_PAGE_BYTES_DEFAULT
    }
}
