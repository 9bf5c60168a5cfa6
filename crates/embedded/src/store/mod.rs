//! The standalone [`Store`], which combines the read path (`reads/mod.rs`) and the write path
//! (`writer.rs`) over any [`Engine`].

mod cache_counters;
mod memory_hit_rate;
mod reader_threads;
pub(crate) mod reads;
pub(crate) mod slow_test_engine;
mod watchdog;
mod write_state;
pub(crate) mod writer;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use kvstore_storage::{
    ArchiveRole, ArchiveSource, BusyKeys, CacheRoom, ChangeFeed, Checkpoint, Clock, ClusterNode,
    CompactionReporter, KeyTurn, LastWrites, Maintenance, NO_CHANGE_FEED, NO_LAST_WRITES,
    NodePresence, RejectionReason, ReservedRead, Shards, SkippedTime, SnapshotKind, SpaceClass,
    StartedRead, Store, StoreCapabilities, StoreError, StoreSnapshot, StoreState, StoreStatus,
};
use kvstore_types::{
    Consistency, Entry, FeedCursor, FeedPage, FeedQuery, Key, Outcome, Page, Projection,
    RangeQuery, RestoreBatch, RestoreOutcome, Revision, Timestamp, WriteBatch,
};
use tokio::time::timeout;

use self::{
    reads::EngineReader,
    write_state::{WriteState, write_state},
    writer::EngineWriter,
};
use crate::{engine::Engine, expiry::store_clock::StoreClock, limits::CLOSE_MS_MAX};

pub(crate) struct EmbeddedStore<E: Engine> {
    engine: Arc<E>,
    reads: EngineReader<E>,
    writer: EngineWriter<E>,
}

impl<E: Engine> EmbeddedStore<E> {
    /// Starts the committer and, if `reclaim_interval` is set, the expiry sweeper.
    pub(crate) fn start(
        engine: E,
        clock: Arc<dyn Clock>,
        reclaim_interval: Option<Duration>,
    ) -> std::io::Result<Arc<Self>> {
        let engine = Arc::new(engine);
        let (time, discipline) =
            StoreClock::start(&*engine, clock).map_err(std::io::Error::other)?;

        let writer = EngineWriter::start(&engine, time, Some(discipline), reclaim_interval)?;
        let reads = EngineReader::start(Arc::clone(&engine))?;
        Ok(Arc::new(Self { engine, reads, writer }))
    }

    pub(crate) fn engine(&self) -> Arc<E> {
        Arc::clone(&self.engine)
    }

    /// Saves the clock and flushes the engine, so that the next startup has no log to replay.
    async fn flush_before_exit(&self) -> Result<(), StoreError> {
        let engine = Arc::clone(&self.engine);
        let time = Arc::clone(&self.writer.time);
        let has_failed = self.writer.committer.failure().is_some();
        let flush = tokio::task::spawn_blocking(move || {
            if !has_failed {
                let saved = time.save_before_shutdown(&*engine);
                if let Err(error) = saved {
                    tracing::debug!(%error, "could not persist the clock state");
                }
            }
            engine.flush()
        });

        match timeout(Duration::from_millis(CLOSE_MS_MAX), flush).await {
            Ok(Ok(flushed)) => {
                flushed.map_err(|error| RejectionReason::StoreFailed.caused_by(error))
            }
            Ok(Err(panicked)) => Err(RejectionReason::StoreFailed.caused_by(panicked)),
            Err(_) => {
                Err(RejectionReason::StoreFailed
                    .caused_by("the final flush did not finish in time"))
            }
        }
    }
}

