//! Reads several keys from one state of the store. The keys that are not cached are first loaded
//! into the entry cache by several threads at once, so the read itself needs neither the disk nor a
//! snapshot that those threads share.
//!
//! `WouldBlock` means that a read needs a slower tier. The tiers are the entry cache, the storage
//! engine's memory and the disk, and only the first two are read on the async worker.

use std::sync::Arc;

use kvstore_storage::{EngineError, ReservedRead, StoreError};
use kvstore_types::{Entry, Key, Projection, Timestamp};

use super::{EngineReader, reserved_bytes};
use crate::{
    engine::Engine, limits::INLINE_READ_ENTRIES_MAX, read_tier::ReadTier,
    store::reader_threads::ReaderThreads,
};

/// The arguments of [`EngineReader::read_many`].
#[derive(Clone, Copy)]
struct KeysToRead<'a> {
    keys: &'a [Key],
    value_count: usize,
    now: Timestamp,
}

impl<E: Engine> EngineReader<E> {
    /// Reads keys from one snapshot. Only the first `value_count` keys need values over 4 KiB.
    pub async fn read_many(
        &self,
        keys: &[Key],
        value_count: usize,
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let read = KeysToRead { keys, value_count, now };
        match self.read_many_inline(read, ReadTier::Cache) {
            Err(EngineError::WouldBlock) => {}
            cached => {
                self.counters.record(keys.len(), 0);
                return Ok(cached?);
            }
        }

        let (value_keys, header_keys) = keys.split_at(value_count.min(keys.len()));
        let uncached_values = self.engine.uncached_keys(value_keys);
        let uncached_headers = self.engine.uncached_keys(header_keys);
        let misses = uncached_values.len() + uncached_headers.len();
        self.counters.record(keys.len(), misses);

        if misses > 0 {
            match self.read_many_from_engine_memory(read) {
                Err(EngineError::WouldBlock) => {}
                from_memory => return Ok(from_memory?),
            }

            self.warm_cache(&self.scans, uncached_values, Projection::Full).await?;
            self.warm_cache(&self.scans, uncached_headers, Projection::Header).await?;
            match self.read_many_inline(read, ReadTier::Cache) {
                Err(EngineError::WouldBlock) => {}
                cached => return Ok(cached?),
            }
        }

        // The read is long, or it has a large value or a key that keeps changing.
        let keys = keys.to_vec();
        self.read_from_disk(&self.scans, reserved_bytes, move |engine| {
            engine.get_values_and_headers(&keys, value_count, now)
        })
        .await
    }

    /// Reads keys without their values over 4 KiB, and bypasses the caches and their counters.
    pub async fn peek_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let keys = keys.to_vec();
        self.read_from_disk(&self.pages, reserved_bytes, move |engine| engine.peek_many(&keys, now))
            .await
    }

    /// Reads keys on the async worker. Returns `WouldBlock` if there are too many for that.
    fn read_many_inline(
        &self,
        KeysToRead { keys, value_count, now }: KeysToRead<'_>,
        tier: ReadTier,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        if keys.len() > INLINE_READ_ENTRIES_MAX {
            return Err(EngineError::WouldBlock);
        }

        match self.engine.get_many_from_memory(keys, now, tier) {
            // This includes all values that are in memory, so it can fail for ones that are not
            // needed.
            Err(_) if value_count < keys.len() => Err(EngineError::WouldBlock),
            result => result,
        }
    }

    /// Tries the storage engine's memory, unless `many_hits` shows that this has rarely succeeded.
    fn read_many_from_engine_memory(
        &self,
        read: KeysToRead<'_>,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        // A read that is too long for the async worker must not lower the hit rate.
        if read.keys.len() > INLINE_READ_ENTRIES_MAX {
            return Err(EngineError::WouldBlock);
        }
        self.many_hits.attempt(|| self.read_many_inline(read, ReadTier::Memory))
    }

    /// Loads keys from disk into the entry cache, using several threads of `pool`.
    pub(super) async fn warm_cache(
        &self,
        pool: &ReaderThreads,
        mut keys: Vec<Key>,
        projection: Projection,
    ) -> Result<(), StoreError> {
        if keys.is_empty() {
            return Ok(());
        }

        // Neighboring keys share blocks, so they should be in the same lookup.
        keys.sort_unstable();

        let engine = Arc::clone(&self.engine);
        pool.run_divided(keys, move |keys| {
            // Ignore an error here, because it could belong to any of the keys. It is reported when
            // the affected key is read.
            let _ = engine.warm_cache(keys, projection);
            Ok(())
        })
        .await?;
        Ok(())
    }
}
