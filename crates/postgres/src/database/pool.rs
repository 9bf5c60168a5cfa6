//! The connection pool. Each connection has a task that counts the server's warnings, because a
//! warning during a commit means that the outcome is unknown. Aborting that task closes the socket
//! immediately.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use deadpool::{
    Runtime,
    managed::{self, Metrics, Object, QueueMode, RecycleError, RecycleResult},
};
use kvstore_storage::{RejectionReason, StoreError};
use parking_lot::Mutex;
use tokio::time::error::Elapsed;
use tokio_postgres::{AsyncMessage, Client, Error, error::Severity, types::Type};

use super::{
    availability::DatabaseAvailability,
    cancel::{CancelOnDrop, cancel_and_close},
    capacity::{ConnectionLimiter, DatabasePermit},
    config::{MigrationPolicy, PostgresConfig},
    connection::{DatabaseConnection, with_response_timeout},
    distribute::is_distributed,
    error::{
        ConnectError, QueryError, invalidates_pool, is_broken, is_conflict, is_read_only,
        pool_error,
    },
    limits::{
        DATABASE_CONNECTION_SECONDS_MAX, DATABASE_IDLE_IN_TRANSACTION_MS_MAX, DATABASE_LOCK_MS_MAX,
        DATABASE_POOL_WAIT_MS_MAX, DATABASE_READ_ONLY_RECHECK_MS, DATABASE_START_WAIT_MS_MAX,
        DATABASE_STATEMENT_MS_MAX, DATABASE_UNUSED_SECONDS_MAX,
    },
    pooling::PoolingMode,
    schema,
    statements::Statements,
    target::{ConnectTarget, ConnectionDriver, EstablishedConnection},
    time::PostgresStoreClock,
};

/// Opens connections and decides which ones can be reused.
pub(super) struct ConnectionManager {
    target: ConnectTarget,
    pooling: PoolingMode,
    /// Unprepared statements that all connections share in transaction pooling mode.
    shared_statements: Mutex<Option<Arc<Statements>>>,
    migrate: MigrationPolicy,
    time: Arc<PostgresStoreClock>,
    is_migrated: AtomicBool,
    availability: DatabaseAvailability,
    is_distributed: AtomicBool,
    /// Incremented to invalidate all existing connections when they may be connected to the wrong
    /// server.
    generation: AtomicU64,
    /// The server incarnations seen so far, identified by their start times in microseconds.
    servers: Mutex<Vec<i64>>,
}

impl ConnectionManager {
    async fn connect(&self) -> Result<DatabaseConnection, ConnectError> {
        let generation = self.generation.load(Ordering::Acquire);
        let EstablishedConnection { client, driver, is_read_only } = self.target.connect().await?;
        let warnings = Arc::new(AtomicUsize::new(0));
        let task = tokio::spawn(drive(driver, Arc::clone(&warnings))).abort_handle();
        let mut cancel_guard = CancelOnDrop {
            session: Some((client.cancel_token(), task.clone())),
            target: &self.target,
        };
        let prepared = self.prepare(&client).await;
        cancel_guard.session = None;
        let PreparedSession { server, is_distributed, statements } = prepared?;
        let generation = self.invalidate_if_new_server(server).unwrap_or(generation);
        self.availability.record_writable(!is_read_only);
        let (pooling, opened_at) = (self.pooling, Instant::now());
        Ok(DatabaseConnection {
            client,
            statements,
            pooling,
            is_distributed,
            is_read_only,
            warnings,
            task,
            opened_at,
            generation,
        })
    }

    /// Migrates the schema if necessary and configures the session.
    async fn prepare(&self, client: &Client) -> Result<PreparedSession, ConnectError> {
        if !self.is_migrated.load(Ordering::Acquire) {
            let ran = schema::ensure(
                client,
                self.migrate,
                Duration::from_millis(DATABASE_START_WAIT_MS_MAX),
            )
            .await?;
            if ran > 0 {
                tracing::info!(migrations = ran, "the database schema was created or migrated");
            }
            self.is_migrated.store(true, Ordering::Release);
        }
        let server = self.configure_session(client).await?;
        let is_distributed = is_distributed(client).await?;
        if is_distributed && !self.is_distributed.swap(is_distributed, Ordering::AcqRel) {
            tracing::info!("the table is distributed, so multi-key reads do not share a snapshot");
        }
        Ok(PreparedSession { server, is_distributed, statements: self.statements(client).await? })
    }

    async fn statements(&self, client: &Client) -> Result<Arc<Statements>, Error> {
        if self.pooling == PoolingMode::Session {
            return Statements::prepare(client).await.map(Arc::new);
        }
        if let Some(shared_statements) = &*self.shared_statements.lock() {
            return Ok(Arc::clone(shared_statements));
        }
        let described = Statements::describe(client).await?;
        Ok(Arc::clone(self.shared_statements.lock().get_or_insert(described)))
    }

