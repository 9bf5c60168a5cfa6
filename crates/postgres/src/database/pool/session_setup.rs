//! Prepares the server session of a new connection, for `manager.rs`. It checks the role
//! and the schema, applies the settings, detects the features of the table and prepares the
//! statements.
//!
//! Whether the session keeps its settings and prepared statements depends on the [`PoolingMode`].

use std::{
    borrow::Cow,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio_postgres::{
    Client, Error,
    types::{ToSql, Type},
};

use super::{
    availability::report_fsync_off,
    pooling_mode::{BeginStatements, DISABLED_PLANS, PoolingMode},
    state::PoolState,
};
use crate::database::{
    config::{MigrationPolicy, PostgresConfig, Routing},
    errors::connect::{ConnectError, SchemaError},
    limits::{
        DATABASE_IDLE_IN_TRANSACTION_MS_MAX, DATABASE_LOCK_MS_MAX, DATABASE_START_WAIT_MS_MAX,
        DATABASE_STATEMENT_MS_MAX,
    },
    schema::{
        self,
        distribute::is_distributed,
        feed_switch::has_triggers,
        routing_marker::{check_citus_version, check_routing, stored_routing},
    },
    statements::{
        Statements,
        guards::Guards,
        layout::{TableLayout, without_coordinator_tables},
        qualifier::SchemaQualifier,
        row_security::RowAccess,
    },
    store_clock::PostgresStoreClock,
};

pub(super) struct SessionSetup {
    /// Unprepared statements that all connections share in transaction pooling mode.
    shared_statements: Mutex<Option<Arc<Statements>>>,
    layout: TableLayout,
    migrate: MigrationPolicy,
    clock: Arc<PostgresStoreClock>,
    is_migrated: AtomicBool,
}

/// The properties and statements of a newly configured session.
pub(super) struct PreparedSession {
    /// The incarnation of the database server.
    pub(super) server: i64,
    pub(super) is_distributed: bool,
    pub(super) statements: Arc<Statements>,
    pub(super) begin: BeginStatements,
    /// Whether statements fail if row-level security starts to apply.
    pub(super) notices_hidden_rows: bool,
}

/// The row-level security policies of a role that can see all rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RolePolicies {
    None,
    AllowAllRows,
}

impl SessionSetup {
    pub(super) const fn new(
        config: &PostgresConfig,
        layout: TableLayout,
        clock: Arc<PostgresStoreClock>,
    ) -> Self {
        Self {
            shared_statements: Mutex::new(None),
            layout,
            migrate: config.migrate,
            clock,
            is_migrated: AtomicBool::new(false),
        }
    }

    /// Migrates the schema if necessary and configures the session.
    pub(super) async fn prepare(
        &self,
        client: &Client,
        pooling: PoolingMode,
        has_pooler: bool,
        pool: &PoolState,
    ) -> Result<PreparedSession, ConnectError> {
        let shared_statements = self.shared_statements.lock().clone();
        let schema = shared_statements.map(|shared| shared.schema.clone()).unwrap_or_default();

        // This comes first, because a hidden schema version would lead to new, empty tables.
        let policies = check_row_access(client, &schema, pool).await?;
        if self.layout == TableLayout::Worker {
            return self.prepare_on_worker(client, pooling, policies, pool).await;
        }
        self.migrate_once(client).await?;
        let server = self.configure_session(client, pooling, &schema, policies).await?;

        let (is_distributed, is_feed_on) =
            tokio::try_join!(is_distributed(client, &schema), has_triggers(client, &schema))?;
        pool.features.record_feed_on(is_feed_on);
        if is_distributed {
            pool.features.record_distributed();
        }

        // Behind a pooler, hidden rows and standbys are detected by guard clauses in each query
        // (`guards.rs`). Citus would evaluate those clauses on its workers, which lack most of the
        // tables and are not the servers that the pooler chooses.
        let has_session = pooling == PoolingMode::Session;
        let can_detect_policies = has_session || !is_distributed;
        let notices_hidden_rows = policies == RolePolicies::None && can_detect_policies;
        let guards = Guards {
            // Even a pooler that keeps sessions may send a session's reads to a standby.
            against_standby: (has_pooler || !has_session) && !is_distributed,
            against_hidden_rows: notices_hidden_rows && !has_session,
        };
        let statements = self.statements(client, pooling, guards).await?;

        let mut begin = BeginStatements::new(pooling);
        if is_distributed {
            let setting = client.query_typed_one("SHOW synchronous_commit", &[]).await?;
            begin.extend_to_workers(setting.try_get(0)?);
        }

        Ok(PreparedSession { server, is_distributed, statements, begin, notices_hidden_rows })
    }

