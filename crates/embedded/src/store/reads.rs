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

mod prefetch;
mod several_keys;

use std::{
    future::ready,
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use futures_util::future::Either;
use kvstore_storage::{
    Checkpoint, CompactionReporter, EngineError, NO_CHANGE_FEED, ReservedRead, StartedRead,
    StoreError, StoreSnapshot,
};
use kvstore_types::{
    Entry, FeedCursor, FeedPage, FeedQuery, Key, Page, Projection, RangeQuery, Timestamp,
};

use crate::{
    engine::{Engine, EngineSnapshot, ReadTier, checkpoint},
    limits::{
        CHANGES_SEARCH_MS_MAX, CHANGES_THREADS, INLINE_READ_ENTRIES_MAX, READ_THREADS,
        SCAN_CACHED_RECORDS_MAX, SCAN_THREADS,
    },
    log::change_feed::{MatchingRecords, WatcherWakeup},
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

    /// Reads one key. If the key is in memory, the returned future is ready and needs no
    /// allocation.
    #[inline(always)]
    pub fn read<'a>(
        &'a self,
        key: &'a Key,
        projection: Projection,
        now: Timestamp,
    ) -> StartedRead<'a> {
        let read = |tier| self.engine.get(key, projection, now, tier);
        // The counters take the number of keys, which is 1 here, and the number of misses. A miss
        // is a key that the entry cache lacks, even if the `Memory` tier then finds the key.
        let (from_memory, misses) = match read(ReadTier::Cache) {
            Err(EngineError::WouldBlock) => (self.read_hits.attempt(|| read(ReadTier::Memory)), 1),
            cached => (cached, 0),
        };

        if matches!(from_memory, Err(EngineError::WouldBlock)) {
            // The miss counts only if the caller waits for the result.
            return Either::Right(Box::pin(async move {
                self.counters.record(1, 1);
                self.read_key_from_disk(key, projection, now).await
            }));
        }

        self.counters.record(1, misses);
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

    pub async fn read_range(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
    ) -> Result<ReservedRead<Page>, StoreError> {
        let from_memory = if scan.limit <= INLINE_READ_ENTRIES_MAX {
            self.scan_hits.attempt(|| self.engine.read_range(scan, now, ReadTier::Memory))
        } else {
            Err(EngineError::WouldBlock)
        };

        match from_memory {
            Err(EngineError::WouldBlock) => {
                let is_short = scan.limit <= SCAN_CACHED_RECORDS_MAX && scan.filter.is_none();
                let readers = if is_short { &*self.scans } else { &self.pages };
                let scan = scan.clone();
                self.read_from_disk(readers, reserved_bytes, move |engine| {
                    engine.read_range(&scan, now, ReadTier::Disk)
                })
                .await
            }
            from_memory => from_memory.map_err(StoreError::from),
        }
    }

    pub async fn snapshot(
        &self,
        now: Timestamp,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        let threads = Arc::clone(&self.scans);
        let snapshot =
            self.read_from_disk(&threads, |_| 0, move |engine| engine.snapshot(now)).await?;
        Ok(snapshot.map(|snapshot| Arc::new(SnapshotReader { snapshot, threads }) as _))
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

    /// Returns the next page of changes that match `query`. If there are none, waits up to `wait`.
    pub async fn changes(
        &self,
        mut query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        let changes = self.engine.change_feed().ok_or(NO_CHANGE_FEED)?;
        let deadline = tokio::time::Instant::now() + wait;
        let search = SearchLimits {
            end: changes.end().record,
            until: Instant::now() + Duration::from_millis(CHANGES_SEARCH_MS_MAX),
        };

        // After a wakeup, `matches` holds the positions of the matching records, so that the next
        // read can skip all other records.
        let mut matches = MatchingRecords::default();
        loop {
            let mut page = match changes.read(&query, &matches, ReadTier::Memory) {
                Err(EngineError::WouldBlock) => {
                    let changes = Arc::clone(&changes);
                    let query = query.clone();
                    let matches = matches.clone();
                    self.read_from_disk(&self.changes, reserved_bytes, move |_| {
                        changes.read(&query, &matches, ReadTier::Disk)
                    })
                    .await?
                }
                from_memory => from_memory?,
            };
            if !page.value.events.is_empty() || search.is_over(&page.value.next, deadline.into()) {
                return Ok(page);
            }

            // Nothing has matched. `register_watcher` returns `None` if more records follow, and
            // reading then continues. Otherwise, wait for a match.
            query.after = page.value.next;
            let Some(mut waiting) = changes.register_watcher(&query) else { continue };
            match waiting.wait_until(deadline).await {
                // Nothing has matched up to `after`, and the read must not start before `read_at`.
                Ok(WatcherWakeup { after, read_at }) => {
                    query.after = after;
                    if read_at > Instant::now() {
                        tokio::time::sleep_until(read_at.into()).await;
                    }
                    matches = waiting.matches();
                }
                // The wait has timed out or the feed has closed, so return the empty page.
                Err(searched_until) => {
                    page.value.next = searched_until;
                    return Ok(page);
                }
            }
        }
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

struct SnapshotReader {
    snapshot: Arc<dyn EngineSnapshot>,
    threads: Arc<ReaderThreads>,
}

#[async_trait]
impl StoreSnapshot for SnapshotReader {
    async fn read_many(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let snapshot = Arc::clone(&self.snapshot);
        let keys = keys.to_vec();
        self.threads.run(reserved_bytes, move || snapshot.get_many(&keys)).await
    }

    async fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, StoreError> {
        let snapshot = Arc::clone(&self.snapshot);
        let scan = scan.clone();
        self.threads.run(reserved_bytes, move || snapshot.read_range(&scan)).await
    }
}

/// The limits on a watcher's scan through changes that do not match its prefix.
struct SearchLimits {
    /// The last record when the scan started.
    end: u64,
    /// At this time, a lagging watcher gets an empty page that advances its cursor.
    until: Instant,
}

impl SearchLimits {
    /// Returns whether to respond with an empty page at `next`. A watcher that still has records to
    /// scan gets that page at `self.until`. A watcher that has caught up waits for new changes
    /// until its own `deadline`.
    fn is_over(&self, next: &FeedCursor, deadline: Instant) -> bool {
        let has_caught_up = next.record >= self.end;
        let ends_at = if has_caught_up { deadline } else { self.until };
        Instant::now() >= ends_at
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Without a limit, a lagging watcher could time out and restart from the same cursor forever.
    #[test]
    fn scan_of_non_matching_changes_is_time_limited() {
        let (now, later) = (Instant::now(), Instant::now() + Duration::from_secs(3_600));
        let at = |record| FeedCursor { record, ..FeedCursor::default() };
        let search = |until| SearchLimits { end: 9, until };
        assert!(
            search(now).is_over(&at(8), later),
            "the scan ran out of time before the watcher's deadline"
        );
        assert!(
            !search(later).is_over(&at(8), now),
            "there may be a match before the end of the log"
        );
        assert!(search(later).is_over(&at(9), now), "nothing matched and the deadline has passed");
        assert!(!search(now).is_over(&at(9), later), "the watcher should wait for new changes");
    }
}
