//! Reads from an engine on behalf of async tasks. A read first tries the entry cache and the
//! engine's in-memory data on the async worker, and then falls back to a disk read on a thread
//! pool.
//!
//! These three attempts use the tiers `Cache`, `Memory` and `Disk`. The error `WouldBlock` means
//! that the read needs the next tier. Each `*_hits` field tracks how often the `Memory` tier
//! succeeds for one kind of read, and its `attempt` skips that tier for most reads while the rate
//! is low.
//!
//! This module must not depend on the write path or the clock. Each read receives the store clock
//! time at which to evaluate expiry.

mod changes;
mod pipeline;
mod several_keys;
mod snapshot;

use std::{
    future::ready,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::Either;
use kvstore_storage::{
    Checkpoint, CompactionReporter, EngineError, ReservedRead, StartedRead, StoreError, WriteSize,
};
use kvstore_types::{Entry, Key, Page, Projection, RangeQuery, Timestamp, WriteBatch};

use crate::{
    engine::{Engine, PartialPrefetch, PrefetchedHeaders, checkpoint},
    limits::{
        CHANGES_THREADS, INLINE_LOOKUP_KEYS_MAX, INLINE_READ_ENTRIES_MAX, READ_THREADS,
        SCAN_CACHED_RECORDS_MAX, SCAN_THREADS,
    },
    read_tier::ReadTier,
    store::{
        cache_counters::CacheCounters, memory_hit_rate::MemoryHitRate,
        reader_threads::ReaderThreads,
    },
};

/// While a large value is read, it exists three times: as a disk block, decompressed, and as a
/// copy.
const COPIES_PER_VALUE_READ: u64 = 3;

pub struct EngineReader<E: Engine> {
    engine: Arc<E>,
    /// Single-key reads and scans use separate pools, because each scan holds more memory.
    reads: ReaderThreads,
    scans: Arc<ReaderThreads>,
    /// The pools for bulk writes and for long pages, so that small requests never queue behind them.
    prefetches: ReaderThreads,
    pages: ReaderThreads,
    /// The pool for watchers that have fallen behind.
    changes: ReaderThreads,
    /// The pool for reading the access document, which holds the API tokens. If that read had to
    /// wait behind client reads, valid tokens would be rejected.
    tokens: ReaderThreads,
    read_hits: MemoryHitRate,
    many_hits: MemoryHitRate,
    scan_hits: MemoryHitRate,
    /// Writes have their own rate, because RocksDB's filters recognize a new key without the disk.
    prefetch_hits: MemoryHitRate,
    counters: CacheCounters,
}

impl<E: Engine> EngineReader<E> {
    pub fn start(engine: Arc<E>) -> std::io::Result<Self> {
        let reads = ReaderThreads::start("reader", READ_THREADS)?;
        let scans = Arc::new(ReaderThreads::start("scanner", SCAN_THREADS)?);
        let prefetches = ReaderThreads::start("prefetcher", READ_THREADS)?;
        let pages = ReaderThreads::start("pager", SCAN_THREADS)?;
        let changes = ReaderThreads::start("changes", CHANGES_THREADS)?;
        let tokens = ReaderThreads::start("tokens", 1)?;

        Ok(Self {
            engine,
            reads,
            scans,
            prefetches,
            pages,
            changes,
            tokens,
            read_hits: MemoryHitRate::default(),
            many_hits: MemoryHitRate::default(),
            scan_hits: MemoryHitRate::default(),
            prefetch_hits: MemoryHitRate::default(),
            counters: CacheCounters::new(),
        })
    }

    /// Reads one key. If the key is in memory, the returned future is ready and needs no
    /// allocation.
    #[inline(always)]
    pub fn read<'a>(
        &'a self,
        key: &'a Key,
        projection: Projection,
        now: Timestamp,
    ) -> StartedRead<'a> {
        let mut from_memory = self.engine.get(key, projection, now, ReadTier::Cache);
        let is_cache_miss = matches!(from_memory, Err(EngineError::WouldBlock));
        if is_cache_miss {
            from_memory =
                self.read_hits.attempt(|| self.engine.get(key, projection, now, ReadTier::Memory));
        }

        if matches!(from_memory, Err(EngineError::WouldBlock)) {
            // The miss counts only if the caller waits for the result.
            return Either::Right(Box::pin(async move {
                self.counters.record_miss(key);
                self.read_key_from_disk(key, projection, now).await
            }));
        }

        if is_cache_miss {
            self.counters.record_miss(key);
        } else {
            self.counters.record_hit(key);
        }
        Either::Left(ready(from_memory.map_err(StoreError::from)))
    }

    async fn read_key_from_disk(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
    ) -> Result<Option<Entry>, StoreError> {
        let readers = if key.is_of_access_document() { &self.tokens } else { &self.reads };
        let key = key.clone();
        self.read_from_disk(readers, value_bytes, move |engine| {
            engine.get(&key, projection, now, ReadTier::Disk)
        })
        .await
    }

    /// Reads the headers and values that a batch needs before it is queued, so that the committer
    /// does not have to wait for the disk.
    ///
    /// The number of items decides where the work runs:
    ///
    /// - Up to `INLINE_LOOKUP_KEYS_MAX`, the async worker tries the entry cache and then the storage
    ///   engine's memory. If that fails with `WouldBlock`, one reader thread repeats the prefetch.
    /// - A larger batch first takes the cached headers and the values for its patches. The remaining
    ///   headers are then looked up by several reader threads.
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

    pub async fn read_range(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
    ) -> Result<ReservedRead<Page>, StoreError> {
        if scan.limit <= INLINE_READ_ENTRIES_MAX {
            match self.scan_hits.attempt(|| self.engine.read_range(scan, now, ReadTier::Memory)) {
                Err(EngineError::WouldBlock) => {}
                from_memory => return Ok(from_memory?),
            }
        }

        let is_short = scan.limit <= SCAN_CACHED_RECORDS_MAX && scan.filter.is_none();
        let readers = if is_short { &*self.scans } else { &self.pages };
        let scan = scan.clone();
        self.read_from_disk(readers, reserved_bytes, move |engine| {
            engine.read_range(&scan, now, ReadTier::Disk)
        })
        .await
    }

    /// Runs `read` on one of the `readers`. `size` estimates the memory that the result uses.
    async fn read_from_disk<T: Send + 'static>(
        &self,
        readers: &ReaderThreads,
        size: fn(&T) -> u64,
        read: impl FnOnce(&E) -> Result<T, EngineError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let engine = Arc::clone(&self.engine);
        readers.run(size, move || read(&engine)).await
    }

    pub async fn compact(&self, reporter: CompactionReporter) {
        let engine = Arc::clone(&self.engine);
        // A panic drops the reporter, which reports an interruption.
        let _ = tokio::task::spawn_blocking(move || engine.compact(reporter)).await;
    }

    pub async fn checkpoint(&self) -> Result<Checkpoint, StoreError> {
        let engine = Arc::clone(&self.engine);
        tokio::task::spawn_blocking(move || checkpoint::create(&*engine))
            .await
            .map_err(|error| StoreError::Checkpoint(error.to_string()))?
    }

    /// Performs a small read and returns how long it took.
    pub async fn probe(&self) -> Result<Duration, StoreError> {
        let start = Instant::now();
        // Bypass the reader queue, because an overloaded node is still healthy.
        let engine = Arc::clone(&self.engine);
        tokio::task::spawn_blocking(move || engine.meta("probe"))
            .await
            .map_err(|error| StoreError::Read(error.to_string()))??;
        Ok(start.elapsed())
    }
}

/// Estimates the memory used to read an entry.
fn value_bytes(entry: &Option<Entry>) -> u64 {
    let value = entry.as_ref().and_then(|entry| entry.value.as_ref());
    value.map_or(0, |value| value.len() as u64 * COPIES_PER_VALUE_READ)
}

fn reserved_bytes<T>(read: &ReservedRead<T>) -> u64 {
    read.reservation.bytes()
}

/// Estimates the memory used to read the values for patches.
fn prefetched_bytes(read: &PrefetchedHeaders) -> u64 {
    read.values.values().map(|value| value.len() as u64 * COPIES_PER_VALUE_READ).sum()
}
