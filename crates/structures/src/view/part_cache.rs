//! Keeps the parts that a view has prefetched or read from a remote store.

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_types::{Key, limits::ITEM_OVERHEAD_BYTES};

use crate::limits::{PART_CACHE_BYTES_MAX, PREFETCHED_PART_BYTES_MAX};

#[derive(Default)]
pub(super) struct PartCache {
    /// `None` records that the part does not exist.
    values: HashMap<Key, Option<Bytes>>,
    total_bytes: usize,
}

impl PartCache {
    /// Returns the cached result of reading a part, if there is one.
    pub(super) fn get(&self, key: &Key) -> Option<&Option<Bytes>> {
        self.values.get(key)
    }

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

    /// Forgets a part that was only guessed to be missing.
    pub(super) fn remove(&mut self, key: &Key) {
        self.values.remove(key);
    }

    /// Empties the cache unless most of it is free.
    pub(super) fn trim(&mut self) {
        if self.total_bytes > PART_CACHE_BYTES_MAX / 4 {
            *self = Self::default();
        }
    }
}
