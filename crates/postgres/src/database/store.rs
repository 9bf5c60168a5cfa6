//! Defines `PostgresStore`, the implementation of `Store` for PostgreSQL.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use kvstore_storage::{
    BackingStore, CacheWriteGuard, Fence, FenceOperation, NodeId, OpenError, RejectionReason,
    ReservedRead, Store, StoreCapabilities, StoreError, StoreSnapshot, StoreState, StoreStatus,
    long_work,
};
use kvstore_types::{
    Consistency, Entry, FeedCursor, FeedPage, FeedQuery, Key, Outcome, Page, Projection,
    RangeQuery, RestoreBatch, RestoreOutcome, Revision, Timestamp, WriteBatch,
};
use tokio::sync::Semaphore;

use super::{
    background::BackgroundTask,
    config::PostgresConfig,
    diagnostics::{
        citus_workers::WorkerMonitor,
        startup::{FirstContact, connect_and_check},
        statistics::StatisticsSampler,
    },
    expiry::sweeper::Sweeper,
    feed::{ChangeFeed, FeedTrimmer},
    field_ttls::FieldTtlMonitor,
    limits::{STATISTICS_INTERVAL_SWEEPS, WORKER_CHECK_INTERVAL_SWEEPS},
    pool::{ConnectionPool, availability::NO_STANDBY},
    reads::{several_keys::ReadSource, single_key, snapshot::PostgresSnapshot},
    shared::PostgresState,
    statements::row_security::HIDDEN_ROWS,
    store_clock::{PostgresStoreClock, TimeSource},
    writes::queue::WriteQueue,
};
use crate::boot_instant::BootInstant;

/// The problem that is reported while the database is read-only.
const READ_ONLY: &str = "the database is read-only (default_transaction_read_only), which hosting \
    providers often enforce when the disk is nearly full; free up disk space there, or turn the \
    setting off";

pub(crate) struct PostgresStore {
    shared: Arc<PostgresState>,
    queue: WriteQueue,
    feed: ChangeFeed,
    /// Snapshots may hold half of the connections.
    snapshots: Arc<Semaphore>,
    maintenance: Vec<BackgroundTask>,
}

impl PostgresStore {
    /// Connects and migrates the schema if necessary. If the database is unavailable, the store
    /// still starts and reports itself as unreachable, because the database may come back.
    pub(crate) async fn open(
        config: PostgresConfig,
        source: TimeSource,
    ) -> Result<Arc<dyn BackingStore>, OpenError> {
        let time = Arc::new(PostgresStoreClock::new(source));
        let pool =
            ConnectionPool::new(config.clone(), Arc::clone(&time)).map_err(OpenError::Database)?;
        let first_contact = connect_and_check(&pool, &config).await?;

        let shared = Arc::new(PostgresState::new(pool, time, &config));
        if first_contact == FirstContact::Connected {
            check_sequence_and_clock(&shared).await;
        }

        let queue = WriteQueue::start(Arc::clone(&shared), config.write_max);
        let feed = ChangeFeed::start(&shared);
        let maintenance = start_maintenance(&shared, &feed, &config);

        let snapshots_max = (shared.pool.capacity() / 2).max(1);
        let snapshots = Arc::new(Semaphore::new(snapshots_max));
        Ok(Arc::new(Self { shared, queue, feed, snapshots, maintenance }))
    }

    async fn restore_in_task(
        &self,
        batch: Arc<RestoreBatch>,
        guard: Option<Box<dyn CacheWriteGuard>>,
    ) -> Result<RestoreOutcome, StoreError> {
        if self.queue.is_stopping() {
            return Err(RejectionReason::ShuttingDown.into());
        }

        let shared = Arc::clone(&self.shared);
        let until = BootInstant::now().after(self.queue.write_max());

        // Use a separate task, so that a canceled caller cannot interrupt a commit.
        let restoring = tokio::spawn(async move {
            let is_long = batch.weight() >= long_work::BYTES_MIN;
            let restore = Box::pin(shared.restore(&batch, until, guard.as_deref()));
            let restored = long_work::run(|| is_long, restore).await;
            if let Some(guard) = guard {
                guard.conclude(&restored);
            }
            restored
        });

        restoring.await.map_err(|error| RejectionReason::StoreFailed.outcome_unknown(error))?
    }
}

async fn check_sequence_and_clock(shared: &PostgresState) {
    // Check the sequence before any write has used it, so that the revisions of a new database
    // start at 1. Once it has been used, this check cannot rule out a rollback and skips ahead
    // (`revisions.rs`). If the check fails here, the first write repeats it.
    if shared.advance_revisions(Revision(0)).await.is_err() {
        tracing::debug!("the database does not accept writes yet");
    }

    if let Err(error) = shared.read_clock().await {
        tracing::debug!(%error, "failed to read the database's clock");
    }
}