    /// Invalidates existing connections if `server` has not been seen before, and returns the new
    /// generation. An unseen incarnation is a new primary or a restarted server, and the old
    /// primary may still respond if it was not shut down. If several servers accept writes, each
    /// one triggers this only once.
    fn invalidate_if_new_server(&self, server: i64) -> Option<u64> {
        let mut servers = self.servers.lock();
        if servers.contains(&server) {
            return None;
        }
        servers.push(server);
        (servers.len() > 1).then(|| self.generation.fetch_add(1, Ordering::AcqRel) + 1)
    }

    /// Sets the session's timeouts and makes its commits synchronous, except with transaction
    /// pooling, where each transaction applies these settings itself. Also reads the saved time,
    /// and returns the server incarnation.
    async fn configure_session(&self, client: &Client) -> Result<i64, Error> {
        let limits =
            [DATABASE_STATEMENT_MS_MAX, DATABASE_LOCK_MS_MAX, DATABASE_IDLE_IN_TRANSACTION_MS_MAX]
                .map(|ms| format!("{ms}ms"));
        let [statement, lock, idle] = limits.each_ref().map(|limit| (limit as _, Type::TEXT));
        let row = match self.pooling {
            PoolingMode::Session => {
                client
                    .query_typed_one(
                        include_str!("sql/begin_connection.sql"),
                        &[statement, lock, idle],
                    )
                    .await?
            }
            PoolingMode::Transaction => {
                client.query_typed_one(include_str!("sql/begin_pooled.sql"), &[]).await?
            }
        };
        self.time.observe_saved(row.try_get("store_time")?);
        if row.try_get::<_, &str>("fsync")? == "off" {
            report_fsync_off();
        }
        row.try_get("server")
    }

