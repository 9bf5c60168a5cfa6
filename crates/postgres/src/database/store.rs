//! Defines `PostgresStore`, the implementation of `Store` for PostgreSQL.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use deadpool::managed::PoolError;
use kvstore_storage::{
    BackingStore, CacheWriteGuard, Checkpoint, Fence, FenceOperation, NodeId, OpenError,
    RejectionReason, ReservedRead, Store, StoreCapabilities, StoreError, StoreState, StoreStatus,
};
use kvstore_types::{
    Consistency, Entry, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Revision, WriteBatch,
};
use parking_lot::Mutex;

use super::{
    config::PostgresConfig,
    error::{ConnectError, SchemaError, describe_error},
    pool::{ConnectionPool, PooledConnection, retried},
    read_batches,
    read_queue::ReadQueue,
    shared::PostgresState,
    sweep::{ExpirySweepTask, SweepState},
    time::{PostgresStoreClock, TimeSource},
    tls::describe_tls_failure,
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
    sweeper: ExpirySweepTask,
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
        let (arrival_max, budget) = (config.arrival_max, config.budget.clone());
        let pool = ConnectionPool::new(config, Arc::clone(&time)).map_err(OpenError::Database)?;
        let mut is_connected = false;
        match pool.try_get().await {
            Ok(lease) => {
                check_privileges_and_encoding(&lease).await?;
                is_connected = true;
            }
            Err(PoolError::Backend(error)) => {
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
            server: AtomicU64::new(0),
            sources: Mutex::default(),
            last_conflict_at: Mutex::new(None),
        });
        // Check the sequence at startup, so that a new database is recognized as empty and its
        // revisions start at 1. If this fails, the first write tries again.
        if is_connected && shared.advance_revisions(Revision(0)).await.is_err() {
            tracing::debug!("the database does not accept writes yet");
        }
        let queue = WriteQueue::start(Arc::clone(&shared), write_max);
        let sweeper =
            ExpirySweepTask::start(&shared, reclaim_every, SweepState::new(idempotency_bytes));
        Ok(Arc::new(Self { shared, queue, sweeper }))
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
            let restored = shared.restore(&batch, until, guard.as_deref()).await;
            if let Some(guard) = guard {
                guard.conclude(&restored);
            }
            restored
        });
        restoring.await.map_err(|error| RejectionReason::StoreFailed.outcome_unknown(error))?
    }
}

/// Rejects a role that lacks privileges and a database with an unsuitable encoding. Otherwise the
/// node would report itself as ready but reject every write, or fail on keys that the encoding
/// cannot represent.
async fn check_privileges_and_encoding(lease: &PooledConnection) -> Result<(), OpenError> {
    // If this query fails, the database is becoming unavailable, which requests will report.
    let Ok(row) = lease.client.query_typed_one(include_str!("sql/examine.sql"), &[]).await else {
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
    if missing.is_empty() {
        return Ok(());
    }
    Err(OpenError::Database(format!(
        "the role {role} lacks privileges on the tables: GRANT it {}",
        missing.join(", ")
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
        self.shared.fence(node, operation).await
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
        match projection {
            Projection::Full => read_batches::read(&self.shared, key).await,
            Projection::Header => self.shared.read(key, projection).await,
        }
    }

    async fn read_many(
        &self,
        keys: &[Key],
        _: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.shared.read_many(keys).await
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        _: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.shared.read_range(scan).await
    }

    async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        self.queue.submit(batch, None).await
    }

    async fn checkpoint(&self) -> Result<Checkpoint, StoreError> {
        Err(StoreError::NotSupported(
            "the data is stored in PostgreSQL; back it up with PostgreSQL's own tools (pg_dump, \
             pg_basebackup)",
        ))
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.restore_in_task(batch, None).await
    }

    fn applied_revision(&self) -> Revision {
        self.shared.applied()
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
        let problem = (state == StoreState::ReadOnly).then(|| READ_ONLY.to_owned());
        StoreStatus {
            backend: "postgres",
            state,
            applied: self.applied_revision(),
            disk_free_bytes: None,
            disk_used_bytes: None,
            cache: None,
            cluster: None,
            problem,
        }
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        let start = Instant::now();
        let result = retried!(self.shared, lease => lease.query_one(&lease.statements.clock, &[]));
        let latency = start.elapsed();
        self.shared.record_writable(&result?)?;
        Ok(latency)
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        self.sweeper.stop();
        self.queue.stop().await;
        Ok(())
    }

    async fn failed(&self) -> String {
        // This store never fails permanently, because each request tries the database again.
        std::future::pending().await
    }
}
