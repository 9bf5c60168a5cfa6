//! Reads the keys of a client's pipeline one after another, without a common snapshot.
//!
//! If a key needs the disk, a *read-ahead* loads it into the entry cache together with the keys
//! that follow it, so that their disk reads overlap. `WouldBlock` means that a read needs the disk.

use kvstore_storage::{EngineError, StoreError, ValueVisitor};
use kvstore_types::{Entry, Key, Projection, Timestamp, ValueParts};

use super::EngineReader;
use crate::{engine::Engine, limits::READ_AHEAD_KEYS_MAX, read_tier::ReadTier};

impl<E: Engine> EngineReader<E> {
    /// Passes each key's value to the visitor, until the visitor returns `false`. `now` is called
    /// again after each wait, because an entry may be renewed or expire during the wait.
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

        let mut pipeline = Pipeline { keys, next_index: 0, read_ahead_end: 0, cache_misses: 0 };
        let result = self.visit_values(&mut pipeline, now, &mut count_and_visit).await;
        self.counters.record_pipeline(visited, pipeline.cache_misses);
        result
    }

    /// Each iteration visits a run of cached keys, and then reads the first key after that run.
    async fn visit_values(
        &self,
        pipeline: &mut Pipeline<'_>,
        now: impl Fn() -> Timestamp,
        visit: &mut ValueVisitor<'_>,
    ) -> Result<(), StoreError> {
        // `visit_cached` returns `None` if the visitor wants no more values.
        while let Some(cached_count) = self.engine.visit_cached(pipeline.unvisited(), now(), visit)
        {
            pipeline.next_index += cached_count;
            let Some(name) = pipeline.unvisited().first() else { break };
            let Ok(key) = Key::new(name) else {
                // An invalid key has no value. The caller must handle an early return in any case.
                visit(None);
                break;
            };

            let entry = match self.read_next_from_memory(pipeline, &key, &now) {
                Err(EngineError::WouldBlock) if pipeline.should_read_ahead() => {
                    self.read_ahead(pipeline).await?;
                    continue;
                }
                Err(EngineError::WouldBlock) => {
                    self.read_key_from_disk(&key, Projection::Full, now()).await?
                }
                from_memory => from_memory?,
            };

            let wants_more = visit(entry.and_then(Entry::into_value).as_ref());
            pipeline.next_index += 1;
            if !wants_more || pipeline.unvisited().is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Reads the next key from the entry cache, or else from the storage engine's memory.
    fn read_next_from_memory(
        &self,
        pipeline: &mut Pipeline<'_>,
        key: &Key,
        now: &impl Fn() -> Timestamp,
    ) -> Result<Option<Entry>, EngineError> {
        let cached = self.engine.get(key, Projection::Full, now(), ReadTier::Cache);
        let is_miss = matches!(cached, Err(EngineError::WouldBlock));
        // A read-ahead has already looked up and counted the keys that it covers.
        if !is_miss || pipeline.was_read_ahead() {
            return cached;
        }

        pipeline.cache_misses += 1;
        self.read_hits.attempt(|| self.engine.get(key, Projection::Full, now(), ReadTier::Memory))
    }

    /// Loads the next keys into the entry cache.
    async fn read_ahead(&self, pipeline: &mut Pipeline<'_>) -> Result<(), StoreError> {
        let names = pipeline.unvisited().iter().take(READ_AHEAD_KEYS_MAX);
        let keys: Vec<Key> = names.filter_map(|name| Key::new(name).ok()).collect();
        let uncached = self.engine.uncached_keys(&keys);

        let uncached_count = uncached.len();
        if uncached_count > 0 {
            self.warm_cache(&self.reads, uncached, Projection::Full).await?;
            // The first key has already been counted as a miss.
            pipeline.cache_misses += uncached_count - 1;
        }
        pipeline.read_ahead_end = pipeline.next_index + READ_AHEAD_KEYS_MAX;
        Ok(())
    }
}

/// The progress through the keys of one `read_each` call.
struct Pipeline<'a> {
    keys: &'a [&'a str],
    /// The index of the first key that has not been visited.
    next_index: usize,
    /// The index after the last key that a read-ahead has covered.
    read_ahead_end: usize,
    cache_misses: usize,
}

impl<'a> Pipeline<'a> {
    fn unvisited(&self) -> &'a [&'a str] {
        self.keys.get(self.next_index..).unwrap_or_default()
    }

    const fn was_read_ahead(&self) -> bool {
        self.next_index < self.read_ahead_end
    }

    /// The last key is read alone. So is a key that is still not cached after a read-ahead, because
    /// another read-ahead could loop.
    fn should_read_ahead(&self) -> bool {
        self.unvisited().len() > 1 && !self.was_read_ahead()
    }
}
