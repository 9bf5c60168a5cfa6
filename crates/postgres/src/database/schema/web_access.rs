//! Closes the tables to the *web roles*, which are `PUBLIC`, `anon`, `anonymous` and `authenticated`.
//! Supabase and Neon serve requests from the internet under those names, and Supabase grants them
//! every new table by default.
//!
//! `sql/web_access.sql` lists the steps that remain. A transaction that creates tables takes those
//! steps before it commits, so a new table is never open. `kvstore migrate` and the nodes also take
//! them for existing tables, and report the ones that they cannot take.

use std::{
    collections::BTreeSet,
    fmt,
    time::{Duration, Instant},
};

use kvstore_storage::OpenError;
use tokio_postgres::{Client, Error, Row, types::Type};

use super::{distribute::is_distributed, table_lock::begin_with_schema_lock};
use crate::database::{
    config::PostgresConfig,
    connect::target::EstablishedConnection,
    errors::{
        classify::describe_error,
        connect::{SchemaError, open_error},
    },
    limits::{
        DATABASE_LOCK_MS_MAX, DATABASE_MIGRATION_WAIT_MS_MAX, WORKER_CHECK_MS_MAX,
        WORKER_CONNECT_MS_MAX,
    },
    statements::qualifier::SchemaQualifier,
};

const LIST_STEPS: &str =
    concat!(include_str!("../sql/needed_privileges.sql"), include_str!("../sql/web_access.sql"));

/// The access that web roles still have to the tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebAccess {
    steps: Vec<Step>,
    /// Whether this connection's own role is a web role.
    is_own_role: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Step {
    /// The web roles that lose access.
    roles: Vec<String>,
    sql: String,
    /// Whether this connection's role can take the step without losing a privilege that it needs.
    is_automatic: bool,
}

impl WebAccess {
    /// Says who has access.
    #[must_use]
    pub fn problem(&self) -> String {
        let roles: BTreeSet<_> = self.steps.iter().flat_map(|step| &step.roles).cloned().collect();
        format!("kvstore's tables are open to {}", Vec::from_iter(roles).join(", "))
    }

    /// Returns the SQL that ends the access, with an introduction.
    #[must_use]
    pub fn advice(&self) -> String {
        let first = if self.is_own_role { "give the nodes a separate role, and " } else { "" };
        let sql: Vec<_> = self.steps.iter().map(|step| step.sql.as_str()).collect();
        format!("{first}run this as the tables' owner or a superuser: {}", sql.join(" "))
    }

    /// Returns `None` if the tables are closed. It must not be called in a transaction.
    pub(crate) async fn find(
        client: &Client,
        schema: &SchemaQualifier,
    ) -> Result<Option<Self>, Error> {
        let mut steps = list_steps(client, schema, false).await?;
        // The shards have the same privileges as their table, so they would only repeat its steps.
        if steps.is_empty() && has_shards(client, schema).await? {
            steps = list_steps_for_workers(client, schema).await?;
        }
        if steps.is_empty() {
            return Ok(None);
        }

        let sql = "SELECT current_user IN ('anon', 'anonymous', 'authenticated')";
        let is_own_role = client.query_typed_one(sql, &[]).await?.try_get(0)?;
        Ok(Some(Self { steps, is_own_role }))
    }
}

impl fmt::Display for WebAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.problem(), self.advice())
    }
}

/// Connects and closes the existing tables. Returns the access that remains.
pub(crate) async fn close_tables(config: PostgresConfig) -> Result<Option<WebAccess>, OpenError> {
    let EstablishedConnection { client, driver, .. } =
        config.connect().await.map_err(open_error)?;
    let driver_task = tokio::spawn(driver);

    let wait = Duration::from_millis(DATABASE_MIGRATION_WAIT_MS_MAX);
    let remaining = close_existing(&client, &SchemaQualifier::default(), wait).await;

    driver_task.abort();
    remaining.map_err(open_error)
}

/// Closes the existing tables, and returns the access that remains. After an error, the connection
/// may still be in a transaction.
pub(crate) async fn close_existing(
    client: &Client,
    schema: &SchemaQualifier,
    wait: Duration,
) -> Result<Option<WebAccess>, SchemaError> {
    let access = WebAccess::find(client, schema).await?;
    if !access.iter().flat_map(|access| &access.steps).any(|step| step.is_automatic) {
        return Ok(access);
    }

    // Without the lock, nodes that start together would fail to change the same catalog rows.
    begin_with_schema_lock(client, Instant::now() + wait).await?;
    let timeouts = format!(
        "SET LOCAL lock_timeout = {DATABASE_LOCK_MS_MAX}; \
         SET LOCAL statement_timeout = {WORKER_CHECK_MS_MAX}"
    );
    client.batch_execute(&timeouts).await?;
    close_in_transaction(client, schema).await?;
    client.batch_execute("COMMIT").await?;

    Ok(WebAccess::find(client, schema).await?)
}

/// Takes the automatic steps in the current transaction, which must hold the schema lock. A step
/// that fails is left for the nodes to report.
pub(crate) async fn close_in_transaction(
    client: &Client,
    schema: &SchemaQualifier,
) -> Result<(), Error> {
    let has_shards = has_shards(client, schema).await?;
    let steps = list_steps(client, schema, has_shards).await?;

    for Step { sql, .. } in steps.iter().filter(|step| step.is_automatic) {
        client.batch_execute("SAVEPOINT step").await?;
        if let Err(error) = client.batch_execute(sql).await {
            tracing::debug!(sql, error = describe_error(&error), "failed to close a table");
            client.batch_execute("ROLLBACK TO SAVEPOINT step").await?;
        } else {
            tracing::info!(sql, "closed a table to web roles");
        }
        client.batch_execute("RELEASE SAVEPOINT step").await?;
    }
    Ok(())
}

async fn has_shards(client: &Client, schema: &SchemaQualifier) -> Result<bool, Error> {
    let sql = schema.qualify("SELECT to_regclass('kv') IS NOT NULL");
    let has_table: bool = client.query_typed_one(&sql, &[]).await?.try_get(0)?;
    Ok(has_table && is_distributed(client, schema).await?)
}

async fn list_steps(
    client: &Client,
    schema: &SchemaQualifier,
    includes_shards: bool,
) -> Result<Vec<Step>, Error> {
    let sql = schema.qualify(LIST_STEPS);
    let rows = client.query_typed(&sql, &[(&includes_shards, Type::BOOL)]).await?;
    rows.iter().map(read_step).collect()
}

async fn list_steps_for_workers(
    client: &Client,
    schema: &SchemaQualifier,
) -> Result<Vec<Step>, Error> {
    let begin = format!(
        "BEGIN; SET LOCAL jit = off; SET LOCAL statement_timeout = {WORKER_CHECK_MS_MAX}; \
         SET LOCAL citus.node_connection_timeout = {WORKER_CONNECT_MS_MAX}"
    );
    client.batch_execute(&begin).await?;

    let sql = include_str!("../sql/web_access_on_workers.sql");
    let table = schema.qualify("kv");
    let rows = client.query_typed(sql, &[(&table, Type::TEXT)]).await;
    client.batch_execute("ROLLBACK").await?;

    // A worker that does not respond is reported by the check of the workers.
    rows.unwrap_or_default().iter().map(read_step).collect()
}

fn read_step(row: &Row) -> Result<Step, Error> {
    Ok(Step { roles: row.try_get(0)?, sql: row.try_get(1)?, is_automatic: row.try_get(2)? })
}
