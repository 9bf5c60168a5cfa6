//! An LRU cache with limits on the number of entries and their total size. Unlike the caches that
//! count uses, it never evicts a newly inserted entry before older ones. This matters because a
//! client uses a script or a cursor right after it is stored.

use std::hash::Hash;

use foldhash::fast::RandomState;

pub(crate) struct LruCache<K, V> {
    /// Each value with its size.
    entries: lru::LruCache<K, (V, usize), RandomState>,
    bytes: usize,
    entries_max: usize,
    bytes_max: usize,
    evictions: u64,
}

impl<K: Hash + Eq, V: Clone> LruCache<K, V> {
    pub(crate) fn new(entries_max: usize, bytes_max: usize) -> Self {
        let entries = lru::LruCache::unbounded_with_hasher(RandomState::default());
        Self { entries, bytes: 0, entries_max, bytes_max, evictions: 0 }
    }

    pub(crate) fn get(&mut self, key: &K) -> Option<V> {
        self.entries.get(key).map(|(value, _)| value.clone())
    }

    pub(crate) fn insert(&mut self, key: K, value: V, bytes: usize) {
        self.bytes += bytes;
        if let Some((_, replaced)) = self.entries.put(key, (value, bytes)) {
            self.bytes -= replaced;
        }

        while self.entries.len() > self.entries_max || self.bytes > self.bytes_max {
            let Some((_key, (_value, evicted_bytes))) = self.entries.pop_lru() else { break };
            self.bytes -= evicted_bytes;
            self.evictions += 1;
        }
    }

    /// Returns the number of entries that have ever been removed because of a limit.
    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(crate) const fn evictions(&self) -> u64 {
        self.evictions
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (value, bytes) = self.entries.pop(key)?;
        self.bytes -= bytes;
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_entries_leave_at_either_limit() {
        for (entries_max, bytes_max) in [(2, 100), (100, 25)] {
            let mut cache = LruCache::new(entries_max, bytes_max);
            for key in ["a", "a", "removed"] {
                cache.insert(key, (), 10);
            }
            cache.remove(&"removed");
            cache.insert("b", (), 10);
            assert!(cache.get(&"a").is_some());
            cache.insert("c", (), 10);
            assert_eq!(["a", "b", "c"].map(|key| cache.get(&key).is_some()), [true, false, true]);
        }
    }
}
