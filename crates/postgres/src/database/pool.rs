//! The pool of connections. A connection's own task watches for warnings, since one during a commit means that the outcome is
//! not known; and it can be ended at once, which closes the socket.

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
use kvstore_storage::{Reason, StoreError};
use parking_lot::Mutex;
use tokio::time::error::Elapsed;
use tokio_postgres::{AsyncMessage, Client, Error, error::Severity, types::Type};

use super::{
    availability::Availability,
    cancel::{CancelOnDrop, cancel_and_close},
    capacity::{ConnectionLimiter, DatabasePermit},
    config::{Migrate, PostgresConfig},
    connection::{Connection, with_response_timeout},
    distribute::is_distributed,
    error::{
        ConnectError, QueryError, invalidates_pool, is_broken, is_conflict, is_read_only,
        pool_error,
    },
    limits::{
        DATABASE_CONNECTION_SECONDS_MAX, DATABASE_IDLE_MS_MAX, DATABASE_LOCK_MS_MAX,
        DATABASE_POOL_WAIT_MS_MAX, DATABASE_READ_ONLY_RECHECK_MS, DATABASE_START_WAIT_MS_MAX,
        DATABASE_STATEMENT_MS_MAX, DATABASE_UNUSED_SECONDS_MAX,
    },
    pooling::Pooling,
    schema,
    statements::Statements,
    target::{ConnectTarget, Driver, EstablishedConnection},
    time::DatabaseClock,
};

/// Makes connections and says which can be used again.
pub(super) struct ConnectionManager {
    target: ConnectTarget,
    pooling: Pooling,
    /// Statements that any connection can use.
    shared_statements: Mutex<Option<Arc<Statements>>>,
    migrate: Migrate,
    time: Arc<DatabaseClock>,
    is_migrated: AtomicBool,
    availability: Availability,
    is_distributed: AtomicBool,
    /// Raised where every connection made so far leads to the wrong server.
    generation: AtomicU64,
    /// The runs of servers that connections led to: when each was started, in microseconds.
    servers: Mutex<Vec<i64>>,
}

