//! Opens and configures the connections of the pool. Each connection has a task that counts the
//! server's warnings, because a warning during a commit means that the outcome is unknown. Aborting
//! that task closes the socket immediately.
//!
//! In *session* mode, a connection keeps its server session, with its settings and prepared
//! statements. A *transaction pooler*, such as PgBouncer, may use another session for each
//! transaction. The table is *distributed* if the Citus extension has sharded it across workers.
//!
//! Row-level security could make stored keys look missing, so a connection is refused if rows are
//! hidden from its role. An open connection detects a later change in one of three ways:
//!
//! - In session mode, the setting `row_security = off` makes its statements fail.
//! - Behind a transaction pooler, a *guard* clause in each query makes the query fail.
//! - If the role is already subject to policies, or the table is sharded and behind a transaction
//!   pooler, neither method works. `recycle` then repeats the check periodically.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use deadpool::managed::{self, Metrics, RecycleError, RecycleResult};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_postgres::{
    AsyncMessage, Client, Error,
    error::Severity,
    types::{ToSql, Type},
};

use super::{
    availability::{DatabaseAvailability, report_fsync_off},
    cancel::CancelOnDrop,
    config::{MigrationPolicy, PostgresConfig},
    connection::DatabaseConnection,
    distribute::is_distributed,
    error::{ConnectError, SchemaError},
    feed_switch::has_triggers,
    limits::{
        DATABASE_CONNECTION_SECONDS_MAX, DATABASE_IDLE_IN_TRANSACTION_MS_MAX, DATABASE_LOCK_MS_MAX,
        DATABASE_POLICY_RECHECK_MS, DATABASE_START_WAIT_MS_MAX, DATABASE_STATEMENT_MS_MAX,
    },
    pooling::{BeginStatements, PoolingMode},
    qualifier::SchemaQualifier,
    row_security::RowAccess,
    schema::{self, SchemaGoal},
    statements::Statements,
    target::{ConnectTarget, ConnectionDriver, EstablishedConnection},
    time::PostgresStoreClock,
};

/// Opens connections and decides which ones can be reused.
pub(super) struct ConnectionManager {
    pub(super) target: ConnectTarget,
    pooling: PoolingMode,
    /// Unprepared statements that all connections share in transaction pooling mode.
    shared_statements: Mutex<Option<Arc<Statements>>>,
    migrate: MigrationPolicy,
    time: Arc<PostgresStoreClock>,
    is_migrated: AtomicBool,
    pub(super) availability: DatabaseAvailability,
    pub(super) is_distributed: AtomicBool,
    /// Whether the change feed's triggers existed when this node last checked.
    pub(super) is_feed_on: AtomicBool,
    /// Set once this node has seen that field TTLs are enabled.
    pub(super) has_field_ttls: AtomicBool,
    /// Incremented to invalidate all existing connections when they may be connected to the wrong
    /// server.
    generation: AtomicU64,
    /// The server incarnations seen so far. An incarnation is one run of a database server, and is
    /// identified by its start time in microseconds.
    servers: Mutex<Vec<i64>>,
}

impl ConnectionManager {
    pub(super) fn new(config: PostgresConfig, time: Arc<PostgresStoreClock>) -> Self {
        Self {
            target: config.target,
            pooling: config.pooling,
            shared_statements: Mutex::new(None),
            migrate: config.migrate,
            time,
            is_migrated: AtomicBool::new(false),
            availability: DatabaseAvailability::default(),
            is_distributed: AtomicBool::new(false),
            is_feed_on: AtomicBool::new(true),
            has_field_ttls: AtomicBool::new(false),
            generation: AtomicU64::new(0),
            servers: Mutex::default(),
        }
    }

    async fn connect(&self) -> Result<DatabaseConnection, ConnectError> {
        let generation = self.generation.load(Ordering::Acquire);
        let EstablishedConnection { client, driver, is_read_only } = self.target.connect().await?;
        let warnings = Arc::new(AtomicUsize::new(0));
        let task = tokio::spawn(drive(driver, Arc::clone(&warnings))).abort_handle();

        // The guard cancels the setup statements if this future is dropped during `prepare`.
        let mut cancel_guard = CancelOnDrop {
            session: Some((client.cancel_token(), task.clone())),
            target: &self.target,
        };
        let prepared = self.prepare(&client).await;
        cancel_guard.session = None;
        let PreparedSession { server, is_distributed, statements, begin, notices_hidden_rows } =
            prepared?;

        // This connection must survive the invalidation that it causes, so it adopts the new
        // generation.
        let generation = self.invalidate_if_new_server(server).unwrap_or(generation);
        self.availability.record_writable(!is_read_only);

        let opened_at = Instant::now();
        Ok(DatabaseConnection {
            client,
            statements,
            pooling: self.pooling,
            begin,
            is_distributed,
            is_read_only,
            warnings,
            task,
            opened_at,
            generation,
            policies_checked_at: (!notices_hidden_rows).then_some(opened_at),
        })
    }