    /// A worker's shards are ordinary tables, which have no schema version and no change feed.
    async fn prepare_on_worker(
        &self,
        client: &Client,
        pooling: PoolingMode,
        policies: RolePolicies,
        pool: &PoolState,
    ) -> Result<PreparedSession, ConnectError> {
        check_citus_version(client).await?;
        let server =
            self.configure_session(client, pooling, &SchemaQualifier::default(), policies).await?;
        client.batch_execute("SET citus.enable_manual_changes_to_shards = on").await?;
        pool.features.record_feed_on(false);

        Ok(PreparedSession {
            server,
            is_distributed: false,
            statements: self.statements(client, pooling, Guards::default()).await?,
            begin: BeginStatements::new(pooling),
            notices_hidden_rows: policies == RolePolicies::None,
        })
    }

    /// Migrates or checks the schema on the first connection. Later ones check only the routing.
    async fn migrate_once(&self, client: &Client) -> Result<(), SchemaError> {
        let is_routed = self.layout == TableLayout::Routed;
        let routing = if is_routed { Routing::Workers } else { Routing::Coordinator };
        if self.is_migrated.load(Ordering::Acquire) {
            // The store may have been switched while this node was paused. Any other problem is left to
            // the statements, which report it better.
            return match stored_routing(client).await {
                Ok(stored) if stored != routing => Ok(check_routing(client, routing).await?),
                _ => Ok(()),
            };
        }

        let wait = Duration::from_millis(DATABASE_START_WAIT_MS_MAX);
        let ran = schema::ensure(client, self.migrate, wait).await?;
        if ran > 0 {
            tracing::info!(migrations = ran, "the database schema was created or migrated");
        }

        check_routing(client, routing).await?;

        self.is_migrated.store(true, Ordering::Release);
        Ok(())
    }

    /// Sets the session's timeouts, restricts its plans and makes its commits synchronous, except
    /// with transaction pooling, where each transaction applies these settings itself. Also updates
    /// the store clock, and returns the start time of the server.
    async fn configure_session(
        &self,
        client: &Client,
        pooling: PoolingMode,
        schema: &SchemaQualifier,
        policies: RolePolicies,
    ) -> Result<i64, Error> {
        // With `row_security = off`, a policy that is added later makes statements fail instead of
        // hiding rows. A role that is already subject to policies keeps it on, because all of its
        // statements would otherwise fail.
        let row_security = match policies {
            RolePolicies::None => "off",
            RolePolicies::AllowAllRows => "on",
        };
        let limits =
            [DATABASE_STATEMENT_MS_MAX, DATABASE_LOCK_MS_MAX, DATABASE_IDLE_IN_TRANSACTION_MS_MAX]
                .map(|ms| format!("{ms}ms"));
        let [statement, lock, idle] = &limits;

        let row = match pooling {
            PoolingMode::Session => {
                let parameters: [(&(dyn ToSql + Sync), Type); 5] = [
                    (statement, Type::TEXT),
                    (lock, Type::TEXT),
                    (idle, Type::TEXT),
                    (&row_security, Type::TEXT),
                    (&DISABLED_PLANS.as_slice(), Type::TEXT_ARRAY),
                ];
                let mut sql = Cow::from(include_str!("../sql/begin_connection.sql"));
                if self.layout == TableLayout::Worker {
                    sql = without_coordinator_tables(&sql).into();
                }
                client.query_typed_one(&sql, &parameters).await?
            }
            PoolingMode::Transaction => {
                let sql = schema.qualify(include_str!("../sql/begin_pooled.sql"));
                client.query_typed_one(&sql, &[]).await?
            }
        };

        self.clock.observe_saved(row.try_get("store_time")?);
        if row.try_get::<_, &str>("fsync")? == "off" {
            report_fsync_off("the database");
        }
        row.try_get("server")
    }

    /// Returns the statements for a new connection. A session prepares its own. With transaction
    /// pooling, all connections share one unprepared set, which is rebuilt if the guards change.
    async fn statements(
        &self,
        client: &Client,
        pooling: PoolingMode,
        guards: Guards,
    ) -> Result<Arc<Statements>, Error> {
        if pooling == PoolingMode::Session {
            return Statements::prepare(client, &self.layout, guards).await.map(Arc::new);
        }

        let shared_statements = self.shared_statements.lock().clone();
        let statements = match shared_statements {
            Some(shared) if shared.guards == guards => return Ok(shared),
            Some(shared) => Arc::new(shared.to_unprepared(shared.schema.clone(), guards)),
            None => Statements::describe(client, guards).await?,
        };
        Ok(Arc::clone(self.shared_statements.lock().insert(statements)))
    }
}

/// Fails if row-level security hides rows from the role, because stored keys would look missing.
pub(super) async fn check_row_access(
    client: &Client,
    schema: &SchemaQualifier,
    pool: &PoolState,
) -> Result<RolePolicies, ConnectError> {
    let access = RowAccess::check(client, schema).await?;

    pool.availability.record_hidden_rows(matches!(access, RowAccess::Hidden(_)));
    match access {
        RowAccess::Hidden(causes) => {
            // The cached plans of other connections may not reflect the change yet.
            pool.invalidate_all();
            Err(SchemaError::HiddenRows(causes).into())
        }
        RowAccess::Unrestricted => Ok(RolePolicies::None),
        RowAccess::AllowedByPolicies => Ok(RolePolicies::AllowAllRows),
    }
}