impl ConnectionManager {
    async fn connect(&self) -> Result<Connection, ConnectError> {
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
        self.availability.accepts_writes(!is_read_only);
        let (pooling, opened_at) = (self.pooling, Instant::now());
        Ok(Connection {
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

    /// Makes the tables where they are missing, and the session what it is to be.
    async fn prepare(&self, client: &Client) -> Result<PreparedSession, ConnectError> {
        if !self.is_migrated.load(Ordering::Acquire) {
            let ran = schema::ensure(
                client,
                self.migrate,
                Duration::from_millis(DATABASE_START_WAIT_MS_MAX),
            )
            .await?;
            if ran > 0 {
                tracing::info!(migrations = ran, "the tables were made or changed");
            }
            self.is_migrated.store(true, Ordering::Release);
        }
        let server = self.set_up(client).await?;
        let is_distributed = is_distributed(client).await?;
        if is_distributed && !self.is_distributed.swap(is_distributed, Ordering::AcqRel) {
            tracing::info!(
                "the table is distributed: reads of several keys see no common snapshot"
            );
        }
        Ok(PreparedSession { server, is_distributed, statements: self.statements(client).await? })
    }

    async fn statements(&self, client: &Client) -> Result<Arc<Statements>, Error> {
        if self.pooling == Pooling::Session {
            return Statements::prepare(client).await.map(Arc::new);
        }
        if let Some(shared_statements) = &*self.shared_statements.lock() {
            return Ok(Arc::clone(shared_statements));
        }
        let described = Statements::describe(client).await?;
        Ok(Arc::clone(self.shared_statements.lock().get_or_insert(described)))
    }

    /// A server that no connection led to before is the new primary, or the same one after a restart. The one before may still answer, if
    /// nobody shut it off: connections to it are given up. Where several servers take writes, each of them is new once.
    fn invalidate_if_new_server(&self, server: i64) -> Option<u64> {
        let mut servers = self.servers.lock();
        if servers.contains(&server) {
            return None;
        }
        servers.push(server);
        (servers.len() > 1).then(|| self.generation.fetch_add(1, Ordering::AcqRel) + 1)
    }

    /// The session's limits, and that a commit waits for the disk; in return the saved time, and the run of the server. Where the session
    /// is not ours its transactions hold the limits.
    async fn set_up(&self, client: &Client) -> Result<i64, Error> {
        let limits = [DATABASE_STATEMENT_MS_MAX, DATABASE_LOCK_MS_MAX, DATABASE_IDLE_MS_MAX]
            .map(|ms| format!("{ms}ms"));
        let [statement, lock, idle] = limits.each_ref().map(|limit| (limit as _, Type::TEXT));
        let row = match self.pooling {
            Pooling::Session => {
                client
                    .query_typed_one(
                        include_str!("sql/begin_connection.sql"),
                        &[statement, lock, idle],
                    )
                    .await?
            }
            Pooling::Transaction => {
                client.query_typed_one(include_str!("sql/begin_pooled.sql"), &[]).await?
            }
        };
        self.time.observe_saved(row.try_get("store_time")?);
        if row.try_get::<_, &str>("fsync")? == "off" {
            report_fsync_off();
        }
        row.try_get("server")
    }

    /// Gives up all connections made so far, each once it is not used any more.
    fn invalidate_all(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}

/// What a session was found to be, and its statements.
struct PreparedSession {
    /// The run of the server.
    server: i64,
    is_distributed: bool,
    statements: Arc<Statements>,
}

fn report_fsync_off() {
    static REPORTED: std::sync::Once = std::sync::Once::new();
    REPORTED.call_once(|| {
        tracing::warn!("the database runs with fsync off: a crash of its machine can lose writes that were acknowledged, or all data");
    });
}

/// Moves bytes between socket and client until either ends.
async fn drive(mut connection: Driver, warnings: Arc<AtomicUsize>) {
    // An error ends the connection; whoever waits for an answer gets it too.
    while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
        if let AsyncMessage::Notice(notice) = message
            && notice.parsed_severity() == Some(Severity::Warning)
        {
            tracing::debug!(message = notice.message(), "the database warns");
            warnings.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl managed::Manager for ConnectionManager {
    type Type = Connection;
    type Error = ConnectError;

    async fn create(&self) -> Result<Connection, ConnectError> {
        // Boxed, or the future of every query would have room for three of it.
        let result = Box::pin(self.connect()).await;
        match &result {
            Ok(_) => self.availability.record_response(),
            // The tables are held, and the database answers.
            Err(ConnectError::Database(error)) if is_conflict(error) => {}
            // Others may be open.
            Err(error) if error.is_too_many_connections() => {}
            Err(error) => self.availability.record_connect_failure(error),
        }
        result
    }

    async fn recycle(
        &self,
        connection: &mut Connection,
        _: &Metrics,
    ) -> RecycleResult<ConnectError> {
        let is_old =
            connection.opened_at.elapsed() > Duration::from_secs(DATABASE_CONNECTION_SECONDS_MAX);
        if connection.client.is_closed()
            || is_old
            || connection.generation != self.generation.load(Ordering::Acquire)
        {
            return Err(RecycleError::message("the connection is closed, or has had its time"));
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct Pool {
    connections: managed::Pool<ConnectionManager>,
    limiter: ConnectionLimiter,
}

impl Pool {
    pub(super) fn new(config: PostgresConfig, time: Arc<DatabaseClock>) -> Result<Self, String> {
        let connect = config.target.connect_max();
        let manager = ConnectionManager {
            target: config.target,
            pooling: config.pooling,
            shared_statements: Mutex::new(None),
            migrate: config.migrate,
            time,
            is_migrated: AtomicBool::new(false),
            availability: Availability::default(),
            is_distributed: AtomicBool::new(false),
            generation: AtomicU64::new(0),
            servers: Mutex::default(),
        };
        let built = managed::Pool::builder(manager)
            .max_size(config.connections)
            // The connection that was used last is taken first, so that those that are not needed show.
            .queue_mode(QueueMode::Lifo)
            .runtime(Runtime::Tokio1)
            .wait_timeout(Some(Duration::from_millis(DATABASE_POOL_WAIT_MS_MAX)))
            .create_timeout(Some(connect))
            .recycle_timeout(Some(connect))
            .build();
        let connections = built.map_err(|error| error.to_string())?;
        Ok(Self { connections, limiter: ConnectionLimiter::new(config.connections) })
    }

    pub(super) async fn get(&self) -> Result<Lease, StoreError> {
        self.try_get().await.map_err(pool_error)
    }

    /// The same, with the reason as it is. Where the database takes no more connections, it waits for one of those that are open.
    pub(super) async fn try_get(&self) -> Result<Lease, managed::PoolError<ConnectError>> {
        let until = tokio::time::Instant::now() + Duration::from_millis(DATABASE_POOL_WAIT_MS_MAX);
        loop {
            let permit = self
                .limiter
                .acquire(until)
                .await
                .ok_or(managed::PoolError::Timeout(managed::TimeoutType::Wait))?;
            match self.connections.get().await {
                Ok(object) => {
                    return Ok(Lease {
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
                    tracing::debug!(%error, "a request waits for a connection that is open");
                    self.limiter.shrink(permit);
                }
                Err(error) => {
                    match &error {
                        managed::PoolError::Timeout(managed::TimeoutType::Create) => {
                            self.availability().record_connect_failure(&"connecting takes too long")
                        }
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

    /// Closes connections that were not needed for a while. Another node may wait for them.
    pub(super) fn trim(&self) {
        drop(self.connections.retain(|_, metrics| {
            metrics.last_used() < Duration::from_secs(DATABASE_UNUSED_SECONDS_MAX)
        }));
    }

    /// Whether a connection found the table sharded.
    pub(super) fn is_distributed(&self) -> bool {
        self.connections.manager().is_distributed.load(Ordering::Acquire)
    }

    pub(super) fn availability(&self) -> &Availability {
        &self.connections.manager().availability
    }

    /// Takes note of whether a transaction may write now. One that may not is looked at by new connections: they tell a primary that is
    /// read-only from a standby, which is left.
    pub(super) fn record_writable(&self, is_writable: bool) {
        if is_writable {
            self.availability().accepts_writes(true);
        } else if !self.availability().is_read_only() {
            self.connections.manager().invalidate_all();
        }
    }
}

/// A connection for as long as it is needed. Dropped in the middle of a transaction, or after a failure, it is closed: that undoes the
/// transaction, and what the server is working on is cancelled.
pub(super) struct Lease {
    object: Option<Object<ConnectionManager>>,
    must_close: bool,
    /// Set once a commit was sent: it is never cancelled, only left.
    is_committing: bool,
    pool: Pool,
    /// Dropped last: whose turn is next finds the connection in the pool.
    _permit: DatabasePermit,
}

impl Lease {
    pub(super) fn begin(&mut self) {
        self.must_close = true;
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.must_close
    }

    pub(super) fn commit(&mut self) {
        self.is_committing = true;
    }

    /// The transaction has ended, and the connection can be used again.
    pub(super) fn end(&mut self) {
        self.must_close = false;
    }

    /// Looks at an answer that `within` gave, before it is used.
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
                // Nobody must wait behind it.
                self.must_close = true;
                Err(QueryError::Store(
                    Reason::DatabaseUnavailable.caused_by("the database did not answer in time"),
                ))
            }
        }
    }

    /// Looks at an error in case it speaks of the connection, or of all of them.
    pub(super) fn inspect_error(&mut self, error: &Error) {
        let is_broken = is_broken(error);
        self.must_close |= is_broken;
        if !is_broken && error.code().is_some() {
            self.pool.availability().record_response();
        }
        // That a primary is read-only was found out when the connection was made, and no host was better.
        let is_expected = self.is_read_only
            && self.opened_at.elapsed() < Duration::from_millis(DATABASE_READ_ONLY_RECHECK_MS);
        if invalidates_pool(error) && !(is_read_only(error) && is_expected) {
            self.must_close = true;
            self.pool.connections.manager().invalidate_all();
        }
    }
}

impl std::ops::Deref for Lease {
    type Target = Connection;

    #[expect(clippy::expect_used, reason = "it is taken out only by what consumes the lease")]
    fn deref(&self) -> &Connection {
        self.object.as_ref().expect("a lease holds its connection")
    }
}

impl Drop for Lease {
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

/// Undoes a transaction, so that its connection can be used again.
pub(super) async fn roll_back(mut lease: Lease) {
    let result = with_response_timeout(lease.client.batch_execute("ROLLBACK")).await;
    if lease.check_result(result).is_ok() {
        lease.end();
    }
}

/// Runs a statement on a connection of its own; once more where the connection broke. For what may be done twice.
macro_rules! retried {
    ($shared:expr, $lease:ident => $query:expr) => {{
        let mut is_second = false;
        loop {
            let mut $lease = $shared.pool.get().await?;
            // Dropped before the answer is there, the lease ends the statement.
            $lease.begin();
            let answer = $crate::database::connection::with_response_timeout($query).await;
            $lease.end();
            match $lease.check_result(answer) {
                Ok(answer) => break Ok(answer),
                Err(fault) if !is_second && fault.is_retryable_read() => is_second = true,
                Err(fault) => break Err(fault.into_store_error()),
            }
        }
    }};
}
pub(super) use retried;