    /// Migrates the schema if necessary and configures the session.
    async fn prepare(&self, client: &Client) -> Result<PreparedSession, ConnectError> {
        let shared_statements = self.shared_statements.lock().clone();
        let schema = shared_statements.map(|shared| shared.schema.clone()).unwrap_or_default();

        // This comes first, because a hidden schema version would lead to new, empty tables.
        let is_unrestricted = self.check_row_access(client, &schema).await?;
        self.migrate_once(client).await?;
        let server = self.configure_session(client, &schema, is_unrestricted).await?;

        let (is_distributed, is_feed_on) =
            tokio::try_join!(is_distributed(client, &schema), has_triggers(client, &schema))?;
        self.is_feed_on.store(is_feed_on, Ordering::Release);
        if is_distributed {
            self.record_distributed();
        }
        self.detect_field_ttls(client, &schema).await?;

        // Behind a transaction pooler, hidden rows are detected by a guard clause in each query
        // (`row_security.rs`). Citus would evaluate that clause on its workers, which lack most of
        // the tables.
        let can_detect_policies = self.pooling == PoolingMode::Session || !is_distributed;
        let notices_hidden_rows = is_unrestricted && can_detect_policies;
        let statements = self.statements(client, notices_hidden_rows).await?;

        let mut begin = BeginStatements::new(self.pooling);
        if is_distributed {
            let setting = client.query_typed_one("SHOW synchronous_commit", &[]).await?;
            begin.extend_to_workers(setting.try_get(0)?);
        }

        Ok(PreparedSession { server, is_distributed, statements, begin, notices_hidden_rows })
    }

    /// Migrates or checks the schema, unless an earlier connection has done so.
    async fn migrate_once(&self, client: &Client) -> Result<(), SchemaError> {
        if self.is_migrated.load(Ordering::Acquire) {
            return Ok(());
        }

        let wait = Duration::from_millis(DATABASE_START_WAIT_MS_MAX);
        let ran = schema::ensure(client, self.migrate, SchemaGoal::Required, wait).await?;
        if ran > 0 {
            tracing::info!(migrations = ran, "the database schema was created or migrated");
        }

        self.is_migrated.store(true, Ordering::Release);
        Ok(())
    }

    /// Lets a node support field TTLs from its first request on, if they are enabled.
    async fn detect_field_ttls(
        &self,
        client: &Client,
        schema: &SchemaQualifier,
    ) -> Result<(), Error> {
        if self.has_field_ttls.load(Ordering::Acquire) {
            return Ok(());
        }

        let sql = schema.qualify(include_str!("sql/has_field_ttls.sql"));
        let is_enabled = client.query_typed_one(&sql, &[]).await?.try_get(0)?;
        self.has_field_ttls.fetch_or(is_enabled, Ordering::AcqRel);
        Ok(())
    }

    fn record_distributed(&self) {
        let was_distributed = self.is_distributed.swap(true, Ordering::AcqRel);
        if !was_distributed {
            tracing::info!("the table is distributed, so multi-key reads do not share a snapshot");
        }
    }

    /// Fails if rows are hidden from the role. Returns whether no policy applies to it at all.
    async fn check_row_access(
        &self,
        client: &Client,
        schema: &SchemaQualifier,
    ) -> Result<bool, ConnectError> {
        let access = RowAccess::check(client, schema).await?;

        self.availability.record_hidden_rows(matches!(access, RowAccess::Hidden(_)));
        match access {
            RowAccess::Hidden(causes) => {
                // The cached plans of other connections may not reflect the change yet.
                self.invalidate_all();
                Err(SchemaError::HiddenRows(causes).into())
            }
            RowAccess::Unrestricted => Ok(true),
            RowAccess::AllowedByPolicies => Ok(false),
        }
    }

