//! Reads the headers and values that a batch needs before it is queued, so that the committer does
//! not have to wait for the disk.
//!
//! The number of items decides where the work runs:
//!
//! - Up to `INLINE_LOOKUP_KEYS_MAX`, the async worker tries the entry cache and then the storage
//!   engine's memory. If that fails with `WouldBlock`, one reader thread repeats the prefetch.
//! - A larger batch first takes the cached headers and the values for its patches. The remaining
//!   headers are then looked up by several reader threads.

use std::sync::Arc;

use kvstore_storage::{EngineError, StoreError, WriteSize};
use kvstore_types::WriteBatch;

use super::{COPIES_PER_VALUE_READ, EngineReader};
use crate::{
    engine::{Engine, PartialPrefetch, PrefetchedHeaders},
    limits::{INLINE_LOOKUP_KEYS_MAX, INLINE_READ_ENTRIES_MAX},
    read_tier::ReadTier,
    store::reader_threads::ReaderThreads,
};

impl<E: Engine> EngineReader<E> {
    pub(crate) async fn prefetch(
        &self,
        batch: &Arc<WriteBatch>,
    ) -> Result<PrefetchedHeaders, StoreError> {
        if batch.items().len() > INLINE_LOOKUP_KEYS_MAX {
            return Box::pin(self.prefetch_on_several_threads(batch)).await;
        }

        let from_memory = match self.engine.prefetch(batch, ReadTier::Cache) {
            Err(EngineError::WouldBlock) => {
                self.prefetch_hits.attempt(|| self.engine.prefetch(batch, ReadTier::Memory))
            }
            cached => cached,
        };
        if !matches!(from_memory, Err(EngineError::WouldBlock)) {
            return from_memory.map_err(StoreError::from);
        }

        let pool = self.pool_for(batch);
        let batch = Arc::clone(batch);
        self.read_from_disk(pool, prefetched_bytes, move |engine| {
            engine.prefetch(&batch, ReadTier::Disk)
        })
        .await
    }

    /// Takes the cached headers of a large batch, and divides the other lookups among idle threads.
    async fn prefetch_on_several_threads(
        &self,
        batch: &Arc<WriteBatch>,
    ) -> Result<PrefetchedHeaders, StoreError> {
        let mut partial = self.start_prefetch(batch).await?;
        let keys = partial.take_missing_keys();
        if keys.is_empty() {
            return Ok(partial.complete([]));
        }

        let engine = Arc::clone(&self.engine);
        let pool = self.pool_for(batch);
        let parts =
            pool.run_divided(keys, move |keys| engine.stored_headers(keys, ReadTier::Disk)).await?;
        Ok(partial.complete(parts.into_iter().flatten()))
    }

    /// Takes the cached headers and the values for the patches of a large batch. This still runs on
    /// the async worker if the batch has at most `INLINE_READ_ENTRIES_MAX` items and needs no disk.
    async fn start_prefetch(&self, batch: &Arc<WriteBatch>) -> Result<PartialPrefetch, StoreError> {
        if batch.items().len() <= INLINE_READ_ENTRIES_MAX {
            match self.engine.start_prefetch(batch, ReadTier::Cache) {
                Err(EngineError::WouldBlock) => {}
                from_memory => return from_memory.map_err(StoreError::from),
            }
        }

        let pool = self.pool_for(batch);
        let batch = Arc::clone(batch);
        self.read_from_disk(
            pool,
            |partial: &PartialPrefetch| prefetched_bytes(&partial.known),
            move |engine| engine.start_prefetch(&batch, ReadTier::Disk),
        )
        .await
    }

    fn pool_for(&self, batch: &WriteBatch) -> &ReaderThreads {
        match WriteSize::of(batch, batch.weight()) {
            WriteSize::Small => &self.reads,
            _ => &self.prefetches,
        }
    }
}

/// Estimates the memory used to read the values for patches.
fn prefetched_bytes(read: &PrefetchedHeaders) -> u64 {
    read.values.values().map(|value| value.len() as u64 * COPIES_PER_VALUE_READ).sum()
}
