//! Counts the hits and misses of the entry cache. Each key of a read counts once, however many
//! attempts the read needs. The access document does not count, because a background job reloads it
//! every few seconds.

use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore_types::Key;

use crate::limits::{READ_AHEAD_KEYS_MAX, READ_THREADS};

/// A client may never read the keys that were loaded for it, so their number is limited.
const DEFERRED_MISSES_MAX: usize = READ_THREADS * READ_AHEAD_KEYS_MAX;

pub(super) struct CacheCounters {
    hits: metrics::Counter,
    misses: metrics::Counter,
    /// The keys that pipelines have loaded ahead, but have not read yet.
    deferred_misses: AtomicUsize,
}

impl CacheCounters {
    pub(super) fn new() -> Self {
        Self {
            hits: metrics::counter!("kvstore_entry_cache_hits_total"),
            misses: metrics::counter!("kvstore_entry_cache_misses_total"),
            deferred_misses: AtomicUsize::new(0),
        }
    }

    /// Like [`Self::record`], for a part of a pipeline that has read `keys` keys and loaded
    /// `loaded` keys into the cache. A part can load more keys than it reads. The surplus counts as
    /// misses in a later part, which would otherwise count those keys as hits.
    pub(super) fn record_pipeline(&self, keys: usize, loaded: usize) {
        let mut misses = loaded;
        // The load avoids a write to the shared counter if nothing is deferred.
        if self.deferred_misses.load(Ordering::Relaxed) > 0 {
            misses += self.deferred_misses.swap(0, Ordering::Relaxed).min(DEFERRED_MISSES_MAX);
        }

        if misses > keys {
            self.deferred_misses.fetch_add(misses - keys, Ordering::Relaxed);
        }
        self.record(keys, misses.min(keys));
    }

    /// Counts a read of `keys` keys, of which `misses` needed the storage engine.
    #[inline]
    pub(super) fn record(&self, keys: usize, misses: usize) {
        if keys > misses {
            self.hits.increment((keys - misses) as u64);
        }
        if misses > 0 {
            self.misses.increment(misses as u64);
        }
    }

    /// Counts a read of one key that the entry cache has served.
    #[inline]
    pub(super) fn record_hit(&self, key: &Key) {
        if !key.is_of_access_document() {
            self.record(1, 0);
        }
    }

    /// Counts a read of one key that the entry cache lacked.
    #[inline]
    pub(super) fn record_miss(&self, key: &Key) {
        if !key.is_of_access_document() {
            self.record(1, 1);
        }
    }
}
