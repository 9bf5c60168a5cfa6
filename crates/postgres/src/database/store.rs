//! Defines `PostgresStore`, the implementation of `Store` for PostgreSQL.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use kvstore_storage::{
    BackingStore, BusyKeys, CacheWriteGuard, ClusterNode, Fence, FenceOperation, KeyTurn,
    LastWrites, Maintenance, NodeId, NodePresence, OpenError, RejectionReason, ReservedRead,
    Shards, SkippedTime, SnapshotKind, SpaceClass, Store, StoreCapabilities, StoreError,
    StoreSnapshot, StoreState, StoreStatus, long_work,
};
use kvstore_types::{
    Consistency, Entry, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Revision, Timestamp, WriteBatch,
};

use super::{
    background::BackgroundTask,
    config::{PostgresConfig, Routing},
    diagnostics::{
        citus_workers::WorkerMonitor,
        startup::{FirstContact, connect_and_check},
        statistics::DatabaseStatistics,
        web_access_monitor::WebAccessMonitor,
    },
    expiry::{clock_keeper::ClockKeeper, saved_time::SavedTime, sweeper::Sweeper},
    feed::{ChangeFeed, FeedTrimmer},
    fence::FenceTables,
    limits::{STATISTICS_INTERVAL_SWEEPS, WORKER_CHECK_INTERVAL_SWEEPS},
    node_presence::PresenceRows,
    pool::{ConnectionPool, availability::NO_STANDBY},
    reads::{
        last_writes::read_last_writes, range::RangeReader, several_keys::ReadSource,
        snapshot::Snapshots,
    },
    revisions::RevisionSequence,
    routing::router::Router,
    statements::row_security::HIDDEN_ROWS,
    store_clock::{PostgresStoreClock, TimeSource},
    table::{Table, TableContext},
    writes::restore::Restorer,
};
use crate::boot_instant::BootInstant;

/// The problem that is reported while the database is read-only.
const READ_ONLY: &str = "the database is read-only (default_transaction_read_only), which hosting \
    providers often enforce when the disk is nearly full; free up disk space there, or turn the \
    setting off";

/// Passes each operation to the part that implements it. The parts keep their own state.
pub(crate) struct PostgresStore {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
    revisions: Arc<RevisionSequence>,
    statistics: Arc<DatabaseStatistics>,
    fence: FenceTables,
    presence: PresenceRows,

    table: Arc<Table>,
    /// Set if requests for named keys go to the workers of Citus instead of `table`.
    router: Option<Arc<Router>>,
    range_reader: Arc<RangeReader>,
    snapshots: Snapshots,

    restorer: Arc<Restorer>,
    feed: ChangeFeed,
    maintenance: Vec<BackgroundTask>,
}

impl PostgresStore {
    /// Connects and migrates the schema if necessary. If the database is unavailable, the store
    /// still starts and reports itself as unreachable, because the database may come back.
    pub(crate) async fn open(
        config: PostgresConfig,
        source: TimeSource,
    ) -> Result<Arc<dyn BackingStore>, OpenError> {
        let clock = Arc::new(PostgresStoreClock::new(source));
        let pool =
            ConnectionPool::new(config.clone(), Arc::clone(&clock)).map_err(OpenError::Database)?;
        let pool = Arc::new(pool);
        let first_contact = connect_and_check(&pool, &config).await?;

        let revisions = Arc::new(RevisionSequence::new(&pool));
        if first_contact == FirstContact::Connected {
            check_sequence_and_clock(&pool, &clock, &revisions).await;
        }

        let saved_time = Arc::new(SavedTime::new(&pool, &clock));
        let context =
            Arc::new(TableContext { config, main_pool: pool, clock, saved_time, revisions });
        let mut store = Self::start(&context);
        if let Some(router) = &store.router
            && first_contact == FirstContact::Connected
        {
            router.wait_for_first_map().await?;
        }

        store.maintenance = store.start_maintenance(&context);
        Ok(Arc::new(store))
    }

