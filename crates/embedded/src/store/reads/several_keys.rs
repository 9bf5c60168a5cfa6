//! Reads several keys from one state of the store. The keys that are not cached are first loaded
//! into the entry cache by several threads at once, so the read itself needs neither the disk nor a
//! snapshot that those threads share.
//!
//! `WouldBlock` means that a read needs a slower tier. The tiers are the entry cache, the storage
//! engine's memory and the disk, and only the first two are read on the async worker.

use std::sync::Arc;

use kvstore_storage::{EngineError, ReservedRead, StoreError};
use kvstore_types::{Entry, Key, Timestamp};

use super::{EngineReader, reserved_bytes};
use crate::{
    engine::{Engine, ReadTier},
    limits::INLINE_READ_ENTRIES_MAX,
    store::reader_threads::ReaderThreads,
};

impl<E: Engine> EngineReader<E> {
    /// Reads keys from one snapshot.
    pub async fn read_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        match self.read_many_inline(keys, now, ReadTier::Cache) {
            Err(EngineError::WouldBlock) => {}
            cached => {
                self.counters.record(keys.len(), 0);
                return Ok(cached?);
            }
        }

        let uncached = self.engine.uncached_keys(keys);
        self.counters.record(keys.len(), uncached.len());
        if !uncached.is_empty() {
            match self.read_many_from_engine_memory(keys, now) {
                Err(EngineError::WouldBlock) => {}
                from_memory => return Ok(from_memory?),
            }

            self.warm_cache(&self.scans, uncached).await?;
            match self.read_many_inline(keys, now, ReadTier::Cache) {
                Err(EngineError::WouldBlock) => {}
                cached => return Ok(cached?),
            }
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

    /// Tries the storage engine's memory, unless `many_hits` shows that this has rarely succeeded.
    fn read_many_from_engine_memory(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        // A read that is too long for the async worker must not lower the hit rate.
        if keys.len() > INLINE_READ_ENTRIES_MAX {
            return Err(EngineError::WouldBlock);
        }
        self.many_hits.attempt(|| self.read_many_inline(keys, now, ReadTier::Memory))
    }

    /// Loads keys from disk into the entry cache, using several threads of `pool`.
    pub(super) async fn warm_cache(
        &self,
        pool: &ReaderThreads,
        mut keys: Vec<Key>,
    ) -> Result<(), StoreError> {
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
