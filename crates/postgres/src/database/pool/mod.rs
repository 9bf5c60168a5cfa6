//! The connection pool, from which requests borrow a `PooledConnection`, and the macro `retried!`,
//! which runs a single statement on such a connection.
//!
//! The pool uses `deadpool` directly instead of its PostgreSQL wrapper, because each connection has
//! its own prepared statements and a task that counts the server's warnings.

pub(super) mod availability;
pub(super) mod connection;
mod features;
mod limiter;
mod manager;
pub(super) mod pooled_connection;
pub(super) mod pooling_mode;
mod session_setup;
mod state;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use deadpool::{
    Runtime,
    managed::{self, QueueMode},
};
use kvstore_storage::{RejectionReason, StoreError, TimeLimits};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout, timeout_at},
};

use self::{
    availability::DatabaseAvailability,
    features::DatabaseFeatures,
    limiter::{ConnectionLimiter, DatabasePermit},
    manager::ConnectionManager,
    pooled_connection::PooledConnection,
    state::PoolState,
};
use super::{
    config::{PostgresConfig, Routing},
    errors::{
        classify::is_conflict,
        connect::{ConnectError, pool_error},
        query::{QueryError, is_contention},
    },
    limits::{DATABASE_LOCK_RETRY_MS_MAX, DATABASE_UNUSED_SECONDS_MAX},
    statements::layout::{ShardTables, TableLayout},
    store_clock::PostgresStoreClock,
};

/// Keeps a read from spinning if its statement fails without waiting for a lock.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(1);

pub(super) struct ConnectionPool {
    connections: managed::Pool<ConnectionManager>,
    /// The shard for which the connections are borrowed, if they lead to a Citus worker.
    shard: Option<ShardTables>,
    limiter: ConnectionLimiter,
    /// Limits the transactions that stay open while their request does other work. They may hold
    /// half of the connections.
    long_transactions: Arc<Semaphore>,
    time_limits: &'static TimeLimits,
    /// The incarnation of the server that responded last.
    server: AtomicU64,
    /// Held by the statement that is currently retrying after a lock timeout.
    lock_retry: Arc<tokio::sync::Mutex<()>>,
}

impl ConnectionPool {
    /// Creates the pool for the server that `config` names.
    pub(super) fn new(
        config: PostgresConfig,
        clock: Arc<PostgresStoreClock>,
    ) -> Result<Self, String> {
        let layout = match config.routing {
            Routing::Coordinator => TableLayout::Plain,
            Routing::Workers => TableLayout::Routed,
        };
        Self::with_layout(config, layout, clock)
    }

    /// Creates the pool for a Citus worker, which its shards share (see [`Self::for_shard`]).
    pub(super) fn for_worker(
        config: PostgresConfig,
        clock: Arc<PostgresStoreClock>,
    ) -> Result<Self, String> {
        Self::with_layout(config, TableLayout::Worker, clock)
    }

    /// Returns a pool with the same connections, whose statements refer to one shard.
    pub(super) fn for_shard(&self, tables: ShardTables) -> Self {
        Self {
            connections: self.connections.clone(),
            shard: Some(tables),
            limiter: self.limiter.clone(),
            long_transactions: Arc::clone(&self.long_transactions),
            time_limits: self.time_limits,
            server: AtomicU64::new(0),
            lock_retry: Arc::clone(&self.lock_retry),
        }
    }

    fn with_layout(
        config: PostgresConfig,
        layout: TableLayout,
        clock: Arc<PostgresStoreClock>,
    ) -> Result<Self, String> {
        let connect_timeout = config.target.connect_timeout_total();
        let connections_max = config.connections;
        let time_limits = config.time_limits;
        let manager = ConnectionManager::new(config, layout, clock);

        let built = managed::Pool::builder(manager)
            .max_size(connections_max)
            // Reuse the most recently used connection first, so that surplus connections stay idle
            // and can be closed.
            .queue_mode(QueueMode::Lifo)
            .runtime(Runtime::Tokio1)
            .wait_timeout(Some(time_limits.queue_wait))
            .create_timeout(Some(connect_timeout))
            .build();

        let connections = built.map_err(|error| error.to_string())?;
        Ok(Self {
            connections,
            shard: None,
            limiter: ConnectionLimiter::new(connections_max),
            long_transactions: Arc::new(Semaphore::new((connections_max / 2).max(1))),
            time_limits,
            server: AtomicU64::new(0),
            lock_retry: Arc::default(),
        })
    }

    pub(super) async fn get(&self) -> Result<PooledConnection, StoreError> {
        let mut pooled = self.try_get().await.map_err(pool_error)?;
        if let Some(tables) = &self.shard {
            pooled.use_shard(tables).await.map_err(QueryError::into_store_error)?;
        }
        Ok(pooled)
    }

    pub(super) const fn is_for_shard(&self) -> bool {
        self.shard.is_some()
    }

    /// Like [`Self::get`], but returns the original error. If no further connection can be opened,
    /// this waits for one that is already open. Poolers report their limits with various errors, or
    /// by not responding, so the cause does not matter.
    pub(super) async fn try_get(
        &self,
    ) -> Result<PooledConnection, managed::PoolError<ConnectError>> {
        let first_deadline = Instant::now() + self.time_limits.queue_wait;
        let mut permit = self.wait_for_permit(first_deadline).await?;
        let mut retry_deadline = None;

        loop {
            let started = Instant::now();
            let error = match self.connections.get().await {
                Ok(object) => {
                    return Ok(PooledConnection::new(object, self.connections.clone(), permit));
                }
                Err(error) => error,
            };

            // The time for retries starts at the first failure.
            let until = *retry_deadline.get_or_insert(Instant::now() + self.time_limits.queue_wait);

            let open = self.connections.status().size;
            let is_schema_error =
                matches!(error, managed::PoolError::Backend(ConnectError::Schema(_)));
            let can_wait_for_open_connection = open > 0 && !is_schema_error;
            if !can_wait_for_open_connection || Instant::now() > until {
                self.record_connect_failure(&error);
                return Err(error);
            }

            tracing::debug!(%error, "cannot open a connection, so the request waits for an open one");
            self.limiter.shrink(permit, open, started.elapsed());
            permit = self.wait_for_permit(until).await?;
        }
    }