    /// Returns the statements for a new connection. A session prepares its own. With transaction
    /// pooling, all connections share one unprepared set, which is rebuilt if `has_guards` changes.
    async fn statements(
        &self,
        client: &Client,
        has_guards: bool,
    ) -> Result<Arc<Statements>, Error> {
        if self.pooling == PoolingMode::Session {
            return Statements::prepare(client).await.map(Arc::new);
        }

        let shared_statements = self.shared_statements.lock().clone();
        let statements = match shared_statements {
            Some(shared) if shared.has_guards == has_guards => return Ok(shared),
            Some(shared) => Arc::new(shared.to_unprepared(shared.schema.clone(), has_guards)),
            None => Statements::describe(client, has_guards).await?,
        };
        Ok(Arc::clone(self.shared_statements.lock().insert(statements)))
    }

    /// Invalidates existing connections if `server` has not been seen before, and returns the new
    /// generation. An unseen incarnation is a new primary or a restarted server, and the old
    /// primary may still respond if it was not shut down. All incarnations are remembered, so that
    /// connections are not invalidated repeatedly if several servers accept writes at the same
    /// time.
    fn invalidate_if_new_server(&self, server: i64) -> Option<u64> {
        let mut servers = self.servers.lock();
        if servers.contains(&server) {
            return None;
        }

        servers.push(server);
        let is_first_server = servers.len() == 1;
        if is_first_server {
            return None;
        }

        let previous_generation = self.generation.fetch_add(1, Ordering::AcqRel);
        Some(previous_generation + 1)
    }

    /// Sets the session's timeouts and makes its commits synchronous, except with transaction
    /// pooling, where each transaction applies these settings itself. Also reads the saved time,
    /// and returns the server incarnation.
    async fn configure_session(
        &self,
        client: &Client,
        schema: &SchemaQualifier,
        is_unrestricted: bool,
    ) -> Result<i64, Error> {
        // With `row_security = off`, a policy that is added later makes statements fail instead of
        // hiding rows. A role that is already subject to policies keeps it on, because all of its
        // statements would otherwise fail.
        let row_security = if is_unrestricted { "off" } else { "on" };
        let limits =
            [DATABASE_STATEMENT_MS_MAX, DATABASE_LOCK_MS_MAX, DATABASE_IDLE_IN_TRANSACTION_MS_MAX]
                .map(|ms| format!("{ms}ms"));
        let [statement, lock, idle] = &limits;

        let row = match self.pooling {
            PoolingMode::Session => {
                let values: [&(dyn ToSql + Sync); 4] = [statement, lock, idle, &row_security];
                let parameters = values.map(|value| (value, Type::TEXT));
                client
                    .query_typed_one(include_str!("sql/begin_connection.sql"), &parameters)
                    .await?
            }
            PoolingMode::Transaction => {
                let sql = schema.qualify(include_str!("sql/begin_pooled.sql"));
                client.query_typed_one(&sql, &[]).await?
            }
        };

        self.time.observe_saved(row.try_get("store_time")?);
        if row.try_get::<_, &str>("fsync")? == "off" {
            report_fsync_off("the database");
        }
        row.try_get("server")
    }

    /// Invalidates all existing connections. Each one is closed once it is no longer in use.
    pub(super) fn invalidate_all(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}

/// The properties and statements of a newly configured session.
struct PreparedSession {
    /// The server incarnation.
    server: i64,
    is_distributed: bool,
    statements: Arc<Statements>,
    begin: BeginStatements,
    /// Whether statements fail if row-level security starts to apply.
    notices_hidden_rows: bool,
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
        // Any query may have to open a connection, so its future contains this one. Without the
        // box, every query's future would reserve space for three copies of the `connect` future.
        let connection = Box::pin(self.connect()).await?;
        self.availability.record_response();
        Ok(connection)
    }

    async fn recycle(
        &self,
        connection: &mut DatabaseConnection,
        _: &Metrics,
    ) -> RecycleResult<ConnectError> {
        let is_old =
            connection.opened_at.elapsed() > Duration::from_secs(DATABASE_CONNECTION_SECONDS_MAX);
        let is_invalidated = connection.generation != self.generation.load(Ordering::Acquire);
        if connection.client.is_closed() || is_old || is_invalidated {
            return Err(RecycleError::message("the connection is closed or has expired"));
        }

        if let Some(checked_at) = &mut connection.policies_checked_at
            && checked_at.elapsed() > Duration::from_millis(DATABASE_POLICY_RECHECK_MS)
        {
            *checked_at = Instant::now();
            let check = self.check_row_access(&connection.client, &connection.statements.schema);
            let Ok(access) = timeout(self.target.connect_timeout_total(), check).await else {
                connection.task.abort();
                self.invalidate_all();
                return Err(RecycleError::message("the database did not respond in time"));
            };
            access?;
        }

        Ok(())
    }
}
