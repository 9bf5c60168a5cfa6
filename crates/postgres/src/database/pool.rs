//! The connection pool, and the connections that requests borrow from it.
//!
//! A request can be dropped at any `await`, possibly while its statement is still running. It
//! therefore tells its `PooledConnection` what a drop must do:
//!
//! | Last call             | Effect of a drop                                                  |
//! |-----------------------|-------------------------------------------------------------------|
//! | None                  | The connection returns to the pool.                               |
//! | `mark_in_transaction` | The running statement is canceled, and the connection is closed.  |
//! | `mark_committing`     | The connection is closed without canceling the commit.            |
//! | `mark_finished`       | The connection returns to the pool.                               |
//!
//! `mark_committing` only has this effect after `mark_in_transaction`. A timeout or a broken
//! connection that `check_result` finds also makes a drop close the connection.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use deadpool::{
    Runtime,
    managed::{self, Object, QueueMode},
};
use kvstore_storage::{StoreError, TimeLimits};
use tokio::time::{Instant, error::Elapsed};
use tokio_postgres::Error;

use super::{
    availability::DatabaseAvailability,
    cancel::{cancel_and_close, cancel_if_stalled},
    capacity::{ConnectionLimiter, DatabasePermit},
    config::PostgresConfig,
    connection::{DatabaseConnection, with_response_timeout},
    connection_manager::ConnectionManager,
    error::{
        ConnectError, QueryError, invalidates_pool, is_broken, is_conflict, is_read_only,
        pool_error, response_timeout_error,
    },
    limits::{DATABASE_READ_ONLY_RECHECK_MS, DATABASE_UNUSED_SECONDS_MAX},
    pooling::PoolingMode,
    time::PostgresStoreClock,
};

#[derive(Clone)]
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
                Ok(object) => return Ok(self.lend(object, permit)),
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

    fn lend(&self, object: Object<ConnectionManager>, permit: DatabasePermit) -> PooledConnection {
        PooledConnection {
            object: Some(object),
            must_close: false,
            is_committing: false,
            pool: self.clone(),
            _permit: permit,
        }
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
        self.connections.manager().is_distributed.load(Ordering::Acquire)
    }

    pub(super) fn has_field_ttls(&self) -> bool {
        self.connections.manager().has_field_ttls.load(Ordering::Acquire)
    }

    pub(super) fn record_field_ttls(&self) {
        self.connections.manager().has_field_ttls.store(true, Ordering::Release);
    }

    pub(super) fn is_feed_on(&self) -> bool {
        self.connections.manager().is_feed_on.load(Ordering::Acquire)
    }

    pub(super) fn record_feed_on(&self, is_on: bool) {
        self.connections.manager().is_feed_on.store(is_on, Ordering::Release);
    }

    pub(super) fn availability(&self) -> &DatabaseAvailability {
        &self.connections.manager().availability
    }

    /// Records whether a transaction was able to write. If it was not, the server is either a
    /// read-only primary or a standby. The connections are then reopened, because a new connection
    /// checks the server's role and skips standbys.
    pub(super) fn record_writable(&self, is_writable: bool) {
        if is_writable {
            self.availability().record_writable(true);
        } else if !self.availability().is_read_only() {
            self.connections.manager().invalidate_all();
        }
    }
}

/// A connection borrowed from the pool. If it is dropped during a transaction or after a failure,
/// its running statement is canceled and the connection is closed, which rolls back the
/// transaction.
pub(super) struct PooledConnection {
    object: Option<Object<ConnectionManager>>,
    must_close: bool,
    /// Set once a commit has been sent. A commit is never canceled, so the connection is then just
    /// closed.
    is_committing: bool,
    pool: ConnectionPool,
    /// Dropped last, so that the next permit holder finds the connection back in the pool.
    _permit: DatabasePermit,
}

impl PooledConnection {
    /// Makes a drop cancel the running statement and close the connection, until `mark_finished` is
    /// called. Call this before sending anything, because the caller's future can be dropped at any
    /// `await`. It is also used for a single statement outside a transaction.
    pub(super) fn mark_in_transaction(&mut self) {
        self.must_close = true;
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.must_close
    }

