//! A view's state for the parts of paged collections. The *head* of such a collection is the entry
//! under its key, and its *parts* are the hidden entries that hold its elements.

use std::sync::OnceLock;

use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use kvstore_types::{Key, limits::ITEM_OVERHEAD_BYTES};

use crate::{
    collections::{CheckedPages, SplitHeads, TreeId, UnsharedPages},
    limits::{PART_CACHE_BYTES_MAX, PREFETCHED_PART_BYTES_MAX},
};

#[derive(Default)]
pub(crate) struct PartState {
    pub(super) has_paged_heads: bool,
    /// Whether parts were read without a condition, so that their heads must be validated.
    pub(crate) needs_validation: bool,
    /// Whether a large element has been read since the last change to a paged collection.
    pub(crate) has_read_large_element: bool,
    /// The number of reads for which the running job had to wait.
    pub(super) slow_reads: u32,
    /// The part whose absence from memory has interrupted the view on an async worker.
    pub(super) awaited: Option<Key>,
    /// Counts the accesses to parts, so that the clock is read only for some of them.
    pub(super) accesses: u32,
    pub(super) fetched: PartCache,
    /// Includes pending writes, so a rollback clears it.
    pub(crate) pages: CheckedPages,
    pub(crate) unshared_pages: UnsharedPages,
    pub(crate) split_heads: SplitHeads,
    /// The trees that were created in this view, so the store has none of their parts.
    pub(crate) new_trees: HashSet<TreeId>,
    /// A collection of which the view has seen an incomplete commit.
    pub(super) incomplete: OnceLock<Key>,
}

/// Parts that were prefetched or read from a remote store.
#[derive(Default)]
pub(super) struct PartCache {
    /// `None` records that the part does not exist.
    pub(super) values: HashMap<Key, Option<Bytes>>,
    pub(super) total_bytes: usize,
}

impl PartCache {
    /// Adds a part unless it is too large. A full cache is emptied first.
    pub(super) fn insert(&mut self, key: Key, value: Option<Bytes>) {
        let bytes = value.as_ref().map_or(0, Bytes::len);
        if bytes as u64 > PREFETCHED_PART_BYTES_MAX {
            return;
        }

        if self.total_bytes > PART_CACHE_BYTES_MAX {
            self.values.clear();
            self.total_bytes = 0;
        }

        self.total_bytes += bytes + ITEM_OVERHEAD_BYTES;
        self.values.insert(key, value);
    }
}
