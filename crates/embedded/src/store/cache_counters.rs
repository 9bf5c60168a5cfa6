//! Counts the hits and misses of the entry cache. Each key of a read counts once, however many
//! attempts the read needs.

pub(super) struct CacheCounters {
    hits: metrics::Counter,
    misses: metrics::Counter,
}

impl CacheCounters {
    pub(super) fn new() -> Self {
        Self {
            hits: metrics::counter!("kvstore_entry_cache_hits_total"),
            misses: metrics::counter!("kvstore_entry_cache_misses_total"),
        }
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
}
