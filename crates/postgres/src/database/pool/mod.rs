//! The connection pool, from which requests borrow a `PooledConnection`, and the macro `retried!`,
//! which runs a single statement on such a connection.

pub(crate) mod availability;
pub(crate) mod connection;
mod limiter;
mod manager;
pub(crate) mod pooled_connection;
pub(crate) mod pooling_mode;
mod session_setup;
mod state;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use deadpool::{
    Runtime,
    managed::{self, QueueMode},
};
use kvstore_storage::{StoreError, TimeLimits};
use tokio::time::Instant;

use self::{
    availability::DatabaseAvailability,
    limiter::{ConnectionLimiter, DatabasePermit},
    manager::ConnectionManager,
    pooled_connection::PooledConnection,
    state::PoolState,
};
use super::{
    config::PostgresConfig,
    errors::{
        classify::is_conflict,
        connect::{ConnectError, pool_error},
    },
    limits::DATABASE_UNUSED_SECONDS_MAX,
    store_clock::PostgresStoreClock,
};

pub(super) struct ConnectionPool {
    connections: managed::Pool<ConnectionManager>,
    limiter: ConnectionLimiter,
    pub(super) time_limits: &'static TimeLimits,
}

impl ConnectionPool {
    pub(super) fn new(
        config: PostgresConfig,
        time: Arc<PostgresStoreClock>,
    ) -> Result<Self, String> {
        let connect_timeout = config.target.connect_timeout_total();
        let connections_max = config.connections;
        let time_limits = config.time_limits;
        let manager = ConnectionManager::new(config, time);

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
        Ok(Self { connections, limiter: ConnectionLimiter::new(connections_max), time_limits })
    }

    pub(super) async fn get(&self) -> Result<PooledConnection, StoreError> {
        self.try_get().await.map_err(pool_error)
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

    /// Returns whether any connection has found the table to be sharded.
    pub(super) fn is_distributed(&self) -> bool {
        self.state().is_distributed.load(Ordering::Acquire)
    }

    pub(super) fn has_field_ttls(&self) -> bool {
        self.state().has_field_ttls.load(Ordering::Acquire)
    }

    pub(super) fn record_field_ttls(&self) {
        self.state().has_field_ttls.store(true, Ordering::Release);
    }

    pub(super) fn is_feed_on(&self) -> bool {
        self.state().is_feed_on.load(Ordering::Acquire)
    }

    pub(super) fn record_feed_on(&self, is_on: bool) {
        self.state().is_feed_on.store(is_on, Ordering::Release);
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
/// serialization failure. The statement must be safe to run twice. A third argument replaces the
/// conversion of the `QueryError` into a `StoreError`.
macro_rules! retried {
    ($shared:expr, $pooled:ident => $query:expr) => {
        retried!($shared, $pooled => $query, $crate::database::errors::query::QueryError::into_store_error)
    };
    ($shared:expr, $pooled:ident => $query:expr, $convert:expr) => {{
        let mut is_retry = false;
        loop {
            let mut $pooled = $shared.pool.get().await?;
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
