//! Checks the version of the database schema, and decides which migrations to run. The first
//! connection of a node and `kvstore migrate` call `ensure`.

mod change;
pub(super) mod distribute;
pub(super) mod feed_switch;
mod migration_runner;
pub(super) mod routing_marker;
pub(super) mod table_lock;
pub(super) mod web_access;

use std::time::Duration;

use kvstore_storage::OpenError;
use tokio_postgres::{Client, error::SqlState};

use self::{
    change::change_schema,
    migration_runner::{CHANGE_FEED, PUBLICATIONS, newest_version, run_missing},
    routing_marker::MARKER_NAME,
    web_access::close_in_transaction,
};
use super::{
    config::{MigrationPolicy, PostgresConfig},
    connect::target::EstablishedConnection,
    errors::{
        classify::describe_error,
        connect::{SchemaError, open_error, schema_error},
    },
    limits::DATABASE_MIGRATION_WAIT_MS_MAX,
    statements::{qualifier::SchemaQualifier, row_security::RowAccess},
};

/// PostgreSQL 13 added the 64-bit transaction IDs that the change feed needs.
const SERVER_VERSION_MIN: i32 = 130_000;

/// Drops the change feed's triggers and empties its tables, which invalidates all cursors. It first
/// takes the advisory lock that `kv_advance()` uses. Otherwise it could deadlock with that
/// function, which locks the tables in a different order than writers do.
pub(super) const DISABLE_CHANGE_FEED: &str = "SELECT pg_advisory_xact_lock(1802920804, \
    'kv_commits'::regclass::oid::int); DROP TRIGGER IF EXISTS kv_inserted ON kv; DROP TRIGGER IF \
    EXISTS kv_updated ON kv; TRUNCATE kv_changes, kv_commits";

pub(super) fn supported_version() -> i32 {
    newest_version().unwrap_or_default()
}

/// Returns the version of the database's last migration, or 0 if it has no schema.
pub(super) async fn current_version(client: &Client) -> Result<i32, SchemaError> {
    let sql = format!(
        "SELECT coalesce(max(version), 0) FROM refinery_schema_history WHERE name <> '{MARKER_NAME}'"
    );
    match client.query_typed_one(&sql, &[]).await {
        Ok(row) => row.try_get(0).map_err(|error| SchemaError::Failed(describe_error(&error))),
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Ok(0),
        Err(error) => Err(schema_error(&error)),
    }
}

/// Connects and migrates the schema. Returns the number of migrations that ran.
pub(crate) async fn migrate(config: PostgresConfig) -> Result<usize, OpenError> {
    let EstablishedConnection { client, driver, .. } =
        config.connect().await.map_err(open_error)?;
    let driver_task = tokio::spawn(driver);

    let wait = Duration::from_millis(DATABASE_MIGRATION_WAIT_MS_MAX);
    let ran = match RowAccess::check(&client, &SchemaQualifier::default()).await {
        Ok(RowAccess::Hidden(causes)) => Err(SchemaError::HiddenRows(causes)),
        Ok(_) => ensure(&client, MigrationPolicy::Run, wait).await,
        Err(error) => Err(schema_error(&error)),
    };

    driver_task.abort();
    ran.map_err(open_error)
}

/// Ensures that the schema is up to date, and returns the number of migrations that ran.
/// Waits for about `wait` for other sessions that are migrating or using the tables.
pub(super) async fn ensure(
    client: &Client,
    migrate: MigrationPolicy,
    wait: Duration,
) -> Result<usize, SchemaError> {
    let supported = newest_version()?;
    let found = current_version(client).await?;
    if found > supported {
        return Err(SchemaError::Newer { found, supported });
    }

    // The functions can be missing from a recent schema, because `pg_dump -t` omits them.
    let is_recent = found == supported;
    if is_recent && has_functions(client).await? {
        return Ok(0);
    }

    if migrate == MigrationPolicy::Check {
        return Err(if is_recent {
            SchemaError::MissingFunctions
        } else {
            SchemaError::Older { found, needed: supported }
        });
    }

    check_server_version(client).await?;
    change_schema(client, wait, || run_migrations(client)).await
}

async fn check_server_version(client: &Client) -> Result<(), SchemaError> {
    let sql = "SELECT current_setting('server_version_num')::int";
    let version: i32 = client.query_typed_one(sql, &[]).await?.try_get(0)?;
    if version >= SERVER_VERSION_MIN {
        return Ok(());
    }

    Err(SchemaError::Failed(
        "this version of kvstore needs PostgreSQL 13 or later; upgrade the database first".into(),
    ))
}

async fn run_migrations(client: &Client) -> Result<usize, SchemaError> {
    let mut applied = run_missing(client).await?;
    if !has_functions(client).await? {
        recreate_functions(client).await?;
        // The repair counts as a migration, so that the caller does not report an unchanged schema.
        applied = applied.max(1);
    }

    close_in_transaction(client, &SchemaQualifier::default()).await?;
    Ok(applied)
}

/// A dump of selected tables omits the functions and therefore loses the triggers. This repeats the
/// parts of the migrations that create them, which are all of `PUBLICATIONS` and the end of
/// `CHANGE_FEED`, from the definition of `kv_advance` on.
async fn recreate_functions(client: &Client) -> Result<(), SchemaError> {
    let start = CHANGE_FEED.find("CREATE FUNCTION kv_advance");
    let Some(create_function) = start.and_then(|start| CHANGE_FEED.get(start..)) else {
        return Err(SchemaError::Failed("the migrations do not define kv_advance".into()));
    };

    let repair = format!(
        "{DISABLE_CHANGE_FEED}; {PUBLICATIONS} SET LOCAL citus.enable_ddl_propagation = off; \
         DROP FUNCTION IF EXISTS kv_advance; {create_function}"
    );
    Ok(client.batch_execute(&repair).await?)
}

/// Returns whether the functions of the change feed exist.
pub(super) async fn has_functions(client: &Client) -> Result<bool, SchemaError> {
    let sql = "SELECT (to_regproc('kv_capture'), to_regproc('kv_advance')) IS NOT NULL";
    Ok(client.query_typed_one(sql, &[]).await?.try_get(0)?)
}
