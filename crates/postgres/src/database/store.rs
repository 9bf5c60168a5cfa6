//! Defines `PostgresStore`, the implementation of `Store` for PostgreSQL.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use async_trait::async_trait;
use deadpool::managed::PoolError;
use kvstore_storage::{
    BackingStore, CacheWriteGuard, Fence, FenceOperation, NodeId, OpenError, RejectionReason,
    ReservedRead, Store, StoreCapabilities, StoreError, StoreSnapshot, StoreState, StoreStatus,
    long_work,
};
use kvstore_types::{
    Consistency, Entry, FeedCursor, FeedPage, FeedQuery, Key, Outcome, Page, Projection,
    RangeQuery, RestoreBatch, RestoreOutcome, Revision, Timestamp, WriteBatch,
};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{
    availability::NO_STANDBY,
    background::BackgroundTask,
    config::PostgresConfig,
    error::{ConnectError, SchemaError, describe_error},
    examine::{examine, grant_statements},
    feed::{ChangeFeed, FeedTrimmer},
    limits::{STATISTICS_INTERVAL_SWEEPS, WORKER_CHECK_INTERVAL_SWEEPS},
    pool::{ConnectionPool, PooledConnection},
    read_batches,
    read_queue::ReadQueue,
    row_security::HIDDEN_ROWS,
    shared::PostgresState,
    snapshot::PostgresSnapshot,
    statistics::StatisticsSampler,
    sweep::Sweeper,
    time::{PostgresStoreClock, TimeSource},
    tls::describe_tls_failure,
    workers::WorkerMonitor,
    write_queue::WriteQueue,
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
        let (reclaim_every, idempotency_bytes, write_max) =
            (config.reclaim_every, config.idempotency_bytes, config.write_max);
        let (arrival_max, budget, changes_kept) =
            (config.arrival_max, config.budget.clone(), config.changes_kept);
        let pool =
            ConnectionPool::new(config.clone(), Arc::clone(&time)).map_err(OpenError::Database)?;
        let mut is_connected = false;
        match pool.try_get().await {
            Ok(pooled) => {
                check_database(&pooled).await?;
                is_connected = true;
            }
            Err(PoolError::Backend(error)) => {
                // The role may not even be able to read the schema version.
                if error.is_permission_denied()
                    && let Ok(facts) = examine(&config).await
                    && facts
                        .schema
                        .as_ref()
                        .ok()
                        .is_none_or(|found| *found == facts.schema_supported)
                {
                    check_privileges(&facts.role, &facts.missing_privileges)?;
                }
                if let Some(fatal) = fatal_open_error(&error) {
                    return Err(fatal);
                }
            }
            // A timeout may be temporary.
            Err(_) => {}
        }
        let shared = Arc::new(PostgresState {
            pool,
            time,
            reads: ReadQueue::default(),
            budget,
            arrival_max,
            applied: AtomicU64::new(0),
            last_allocated: AtomicU64::new(0),
            table_bytes: Mutex::default(),
            server: AtomicU64::new(0),
            sources: Mutex::default(),
            last_conflict_at: Mutex::new(None),
            lock_retry: tokio::sync::Mutex::default(),
        });
        // Check the sequence before any write has used it, so that the revisions of a new database
        // start at 1. Once it has been used, this check cannot rule out a rollback and skips ahead
        // (`revisions.rs`). If the check fails here, the first write repeats it.
        if is_connected && shared.advance_revisions(Revision(0)).await.is_err() {
            tracing::debug!("the database does not accept writes yet");
        }
        if is_connected && let Err(error) = shared.read_clock().await {
            tracing::debug!(%error, "failed to read the database's clock");
        }
        let queue = WriteQueue::start(Arc::clone(&shared), write_max);
        let feed = ChangeFeed::start(&shared);
        let maintenance = reclaim_every.map_or_else(Vec::new, |every| {
            vec![
                BackgroundTask::repeat(&shared, every, Sweeper::new(&shared, idempotency_bytes)),
                BackgroundTask::repeat(
                    &shared,
                    every,
                    FeedTrimmer::new(&shared, &feed, changes_kept),
                ),
                BackgroundTask::repeat(
                    &shared,
                    every * STATISTICS_INTERVAL_SWEEPS,
                    StatisticsSampler(Arc::clone(&shared)),
                ),
                BackgroundTask::repeat(
                    &shared,
                    every * WORKER_CHECK_INTERVAL_SWEEPS,
                    WorkerMonitor(Arc::clone(&shared)),
                ),
            ]
        });
        let snapshots = Arc::new(Semaphore::new((shared.pool.capacity() / 2).max(1)));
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
        // Use a separate task, so that a canceled caller cannot interrupt a commit.
        let (shared, until) =
            (Arc::clone(&self.shared), BootInstant::now().after(self.queue.write_max()));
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

/// Fails in these cases, in which the node would report itself as ready but would not work:
///
/// - The role lacks privileges, so every write would be rejected.
/// - The database's encoding cannot represent all keys.
/// - Sessions cache values of the revision sequence, so a recreated key could get a lower revision
///   than it had before.
async fn check_database(pooled: &PooledConnection) -> Result<(), OpenError> {
    // If this query fails, the database is becoming unavailable, which requests will report.
    let Ok(row) = pooled.client.query_typed_one(include_str!("sql/examine.sql"), &[]).await else {
        return Ok(());
    };
    let to_open_error = |error: tokio_postgres::Error| OpenError::Database(error.to_string());
    let (role, missing): (String, Vec<String>) = (
        row.try_get("role").map_err(to_open_error)?,
        row.try_get("missing").map_err(to_open_error)?,
    );
    let encoding: String = row.try_get("server_encoding").map_err(to_open_error)?;
    if !["UTF8", "SQL_ASCII"].contains(&&*encoding) {
        return Err(OpenError::Database(format!(
            "the database has the encoding {encoding}; create a database with ENCODING 'UTF8'"
        )));
    }
    if let Some(name) = row.try_get::<_, Option<&str>>("cached_sequence").map_err(to_open_error)? {
        return Err(OpenError::Database(format!(
            "sessions cache the values of the sequence {name}, so writes could be numbered out of \
             order. Run this as its owner: ALTER SEQUENCE {name} CACHE 1;"
        )));
    }
    check_privileges(&role, &missing)
}

fn check_privileges(role: &str, missing: &[String]) -> Result<(), OpenError> {
    if missing.is_empty() {
        return Ok(());
    }
    Err(OpenError::Database(format!(
        "the role {role} lacks privileges on the tables. Run this as their owner: {}",
        grant_statements(role, missing)
    )))
}

/// Returns a startup error if the connection failure is permanent.
fn fatal_open_error(error: &ConnectError) -> Option<OpenError> {
    match error {
        ConnectError::Host(_)
        | ConnectError::Schema(SchemaError::Transient(_) | SchemaError::Locked(_)) => None,
        ConnectError::Schema(error) => Some(OpenError::Database(error.to_string())),
        ConnectError::Database(error) => {
            use tokio_postgres::error::SqlState;
            let permanent_codes = [
                SqlState::INVALID_PASSWORD,
                SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
                SqlState::INVALID_CATALOG_NAME,
                SqlState::INSUFFICIENT_PRIVILEGE,
                SqlState::UNDEFINED_TABLE,
            ];
            let is_rejected = error.code().is_some_and(|code| permanent_codes.contains(code));
            // The server responded but does not speak the PostgreSQL protocol. Its response is
            // unparsable or ends in the middle of a message.
            let io = std::error::Error::source(error)
                .and_then(|source| source.downcast_ref::<std::io::Error>());
            let is_garbled =
                io.map_or(!error.is_closed(), |io| io.kind() == std::io::ErrorKind::Other);
            let is_other_protocol = error.code().is_none() && is_garbled;
            (is_rejected || is_other_protocol || describe_tls_failure(error).is_some())
                .then(|| OpenError::Database(describe_error(error)))
        }
    }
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
        read_batches::read(&self.shared, key, projection).await
    }

    async fn read_many(
        &self,
        keys: &[Key],
        _: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.shared.read_many(keys, None).await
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

        let problem = match state {
            _ if self.shared.pool.availability().hides_rows() => Some(HIDDEN_ROWS.to_owned()),
            StoreState::ReadOnly => Some(READ_ONLY.to_owned()),
            StoreState::Stalled => Some(NO_STANDBY.to_owned()),
            _ => None,
        };
        StoreStatus {
            backend: "postgres",
            state,
            applied: self
                .applied_revision()
                .max(Revision(self.shared.last_allocated.load(Ordering::Acquire))),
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
        self.maintenance.iter().for_each(BackgroundTask::stop);
        self.feed.stop();
        self.queue.stop().await;
        Ok(())
    }

    async fn failed(&self) -> String {
        // This store never fails permanently, because each request tries the database again.
        std::future::pending().await
    }
}