#[async_trait]
impl<E: Engine> Store for EmbeddedStore<E> {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        _: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        self.reads.read(key, projection, self.writer.time.now()).await
    }

    fn start_read<'a>(
        &'a self,
        key: &'a Key,
        projection: Projection,
        _: Consistency,
    ) -> StartedRead<'a> {
        self.reads.read(key, projection, self.writer.time.now())
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        value_count: usize,
        _: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.reads.read_many(keys, value_count, self.writer.time.now()).await
    }

    async fn read_each(
        &self,
        keys: &[&str],
        _: Consistency,
        visit: &mut kvstore_storage::ValueVisitor<'_>,
    ) -> Result<(), StoreError> {
        self.reads.read_each(keys, || self.writer.time.now(), visit).await
    }

    fn time(&self) -> Option<Timestamp> {
        Some(self.writer.time.now())
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        _: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.reads.read_range(scan, self.writer.time.now()).await
    }

    async fn snapshot(
        &self,
        _: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        self.reads.snapshot(self.writer.time.now()).await
    }

    async fn write_as(
        &self,
        batch: Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<Outcome, StoreError> {
        self.writer.write(batch, class, &self.reads).await
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.writer.restore(batch).await
    }

    async fn read_retained(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.reads.peek_many(keys, retention_time(self)).await
    }

    async fn read_retained_range(
        &self,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.reads.read_range(scan, retention_time(self)).await
    }

    fn skipped_time(&self) -> Option<SkippedTime> {
        self.writer.time.skipped_time()
    }

    fn applied_revision(&self) -> Revision {
        self.engine.position().revision
    }

    fn capabilities(&self) -> StoreCapabilities {
        StoreCapabilities::ALL
    }

    fn status(&self) -> StoreStatus {
        let WriteState { state, problem } = write_state(&*self.engine, &self.writer.committer);
        let disk = self.engine.disk_usage();

        // `damage` is for corruption that does not stop writes. A corrupt store reports `problem`.
        let mut damage = self.engine.damage();
        if state == StoreState::Corrupt {
            damage = None;
        }

        StoreStatus {
            backend: self.engine.name(),
            state,
            problem,
            applied: self.applied_revision(),
            disk_free_bytes: disk.map(|disk| disk.free_bytes),
            disk_used_bytes: disk.map(|disk| disk.used_bytes),
            clock_ahead_micros: self.writer.time.ahead_micros(),
            damage,
            cache: None,
            cluster: None,
        }
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        if let Some(reason) = self.writer.committer.failure() {
            return Err(RejectionReason::StoreFailed.caused_by(reason));
        }
        self.reads.probe().await
    }

    async fn reject_waiting_writes(&self) {
        self.writer.committer.reject_waiting();
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        // A write that is waiting for disk space would keep the committer from stopping.
        self.engine.stop_waiting();
        self.writer.stop().await?;
        if let Some(changes) = self.engine.change_feed() {
            changes.close();
        }

        self.flush_before_exit().await
    }

    async fn failed(&self) -> String {
        self.writer.committer.failed().await
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        Some(self)
    }

    async fn take_turn(&self, _: BusyKeys<'_>) -> Option<Box<dyn KeyTurn>> {
        None
    }

    async fn read_last_writes(&self, _: &[Key]) -> Result<LastWrites, StoreError> {
        Err(NO_LAST_WRITES)
    }

    async fn latest_revision(&self) -> Result<Revision, StoreError> {
        Ok(self.applied_revision())
    }

    fn change_feed(&self) -> Option<&dyn ChangeFeed> {
        Some(self)
    }

    fn shards(&self) -> Option<&dyn Shards> {
        None
    }

    fn cluster(&self) -> Option<&dyn ClusterNode> {
        None
    }

    fn node_presence(&self) -> Option<&dyn NodePresence> {
        None
    }
}

#[async_trait]
impl<E: Engine> ChangeFeed for EmbeddedStore<E> {
    fn check(&self) -> Result<(), StoreError> {
        self.engine.change_feed().map(drop).ok_or(NO_CHANGE_FEED)
    }

    async fn end(&self) -> Result<FeedCursor, StoreError> {
        self.engine.change_feed().map(|changes| changes.end()).ok_or(NO_CHANGE_FEED)
    }

    async fn changes(
        &self,
        query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        self.reads.changes(query, wait).await
    }
}

#[async_trait]
impl<E: Engine> Maintenance for EmbeddedStore<E> {
    async fn checkpoint(&self) -> Result<Checkpoint, StoreError> {
        self.reads.checkpoint().await
    }

    async fn compact(&self, reporter: CompactionReporter) {
        self.reads.compact(reporter).await;
    }

    fn cache_room(&self) -> Option<CacheRoom> {
        self.engine.cache_room()
    }

    fn archive_source(&self) -> Option<Arc<dyn ArchiveSource>> {
        Arc::clone(&self.engine).archive_source(Box::new(|| ArchiveRole::Leader))
    }

    fn identity(&self) -> Option<String> {
        self.engine.identity()
    }

    fn can_be_reopened(&self) -> bool {
        self.engine.is_stuck()
    }
}

impl<E: Engine> Drop for EmbeddedStore<E> {
    fn drop(&mut self) {
        self.engine.stop_waiting();
    }
}

#[cfg(test)]
mod tests;

/// Returns the time at which a read sees every entry that could become visible again. While the
/// clock could still move back, that is time zero, at which no entry has expired.
fn retention_time(store: &dyn Store) -> Timestamp {
    let confirmed = store.confirmed_time();
    match confirmed.skipped() {
        Some(_) => Timestamp::ZERO,
        None => confirmed.all_passed_until(),
    }
}