/// Starts the periodic jobs, unless the configuration disables them.
fn start_maintenance(
    shared: &Arc<PostgresState>,
    feed: &ChangeFeed,
    config: &PostgresConfig,
) -> Vec<BackgroundTask> {
    let Some(every) = config.reclaim_every else { return Vec::new() };

    let sweeper = Sweeper::new(shared, config.idempotency_bytes);
    let trimmer = FeedTrimmer::new(shared, feed, config.changes_kept);
    let sampler = StatisticsSampler(Arc::clone(shared));
    let monitor = WorkerMonitor(Arc::clone(shared));

    vec![
        BackgroundTask::repeat(shared, every, sweeper),
        BackgroundTask::repeat(shared, every, trimmer),
        BackgroundTask::repeat(shared, every, FieldTtlMonitor(Arc::clone(shared))),
        BackgroundTask::repeat(shared, every * STATISTICS_INTERVAL_SWEEPS, sampler),
        BackgroundTask::repeat(shared, every * WORKER_CHECK_INTERVAL_SWEEPS, monitor),
    ]
}

#[async_trait]
impl BackingStore for PostgresStore {
    async fn fence(&self, node: NodeId, operation: &FenceOperation) -> Result<Fence, StoreError> {
        self.shared.retry_lock_timeouts(|| self.shared.fence(node, operation)).await
    }

    async fn write_guarded(
        &self,
        batch: Arc<WriteBatch>,
        guard: Box<dyn CacheWriteGuard>,
    ) -> Result<Outcome, StoreError> {
        self.queue.submit(batch, Some(guard)).await
    }

    async fn restore_guarded(
        &self,
        batch: Arc<RestoreBatch>,
        guard: Box<dyn CacheWriteGuard>,
    ) -> Result<RestoreOutcome, StoreError> {
        self.restore_in_task(batch, Some(guard)).await
    }
}

#[async_trait]
impl Store for PostgresStore {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        _: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        single_key::read(&self.shared, key, projection).await
    }

    async fn read_many(
        &self,
        keys: &[Key],
        _: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.shared.read_many(keys, keys.len(), ReadSource::Pool).await
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        value_count: usize,
        _: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.shared.read_many(keys, value_count, ReadSource::Pool).await
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        _: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.shared.read_range(scan).await
    }

    async fn snapshot(&self) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        PostgresSnapshot::begin(&self.shared, &self.snapshots).await
    }

    async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        self.queue.submit(batch, None).await
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.restore_in_task(batch, None).await
    }

    fn time(&self) -> Option<Timestamp> {
        self.shared.time.estimate()
    }

    fn check_change_feed(&self) -> Result<(), StoreError> {
        self.feed.check()
    }

    fn check_field_ttls(&self) -> Result<(), StoreError> {
        self.shared.check_field_ttls()
    }

    async fn changes_end(&self) -> Result<FeedCursor, StoreError> {
        self.feed.end().await
    }

    async fn read_changes(
        &self,
        query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        self.feed.read(query, wait).await
    }

    fn applied_revision(&self) -> Revision {
        self.shared.applied()
    }

    async fn latest_revision(&self) -> Result<Revision, StoreError> {
        self.shared.sample_last_revision().await.map(Revision)
    }

    fn capabilities(&self) -> StoreCapabilities {
        StoreCapabilities {
            store_wide_order: false,
            common_snapshot: !self.shared.pool.is_distributed(),
        }
    }

    fn status(&self) -> StoreStatus {
        let state = if self.queue.is_stopping() {
            StoreState::Stopping
        } else {
            self.shared.pool.availability().state()
        };

        let problem = if self.shared.pool.availability().hides_rows() {
            Some(HIDDEN_ROWS.to_owned())
        } else {
            match state {
                StoreState::ReadOnly => Some(READ_ONLY.to_owned()),
                StoreState::Stalled => Some(NO_STANDBY.to_owned()),
                _ => None,
            }
        };

        // Report the writes of other nodes too. This is the last revision that any node had
        // allocated when this node last checked.
        let last_allocated = Revision(self.shared.last_allocated.load(Ordering::Acquire));
        StoreStatus {
            backend: "postgres",
            state,
            applied: self.applied_revision().max(last_allocated),
            disk_free_bytes: None,
            disk_used_bytes: *self.shared.table_bytes.lock(),
            clock_ahead_micros: self.shared.time.ahead_micros(),
            damage: None,
            cache: None,
            cluster: None,
            problem,
        }
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        let start = Instant::now();
        self.shared.read_clock().await?;
        let latency = start.elapsed();

        self.shared.sample_last_revision().await?;
        self.shared.check_standby().await?;
        Ok(latency)
    }

    async fn reject_waiting_writes(&self) {
        self.queue.reject_waiting();
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        for task in &self.maintenance {
            task.stop();
        }
        self.feed.stop();
        self.queue.stop().await;
        Ok(())
    }

    async fn failed(&self) -> String {
        // This store never fails permanently, because each request tries the database again.
        std::future::pending().await
    }
}