    /// Creates the parts that serve requests, and starts their tasks.
    fn start(context: &Arc<TableContext>) -> Self {
        let TableContext { config, main_pool: pool, clock, revisions, .. } = &**context;
        let budget = &config.budget;

        let router = (config.routing == Routing::Workers).then(|| Router::start(context));
        let table = match &router {
            Some(router) => Arc::clone(router.coordinator()),
            None => Arc::new(Table::start(pool, context, None)),
        };
        let Table { confirmer, key_reader, multi_key_reader, .. } = &*table;
        let range_reader =
            Arc::new(RangeReader::new(pool, clock, confirmer, budget, revisions, key_reader));

        Self {
            feed: ChangeFeed::start(pool, budget),
            restorer: Arc::new(Restorer::new(pool, clock, revisions, config.arrival_max)),
            snapshots: Snapshots::new(pool, clock, multi_key_reader, &range_reader),
            statistics: Arc::new(DatabaseStatistics::new(pool, revisions)),
            fence: FenceTables::new(pool, clock),
            presence: PresenceRows::new(pool),
            maintenance: Vec::new(),
            table,
            router,
            range_reader,
            pool: Arc::clone(pool),
            clock: Arc::clone(clock),
            revisions: Arc::clone(revisions),
        }
    }

    /// Starts the periodic jobs, unless the configuration disables them.
    fn start_maintenance(&self, context: &Arc<TableContext>) -> Vec<BackgroundTask> {
        let config = &context.config;
        let mut tasks = Vec::from_iter(self.router.as_deref().map(Router::start_route_check));
        let Some(every) = config.reclaim_every else { return tasks };

        let pool = &self.pool;
        let trimmer = FeedTrimmer::new(pool, &self.feed, config.changes_kept);
        let statistics = Arc::clone(&self.statistics);
        let monitor = WorkerMonitor(Arc::clone(pool));
        let web_access = WebAccessMonitor::new(pool);
        tasks.extend([
            BackgroundTask::spawn(ClockKeeper::new(context).run()),
            BackgroundTask::repeat(pool, every * STATISTICS_INTERVAL_SWEEPS, web_access),
            BackgroundTask::repeat(pool, every, trimmer),
            BackgroundTask::repeat(pool, every * STATISTICS_INTERVAL_SWEEPS, statistics),
            BackgroundTask::repeat(pool, every * WORKER_CHECK_INTERVAL_SWEEPS, monitor),
        ]);

        // With a router, each shard has its own sweeper.
        if self.router.is_none() {
            let gauges = Arc::default();
            let sweeper = Sweeper::new(pool, pool, &self.clock, &gauges, config.idempotency_bytes);
            tasks.push(BackgroundTask::repeat(pool, every, sweeper));
        }
        tasks
    }

    async fn restore_in_task(
        &self,
        batch: Arc<RestoreBatch>,
        guard: Option<Box<dyn CacheWriteGuard>>,
    ) -> Result<RestoreOutcome, StoreError> {
        if self.table.queue.is_stopping() {
            return Err(RejectionReason::ShuttingDown.into());
        }

        let restorer = Arc::clone(&self.restorer);
        let until = BootInstant::now().after(self.table.queue.write_max());

        // Use a separate task, so that a canceled caller cannot interrupt a commit.
        let restoring = tokio::spawn(async move {
            let is_long = batch.weight() >= long_work::BYTES_MIN;
            let restore = Box::pin(restorer.restore(&batch, until, guard.as_deref()));
            let restored = long_work::run(|| is_long, restore).await;
            if let Some(guard) = guard {
                guard.conclude(&restored);
            }
            restored
        });

        let restored = restoring.await;
        if let Some(router) = &self.router {
            router.discard_revisions().await;
        }
        restored.map_err(|error| RejectionReason::StoreFailed.outcome_unknown(error))?
    }
}

async fn check_sequence_and_clock(
    pool: &ConnectionPool,
    clock: &PostgresStoreClock,
    revisions: &RevisionSequence,
) {
    // If this fails, the first write advances the sequence.
    if revisions.catch_up_with_entries().await.is_err() {
        tracing::debug!("the database does not accept writes yet");
    }

    if let Err(error) = clock.query(pool).await {
        tracing::debug!(%error, "failed to read the database's clock");
    }
}

#[async_trait]
impl BackingStore for PostgresStore {
    async fn fence(&self, node: NodeId, operation: &FenceOperation) -> Result<Fence, StoreError> {
        self.fence.run(node, operation).await
    }

