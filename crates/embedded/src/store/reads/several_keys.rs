//! Reads of several keys. The keys that are not cached are first loaded into the entry cache by
//! several threads at once, so the read itself needs neither the disk nor a snapshot that those
//! threads share.
//!
//! `read_many` returns all keys from one state of the store, whereas `read_each` reads each key
//! separately. `WouldBlock` means that a read needs a slower tier. The tiers are the entry cache,
//! the storage engine's memory and the disk, and only the first two are read on the async worker.

use std::sync::Arc;

use kvstore_storage::{EngineError, ReservedRead, StoreError, ValueVisitor};
use kvstore_types::{Entry, Key, Projection, Timestamp, ValueParts};

use super::{EngineReader, reserved_bytes};
use crate::{
    engine::{Engine, ReadTier},
    limits::{INLINE_READ_ENTRIES_MAX, READ_AHEAD_KEYS_MAX},
    store::reader_threads::ReaderThreads,
};

impl<E: Engine> EngineReader<E> {
    /// Reads keys from one snapshot.
    pub async fn read_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let mut result = self.read_many_inline(keys, now, ReadTier::Cache);
        let uncached = match result {
            Err(EngineError::WouldBlock) => self.engine.uncached_keys(keys),
            _ => Vec::new(),
        };
        self.counters.record(keys.len(), uncached.len());

        if !uncached.is_empty() {
            // Try the storage engine's memory. `many_hits` tracks how often that succeeds, and
            // skips the attempt if a hit is unlikely. A read that is too long for the async worker
            // always fails, so the length check keeps such a read from lowering the hit rate.
            if keys.len() <= INLINE_READ_ENTRIES_MAX {
                result =
                    self.many_hits.attempt(|| self.read_many_inline(keys, now, ReadTier::Memory));
            }

            // Load the keys from disk into the entry cache, and try the cache again.
            if matches!(result, Err(EngineError::WouldBlock)) {
                self.warm_cache(&self.scans, uncached).await?;
                result = self.read_many_inline(keys, now, ReadTier::Cache);
            }
        }

        if !matches!(result, Err(EngineError::WouldBlock)) {
            return result.map_err(StoreError::from);
        }

        // The read is long, or it has a large value or a key that keeps changing.
        let keys = keys.to_vec();
        self.read_from_disk(&self.scans, reserved_bytes, move |engine| engine.get_many(&keys, now))
            .await
    }

    /// Reads keys on the async worker. Returns `WouldBlock` if there are too many for that.
    fn read_many_inline(
        &self,
        keys: &[Key],
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        if keys.len() > INLINE_READ_ENTRIES_MAX {
            return Err(EngineError::WouldBlock);
        }
        self.engine.get_many_from_memory(keys, now, tier)
    }

    /// Passes each key's value to the visitor. `now` is called again after each wait, because an
    /// entry may be renewed or expire during the wait.
    pub async fn read_each(
        &self,
        keys: &[&str],
        now: impl Fn() -> Timestamp,
        visit: &mut ValueVisitor<'_>,
    ) -> Result<(), StoreError> {
        let mut visited = 0;
        let mut count_and_visit = |value: Option<&ValueParts>| {
            visited += 1;
            visit(value)
        };

        let mut misses = 0;
        let result = self.visit_values(keys, now, &mut count_and_visit, &mut misses).await;
        self.counters.record_pipeline(visited, misses);
        result
    }

    /// Visits the keys in order, and adds the number of cache misses to `misses`. Each iteration
    /// visits a run of cached keys, and then handles the next key with the first step that works:
    ///
    /// 1. It reads the key from the entry cache, or else from the storage engine's memory.
    /// 2. It starts a *read-ahead*, which loads that key and the next keys from disk into the
    ///    cache. The loop then continues at the same key.
    /// 3. It reads only that key from disk, if the key is the last one or was already read ahead.
    async fn visit_values(
        &self,
        mut keys: &[&str],
        now: impl Fn() -> Timestamp,
        visit: &mut ValueVisitor<'_>,
        misses: &mut usize,
    ) -> Result<(), StoreError> {
        // The number of keys at the end of `keys` that no read-ahead has covered yet. For example,
        // if the first of 100 keys needs the disk, a read-ahead covers 64 keys and leaves 36. A key
        // is then covered as long as more than 36 keys are unvisited.
        let mut uncovered_count = keys.len();
        while let Some(visited) = self.engine.visit_cached(keys, now(), visit) {
            // `visit_cached` stops at the first key that needs a full read, and returns `None` if
            // the visitor wants no more values.
            let Some(unvisited @ [name, later_keys @ ..]) = keys.get(visited..) else { break };
            let Ok(key) = Key::new(name) else {
                // An invalid key has no value. The caller must handle an early return in any case.
                visit(None);
                break;
            };

            let read = |tier| self.engine.get(&key, Projection::Full, now(), tier);
            let mut result = read(ReadTier::Cache);

            // A read-ahead has already loaded and counted the keys that it covers. If such a key is
            // still not cached, it is read from disk separately, because another read-ahead could
            // loop.
            let was_read_ahead = unvisited.len() > uncovered_count;
            if matches!(result, Err(EngineError::WouldBlock)) && !was_read_ahead {
                *misses += 1;
                result = self.read_hits.attempt(|| read(ReadTier::Memory));
            }

            let should_read_ahead = !was_read_ahead && !later_keys.is_empty();
            if matches!(result, Err(EngineError::WouldBlock)) && should_read_ahead {
                let loaded = self.read_ahead(unvisited).await?;
                // The current key has already been counted as a miss.
                *misses += loaded.saturating_sub(1);
                uncovered_count = unvisited.len().saturating_sub(READ_AHEAD_KEYS_MAX);
                keys = unvisited;
                continue;
            }

            let entry = match result {
                Err(EngineError::WouldBlock) => {
                    self.read_key_from_disk(&key, Projection::Full, now()).await?
                }
                from_memory => from_memory?,
            };

            let wants_more = visit(entry.and_then(Entry::into_value).as_ref());
            if !wants_more || later_keys.is_empty() {
                break;
            }
            keys = later_keys;
        }
        Ok(())
    }

    /// Loads the first keys into the entry cache, and returns how many of them were not cached.
    async fn read_ahead(&self, keys: &[&str]) -> Result<usize, StoreError> {
        let first = keys.iter().take(READ_AHEAD_KEYS_MAX);
        let first: Vec<Key> = first.filter_map(|key| Key::new(key).ok()).collect();
        let uncached = self.engine.uncached_keys(&first);

        let count = uncached.len();
        if count > 0 {
            self.warm_cache(&self.reads, uncached).await?;
        }
        Ok(count)
    }

    async fn warm_cache(&self, pool: &ReaderThreads, mut keys: Vec<Key>) -> Result<(), StoreError> {
        // Neighboring keys share blocks, so they should be in the same lookup.
        keys.sort_unstable();

        let engine = Arc::clone(&self.engine);
        pool.run_divided(keys, move |keys| {
            // Ignore an error here, because it could belong to any of the keys. It is reported when
            // the affected key is read.
            let _ = engine.warm_cache(keys);
            Ok(())
        })
        .await?;
        Ok(())
    }
}
