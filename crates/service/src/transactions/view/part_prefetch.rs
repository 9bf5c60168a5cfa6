//! Reads the *parts* of large collections, which are the hidden entries that hold their elements,
//! before a transaction needs them. They go into the cache of the transaction's view, or into the
//! cache of the store.

use std::sync::Arc;

use kvstore_storage::StoreError;
use kvstore_types::{Consistency, Key, Projection};
use tokio::runtime::Handle;

use super::{AwaitedPart, TransactionView, part_state::PartCache};
use crate::{
    collections::TreeId,
    limits::{
        AWAITED_PARTS_MAX, PART_CACHE_BYTES_MAX, PREFETCHED_PARTS_MAX, SLOW_READS_BEFORE_PREFETCH,
    },
};

impl TransactionView {
    /// Reads several parts into the cache at once, unless they seem to be in local memory. It stops
    /// before the first part that the transaction has already cached or written.
    pub(crate) fn prefetch_parts(&mut self, tree: TreeId, numbers: impl Iterator<Item = u64>) {
        if !self.benefits_from_prefetch() {
            return;
        }

        let keys = numbers
            .take_while(|number| !self.parts.pages.contains_key(&(tree, *number)))
            .map(|number| tree.part_key(number))
            .take(PREFETCHED_PARTS_MAX)
            .take_while(|key| !self.has_part(key))
            .collect();
        self.fetch_parts(keys);
    }

    /// Returns whether parts are on a disk or in a remote store, and the view can wait for them.
    #[must_use]
    pub const fn benefits_from_prefetch(&self) -> bool {
        let are_reads_slow =
            !self.reads_locally || self.parts.slow_reads >= SLOW_READS_BEFORE_PREFETCH;
        self.is_on_thread() && are_reads_slow
    }

    /// Makes sure that most of the cache is free, so that a series of fetches stays in it.
    pub(crate) fn trim_part_cache(&mut self) {
        let is_mostly_free = self.parts.fetched.total_bytes <= PART_CACHE_BYTES_MAX / 4;
        if !is_mostly_free {
            self.parts.fetched = PartCache::default();
        }
    }

    /// Reads those of the parts that the view does not have yet. An error can be ignored here. The
    /// parts are then read one at a time, and the read of the affected part reports the error.
    pub(crate) fn fetch_parts(&mut self, mut keys: Vec<Key>) {
        keys.retain(|key| !self.has_part(key));
        // Fetching a single part in advance would save no round trip.
        if keys.len() < 2 {
            return;
        }
        let Some(runtime) = &self.runtime else { return };

        let read = match &self.snapshot {
            Some(snapshot) => snapshot.read_many(&keys),
            None => self.resources.store.read_many(&keys, self.consistency),
        };
        let Ok(read) = runtime.block_on(read) else { return };
        self.parts.needs_validation = true;

        if self.resources.store.capabilities().common_snapshot {
            for (key, entry) in keys.into_iter().zip(read.value) {
                self.parts.fetched.insert(key, entry.and_then(|entry| entry.value));
            }
            return;
        }

        // This store can show a new head before its parts, so each part gets a slot in the view,
        // which gives it its own condition in the commit.
        for (key, entry) in keys.into_iter().zip(read.value) {
            if !self.has_part(&key) {
                self.insert(&key, entry);
            }
        }
        self.reservations.push(read.reservation);
    }

    /// Reads parts in the background so that the store caches them. The values and any error are
    /// discarded, because the transaction that needs a part reads it again.
    pub(crate) fn warm_cache(&self, keys: Vec<Key>) {
        if keys.is_empty() {
            return;
        }
        let Some(runtime) = self.runtime.clone().or_else(|| Handle::try_current().ok()) else {
            return;
        };

        let store = Arc::clone(&self.resources.store);
        runtime.spawn(async move {
            let keys: Vec<&str> = keys.iter().map(Key::as_str).collect();
            let _ = store.read_each(&keys, Consistency::Stale, &mut |_| true).await;
        });
    }

    /// Waits for the part that has interrupted a read on an async worker. The read needs a thread
    /// instead if no part was the cause, or if it has already waited too often.
    pub(in crate::transactions) async fn fetch_awaited_part(
        &mut self,
    ) -> Result<AwaitedPart, StoreError> {
        let Some(key) = self.parts.awaited.take() else { return Ok(AwaitedPart::NeedsThread) };
        if self.parts.slow_reads > AWAITED_PARTS_MAX {
            return Ok(AwaitedPart::NeedsThread);
        }

        let store = &self.resources.store;
        let entry = store.start_read(&key, Projection::Full, self.consistency).await?;
        self.parts.fetched.insert(key.clone(), entry.and_then(|entry| entry.value));

        // The cache does not accept a large part.
        if self.has_part(&key) { Ok(AwaitedPart::Fetched) } else { Ok(AwaitedPart::NeedsThread) }
    }

    fn has_part(&self, key: &Key) -> bool {
        self.parts.fetched.values.contains_key(key) || self.find_slot(key).is_some()
    }
}