    pub(super) fn mark_committing(&mut self) {
        self.is_committing = true;
    }

    /// Marks the transaction as finished, so that the connection can be reused.
    pub(super) fn mark_finished(&mut self) {
        self.must_close = false;
    }

    /// Unwraps the result of `with_response_timeout` and updates the connection's state
    /// accordingly.
    pub(super) fn check_result<T>(
        &mut self,
        result: Result<Result<T, Error>, Elapsed>,
    ) -> Result<T, QueryError> {
        match result {
            Ok(Ok(result)) => {
                self.pool.availability().record_response();
                Ok(result)
            }
            Ok(Err(error)) => {
                self.inspect_error(&error);
                Err(QueryError::Database(error))
            }
            Err(_) => {
                self.record_timeout();
                Err(QueryError::Store(response_timeout_error()))
            }
        }
    }

    /// Closes this connection and all others. If their server has failed silently, each of them would
    /// otherwise cost another timeout.
    pub(super) fn record_timeout(&mut self) {
        self.must_close = true;
        self.pool.connections.manager().invalidate_all();
    }

    /// Checks whether an error means that this connection, or every connection, must be closed.
    pub(super) fn inspect_error(&mut self, error: &Error) {
        let is_broken = is_broken(error);
        self.must_close |= is_broken;
        if !is_broken && error.code().is_some() {
            self.pool.availability().record_response();
        }

        // A read-only error is expected if this connection was opened recently and found only a
        // read-only primary at that time.
        let was_just_found_read_only = self.is_read_only
            && self.opened_at.elapsed() < Duration::from_millis(DATABASE_READ_ONLY_RECHECK_MS);
        let is_expected = is_read_only(error) && was_just_found_read_only;
        if invalidates_pool(error) && !is_expected {
            self.must_close = true;
            self.pool.connections.manager().invalidate_all();
        }
    }
}

impl std::ops::Deref for PooledConnection {
    type Target = DatabaseConnection;

    #[expect(clippy::expect_used, reason = "the inner connection is only removed on drop")]
    fn deref(&self) -> &DatabaseConnection {
        self.object.as_ref().expect("the inner connection exists until drop")
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        if !self.must_close {
            return;
        }

        let Some(object) = self.object.take() else { return };
        let connection = Object::take(object);
        if self.is_committing {
            return connection.task.abort();
        }

        let token = connection.client.cancel_token();
        let target = self.pool.connections.manager().target.clone();
        match connection.pooling {
            PoolingMode::Session => cancel_and_close(token, connection.task, target),
            // PgBouncer 1.18 to 1.20 can crash if a statement ends while it is being canceled
            // (pgbouncer/pgbouncer#815 and #927).
            PoolingMode::Transaction => cancel_if_stalled(token, connection.task, target),
        }
    }
}

/// Rolls back the transaction, so that the connection can be reused.
pub(super) async fn roll_back(mut pooled: PooledConnection) {
    let result = with_response_timeout(pooled.client.batch_execute("ROLLBACK")).await;
    if pooled.check_result(result).is_ok() {
        pooled.mark_finished();
    }
}

/// Runs a statement on a connection from the pool, and retries once after a broken connection or a
/// serialization failure. The statement must be safe to run twice. A third argument replaces the
/// conversion of the `QueryError` into a `StoreError`.
macro_rules! retried {
    ($shared:expr, $pooled:ident => $query:expr) => {
        retried!($shared, $pooled => $query, $crate::database::error::QueryError::into_store_error)
    };
    ($shared:expr, $pooled:ident => $query:expr, $convert:expr) => {{
        let mut is_retry = false;
        loop {
            let mut $pooled = $shared.pool.get().await?;
            // This ensures that the statement is canceled if the connection is dropped before the
            // response arrives.
            $pooled.mark_in_transaction();
            let response = $crate::database::connection::with_response_timeout($query).await;
            $pooled.mark_finished();
            match $pooled.check_result(response) {
                Ok(response) => break Ok(response),
                Err(fault) if !is_retry && fault.is_retryable_read() => is_retry = true,
                Err(fault) => break Err($convert(fault)),
            }
        }
    }};
}
pub(super) use retried;