    async fn write_guarded(
        &self,
        batch: Arc<WriteBatch>,
        guard: Box<dyn CacheWriteGuard>,
    ) -> Result<Outcome, StoreError> {
        let Some(router) = &self.router else {
            return self.table.queue.submit(batch, Some(guard)).await;
        };

        // No node of such a store has a cache, so the guard need not follow the write closely.
        guard.begin();
        let result = router.write(batch).await;
        guard.conclude(&result);
        result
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
        match &self.router {
            Some(router) => Box::pin(router.read(key, projection)).await,
            None => self.table.key_reader.read(key, projection).await,
        }
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        value_count: usize,
        _: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        match &self.router {
            Some(router) => Box::pin(router.read_many(keys, value_count)).await,
            None => self.table.multi_key_reader.read(keys, value_count, ReadSource::Pool).await,
        }
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        _: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.range_reader.read(scan).await
    }

    async fn read_last_writes(&self, keys: &[Key]) -> Result<LastWrites, StoreError> {
        read_last_writes(&self.pool, keys).await
    }

    async fn snapshot(
        &self,
        kind: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        self.snapshots.begin(kind).await
    }

    async fn write_as(&self, batch: Arc<WriteBatch>, _: SpaceClass) -> Result<Outcome, StoreError> {
        match &self.router {
            Some(router) => router.write(batch).await,
            None => self.table.queue.submit(batch, None).await,
        }
    }

    async fn take_turn(&self, keys: BusyKeys<'_>) -> Option<Box<dyn KeyTurn>> {
        if keys.changed.is_empty() {
            return None;
        }

        match &self.router {
            Some(router) => router.lock_keys(keys.changed).await,
            None => self.table.key_locks.acquire(keys.changed).await,
        }
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.restore_in_task(batch, None).await
    }

    fn time(&self) -> Option<Timestamp> {
        self.clock.estimate()
    }

    fn node_presence(&self) -> Option<&dyn NodePresence> {
        Some(&self.presence)
    }

    fn applied_revision(&self) -> Revision {
        self.revisions.applied()
    }

    async fn latest_revision(&self) -> Result<Revision, StoreError> {
        self.revisions.sample_last_allocated().await.map(Revision)
    }

    fn capabilities(&self) -> StoreCapabilities {
        StoreCapabilities {
            local_data: false,
            revision_boundary: self.router.is_none(),
            store_wide_order: false,
            common_snapshot: !self.pool.features().is_distributed() && self.router.is_none(),
        }
    }

    fn status(&self) -> StoreStatus {
        let state = if self.table.queue.is_stopping() {
            StoreState::Stopping
        } else {
            self.pool.availability().state()
        };

        let problem = if self.pool.availability().hides_rows() {
            Some(HIDDEN_ROWS.to_owned())
        } else {
            match state {
                StoreState::ReadOnly => Some(READ_ONLY.to_owned()),
                StoreState::Stalled => Some(NO_STANDBY.to_owned()),
                _ => None,
            }
        };

        // Report the writes of other nodes too, as of this node's last check.
        let last_allocated = self.revisions.last_allocated();
        StoreStatus {
            backend: "postgres",
            state,
            applied: self.applied_revision().max(last_allocated),
            disk_free_bytes: None,
            disk_used_bytes: self.statistics.table_bytes(),
            clock_ahead_micros: self.clock.ahead_micros(),
            damage: None,
            cache: None,
            cluster: None,
            problem,
        }
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        let start = Instant::now();
        self.clock.query(&self.pool).await?;
        let latency = start.elapsed();

        self.revisions.sample_last_allocated().await?;
        self.statistics.check_standby().await?;
        Ok(latency)
    }

    async fn reject_waiting_writes(&self) {
        self.table.queue.reject_waiting();
        if let Some(router) = &self.router {
            router.reject_waiting_writes();
        }
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        for task in &self.maintenance {
            task.stop();
        }
        self.feed.stop();
        match &self.router {
            Some(router) => router.stop().await,
            None => self.table.queue.stop().await,
        }
        Ok(())
    }

    async fn failed(&self) -> String {
        // This store never fails permanently, because each request tries the database again.
        std::future::pending().await
    }

    async fn read_retained(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.read_values_and_headers(keys, 0, Consistency::Linearizable).await
    }

    async fn read_retained_range(
        &self,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.read_range(scan, Consistency::Linearizable).await
    }

    fn skipped_time(&self) -> Option<SkippedTime> {
        // An entry that a client has seen as expired stays expired (`store_clock.rs`).
        None
    }

    fn change_feed(&self) -> Option<&dyn kvstore_storage::ChangeFeed> {
        Some(&self.feed)
    }

    fn shards(&self) -> Option<&dyn Shards> {
        Some(self.router.as_deref()?)
    }

    fn cluster(&self) -> Option<&dyn ClusterNode> {
        None
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        None
    }
}