    async fn wait_for_permit(
        &self,
        until: Instant,
    ) -> Result<DatabasePermit, managed::PoolError<ConnectError>> {
        let permit = self.limiter.acquire(until).await;
        permit.ok_or(managed::PoolError::Timeout(managed::TimeoutType::Wait))
    }

    fn record_connect_failure(&self, error: &managed::PoolError<ConnectError>) {
        let availability = self.availability();
        match error {
            // A conflict such as a lock timeout does not mean that the database is unreachable.
            managed::PoolError::Backend(ConnectError::Database(error)) if is_conflict(error) => {}
            managed::PoolError::Backend(error) => availability.record_connect_failure(error),
            managed::PoolError::Timeout(managed::TimeoutType::Create) => {
                availability.record_connect_failure(&"the connection attempt timed out");
            }
            _ => {}
        }
    }

    /// Waits until a snapshot may keep a connection.
    pub(super) async fn reserve_for_snapshot(&self) -> Result<OwnedSemaphorePermit, StoreError> {
        let permit = Arc::clone(&self.long_transactions).acquire_owned();
        match timeout(self.time_limits.queue_wait, permit).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(RejectionReason::ReadQueueFull.into()),
        }
    }

    /// Lets a key lock keep a connection, if one can be spared. A lock counts twice, because its
    /// owner needs a second connection for its reads and writes.
    pub(super) fn try_reserve_for_key_lock(&self) -> Option<OwnedSemaphorePermit> {
        let permits = match self.capacity() {
            0 | 1 => return None,
            2 | 3 => 1,
            _ => 2,
        };
        Arc::clone(&self.long_transactions).try_acquire_many_owned(permits).ok()
    }

    /// Runs a statement that is safe to repeat, and retries it after lock timeouts. All such retries
    /// take turns, so that a row that stays locked cannot make them occupy the whole pool.
    pub(super) async fn retry_lock_timeouts<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        statement: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let until = Instant::now() + Duration::from_millis(DATABASE_LOCK_RETRY_MS_MAX);

        let mut result = statement().await;
        while result.as_ref().is_err_and(is_contention) && Instant::now() < until {
            sleep(LOCK_RETRY_DELAY).await;
            let Ok(_turn) = timeout_at(until, self.lock_retry.lock()).await else { break };
            result = statement().await;
        }
        result
    }

    /// Closes idle connections, because another node may be waiting for a connection slot.
    pub(super) fn trim(&self) {
        drop(self.connections.retain(|_, metrics| {
            metrics.last_used() < Duration::from_secs(DATABASE_UNUSED_SECONDS_MAX)
        }));
    }

    /// Returns the maximum number of connections.
    pub(super) fn capacity(&self) -> usize {
        self.connections.status().max_size
    }

    pub(super) const fn time_limits(&self) -> &'static TimeLimits {
        self.time_limits
    }

    /// Returns the incarnation of the server that responded last.
    pub(super) fn server(&self) -> u64 {
        self.server.load(Ordering::Acquire)
    }

    pub(super) fn record_server(&self, server: u64) {
        self.server.store(server, Ordering::Release);
    }

    pub(super) fn features(&self) -> &DatabaseFeatures {
        &self.state().features
    }

    pub(super) fn availability(&self) -> &DatabaseAvailability {
        &self.state().availability
    }

    /// Records that a transaction was able to write, or reopens the connections if it was not. The
    /// server is then either a read-only primary or a standby. A new connection tells them apart:
    /// it skips a standby, and records that a primary is read-only. Once that is recorded, the
    /// connections are not reopened again.
    pub(super) fn record_writable(&self, is_writable: bool) {
        if is_writable {
            self.availability().record_writable(true);
        } else if !self.availability().is_read_only() {
            self.state().invalidate_all();
        }
    }

    fn state(&self) -> &PoolState {
        &self.connections.manager().state
    }
}

/// Runs a statement on a connection from the pool, and retries once after a broken connection or a
/// serialization failure. The statement must be safe to run twice.
///
/// In `retried!(pool, pooled => pooled.query(...))`, `pooled` names the borrowed connection. A third
/// argument replaces the conversion of the `QueryError` into a `StoreError`.
macro_rules! retried {
    ($pool:expr, $pooled:ident => $query:expr) => {
        retried!($pool, $pooled => $query, $crate::database::errors::query::QueryError::into_store_error)
    };
    ($pool:expr, $pooled:ident => $query:expr, $convert:expr) => {{
        let mut is_retry = false;
        loop {
            let mut $pooled = $pool.get().await?;
            // This ensures that the statement is canceled if the connection is dropped before the
            // response arrives.
            $pooled.mark_in_transaction();
            let response = $crate::database::pool::connection::with_response_timeout($query).await;
            $pooled.mark_finished();
            match $pooled.check_result(response) {
                Ok(response) => break Ok(response),
                Err(error) if !is_retry && error.is_retryable_read() => is_retry = true,
                Err(error) => break Err($convert(error)),
            }
        }
    }};
}
pub(super) use retried;