    /// Invalidates all existing connections. Each one is closed once it is no longer in use.
    fn invalidate_all(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}

/// The properties and statements of a newly configured session.
struct PreparedSession {
    /// The server incarnation.
    server: i64,
    is_distributed: bool,
    statements: Arc<Statements>,
}

fn report_fsync_off() {
    static REPORTED: std::sync::Once = std::sync::Once::new();
    REPORTED.call_once(|| {
        tracing::warn!(
            "the database runs with fsync off, so a crash of its machine can lose acknowledged \
             writes or all data"
        );
    });
}

/// Drives the connection's I/O until the socket or the client is closed.
async fn drive(mut connection: ConnectionDriver, warnings: Arc<AtomicUsize>) {
    // An error closes the connection, and any pending query receives the error too.
    while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
        if let AsyncMessage::Notice(notice) = message
            && notice.parsed_severity() == Some(Severity::Warning)
        {
            tracing::debug!(message = notice.message(), "the database issued a warning");
            warnings.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl managed::Manager for ConnectionManager {
    type Type = DatabaseConnection;
    type Error = ConnectError;

    async fn create(&self) -> Result<DatabaseConnection, ConnectError> {
        // Box the future, because otherwise every query's future would reserve space for three
        // copies of it.
        let result = Box::pin(self.connect()).await;
        match &result {
            Ok(_) => self.availability.record_response(),
            // The tables are locked, so the database is reachable.
            Err(ConnectError::Database(error)) if is_conflict(error) => {}
            // Other connections may still be open.
            Err(error) if error.is_too_many_connections() => {}
            Err(error) => self.availability.record_connect_failure(error),
        }
        result
    }

    async fn recycle(
        &self,
        connection: &mut DatabaseConnection,
        _: &Metrics,
    ) -> RecycleResult<ConnectError> {
        let is_old =
            connection.opened_at.elapsed() > Duration::from_secs(DATABASE_CONNECTION_SECONDS_MAX);
        if connection.client.is_closed()
            || is_old
            || connection.generation != self.generation.load(Ordering::Acquire)
        {
            return Err(RecycleError::message("the connection is closed or has expired"));
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct ConnectionPool {
    connections: managed::Pool<ConnectionManager>,
    limiter: ConnectionLimiter,
}

impl ConnectionPool {
    pub(super) fn new(
        config: PostgresConfig,
        time: Arc<PostgresStoreClock>,
    ) -> Result<Self, String> {
        let connect = config.target.connect_timeout_total();
        let manager = ConnectionManager {
            target: config.target,
            pooling: config.pooling,
            shared_statements: Mutex::new(None),
            migrate: config.migrate,
            time,
            is_migrated: AtomicBool::new(false),
            availability: DatabaseAvailability::default(),
            is_distributed: AtomicBool::new(false),
            generation: AtomicU64::new(0),
            servers: Mutex::default(),
        };
        let built = managed::Pool::builder(manager)
            .max_size(config.connections)
            // Reuse the most recently used connection first, so that surplus connections stay idle
            // and can be closed.
            .queue_mode(QueueMode::Lifo)
            .runtime(Runtime::Tokio1)
            .wait_timeout(Some(Duration::from_millis(DATABASE_POOL_WAIT_MS_MAX)))
            .create_timeout(Some(connect))
            .recycle_timeout(Some(connect))
            .build();
        let connections = built.map_err(|error| error.to_string())?;
        Ok(Self { connections, limiter: ConnectionLimiter::new(config.connections) })
    }

    pub(super) async fn get(&self) -> Result<PooledConnection, StoreError> {
        self.try_get().await.map_err(pool_error)
    }

    /// Like [`Self::get`], but returns the original error. If the database accepts no more
    /// connections, this waits for one that is already open.
    pub(super) async fn try_get(
        &self,
    ) -> Result<PooledConnection, managed::PoolError<ConnectError>> {
        let until = tokio::time::Instant::now() + Duration::from_millis(DATABASE_POOL_WAIT_MS_MAX);
        loop {
            let permit = self
                .limiter
                .acquire(until)
                .await
                .ok_or(managed::PoolError::Timeout(managed::TimeoutType::Wait))?;
            match self.connections.get().await {
                Ok(object) => {
                    return Ok(PooledConnection {
                        object: Some(object),
                        must_close: false,
                        is_committing: false,
                        pool: self.clone(),
                        _permit: permit,
                    });
                }
                Err(managed::PoolError::Backend(error))
                    if error.is_too_many_connections() && self.connections.status().size > 0 =>
                {
                    tracing::debug!(%error, "the connection limit was reached, so the request \
                        waits for an open connection");
                    self.limiter.shrink(permit);
                }
                Err(error) => {
                    match &error {
                        managed::PoolError::Timeout(managed::TimeoutType::Create) => self
                            .availability()
                            .record_connect_failure(&"the connection attempt timed out"),
                        managed::PoolError::Backend(error) if error.is_too_many_connections() => {
                            self.availability().record_connect_failure(error)
                        }
                        _ => {}
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Closes idle connections, because another node may be waiting for a connection slot.
    pub(super) fn trim(&self) {
        drop(self.connections.retain(|_, metrics| {
            metrics.last_used() < Duration::from_secs(DATABASE_UNUSED_SECONDS_MAX)
        }));
    }

    /// Returns whether any connection has found the table to be sharded.
    pub(super) fn is_distributed(&self) -> bool {
        self.connections.manager().is_distributed.load(Ordering::Acquire)
    }

    pub(super) fn availability(&self) -> &DatabaseAvailability {
        &self.connections.manager().availability
    }

    /// Records whether a transaction was able to write. If it was not, the connections are
    /// reopened, because connecting distinguishes a read-only primary from a standby and skips
    /// standbys.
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
                // Close the connection, so that no other request queues behind the stalled
                // statement.
                self.must_close = true;
                Err(QueryError::Store(
                    RejectionReason::DatabaseUnavailable
                        .caused_by("the database did not respond in time"),
                ))
            }
        }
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
        let is_expected = self.is_read_only
            && self.opened_at.elapsed() < Duration::from_millis(DATABASE_READ_ONLY_RECHECK_MS);
        if invalidates_pool(error) && !(is_read_only(error) && is_expected) {
            self.must_close = true;
            self.pool.connections.manager().invalidate_all();
        }
    }
}

impl std::ops::Deref for PooledConnection {
    type Target = DatabaseConnection;

    #[expect(
        clippy::expect_used,
        reason = "the connection is only removed when the lease is dropped"
    )]
    fn deref(&self) -> &DatabaseConnection {
        self.object.as_ref().expect("a lease always has a connection")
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
        cancel_and_close(
            connection.client.cancel_token(),
            connection.task,
            self.pool.connections.manager().target.clone(),
        );
    }
}

/// Rolls back the transaction, so that the connection can be reused.
pub(super) async fn roll_back(mut lease: PooledConnection) {
    let result = with_response_timeout(lease.client.batch_execute("ROLLBACK")).await;
    if lease.check_result(result).is_ok() {
        lease.mark_finished();
    }
}

/// Runs a statement on a connection from the pool, and retries once after a broken connection or a
/// serialization failure. The statement must be safe to run twice.
macro_rules! retried {
    ($shared:expr, $lease:ident => $query:expr) => {{
        let mut is_second = false;
        loop {
            let mut $lease = $shared.pool.get().await?;
            // This makes the lease cancel the statement if it is dropped before the response
            // arrives.
            $lease.mark_in_transaction();
            let response = $crate::database::connection::with_response_timeout($query).await;
            $lease.mark_finished();
            match $lease.check_result(response) {
                Ok(response) => break Ok(response),
                Err(fault) if !is_second && fault.is_retryable_read() => is_second = true,
                Err(fault) => break Err(fault.into_store_error()),
            }
        }
    }};
}
pub(super) use retried;
