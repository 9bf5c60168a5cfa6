//! Numbered schema migrations, which the first connection runs or checks. All migrations run in one
//! transaction that also holds an advisory lock, so nodes that start at the same time wait for each
//! other.
//!
//! The last migration enables field TTLs (`field_ttls.rs`). It runs only for a new store or on
//! request, because nodes of earlier versions may still be using an existing store.

use std::time::{Duration, Instant};

use kvstore_storage::OpenError;
use refinery_core::{
    AsyncMigrate, Migration, Runner, Target,
    error::Kind,
    traits::r#async::{AsyncQuery, AsyncTransaction},
};
use tokio_postgres::{Client, Error, error::SqlState};

use super::{
    config::{MigrationPolicy, PostgresConfig},
    error::{SchemaError, describe_error, open_error, schema_error},
    limits::{
        DATABASE_MIGRATION_LOCK_MS_MAX, DATABASE_MIGRATION_PAUSE_MS, DATABASE_MIGRATION_WAIT_MS_MAX,
    },
    qualifier::SchemaQualifier,
    row_security::RowAccess,
    table_lock::{
        LOCK_OUT_FEED_VACUUM, LOCK_OUT_VACUUM, SET_VACUUM_LOCK_TIMEOUT, begin_with_schema_lock,
    },
    target::EstablishedConnection,
};

/// All migrations. A released migration must never be changed, so add a new one instead.
const MIGRATIONS: &[(&str, &str)] = &[
    ("V1__entries", include_str!("migrations/V1__entries.sql")),
    ("V2__fence", include_str!("migrations/V2__fence.sql")),
    ("V3__media_types", include_str!("migrations/V3__media_types.sql")),
    ("V4__change_feed", CHANGE_FEED),
    ("V5__publications", PUBLICATIONS),
    ("V6__field_ttls", include_str!("migrations/V6__field_ttls.sql")),
];
/// The oldest schema version on which a node can run. It lacks only field TTLs.
pub const REQUIRED_SCHEMA: i32 = 5;
const CHANGE_FEED: &str = include_str!("migrations/V4__change_feed.sql");
const PUBLICATIONS: &str = include_str!("migrations/V5__publications.sql");

/// PostgreSQL 13 added the 64-bit transaction IDs that the change feed needs.
const SERVER_VERSION_MIN: i32 = 130_000;

/// Drops the change feed's triggers and empties its tables, which invalidates all cursors. It first
/// takes the advisory lock that `kv_advance()` uses. Otherwise it could deadlock with that
/// function, which locks the tables in a different order than writers do.
pub(super) const DISABLE_CHANGE_FEED: &str = "SELECT pg_advisory_xact_lock(1802920804, \
    'kv_commits'::regclass::oid::int); DROP TRIGGER IF EXISTS kv_inserted ON kv; DROP TRIGGER IF \
    EXISTS kv_updated ON kv; TRUNCATE kv_changes, kv_commits";

/// Whether to enable field TTLs in an existing store. A new store always gets them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SchemaGoal {
    Required,
    WithFieldTtls,
}

fn runner() -> Result<Runner, SchemaError> {
    let migrations = MIGRATIONS
        .iter()
        .map(|(name, sql)| Migration::unapplied(name, sql))
        .collect::<Result<Vec<_>, _>>();
    Ok(Runner::new(&migrations.map_err(|error| SchemaError::Failed(error.to_string()))?))
}

pub(super) fn supported_version() -> i32 {
    runner().map(|runner| newest(&runner)).unwrap_or_default()
}

fn newest(runner: &Runner) -> i32 {
    runner.get_migrations().iter().map(Migration::version).max().unwrap_or_default()
}

/// Returns the schema version of the database, or 0 if it has no schema.
pub(super) async fn current_version(client: &Client) -> Result<i32, SchemaError> {
    let sql = "SELECT coalesce(max(version), 0) FROM refinery_schema_history";
    match client.query_typed_one(sql, &[]).await {
        Ok(row) => row.try_get(0).map_err(|error| SchemaError::Failed(describe_error(&error))),
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Ok(0),
        Err(error) => Err(schema_error(&error)),
    }
}

/// Connects and migrates the schema. Returns the number of migrations that ran.
pub(crate) async fn migrate(config: PostgresConfig, goal: SchemaGoal) -> Result<usize, OpenError> {
    let EstablishedConnection { client, driver, .. } =
        config.target.connect().await.map_err(open_error)?;
    let driver_task = tokio::spawn(driver);

    let wait = Duration::from_millis(DATABASE_MIGRATION_WAIT_MS_MAX);
    let ran = match RowAccess::check(&client, &SchemaQualifier::default()).await {
        Ok(RowAccess::Hidden(causes)) => Err(SchemaError::HiddenRows(causes)),
        Ok(_) => ensure(&client, MigrationPolicy::Run, goal, wait).await,
        Err(error) => Err(schema_error(&error)),
    };

    driver_task.abort();
    ran.map_err(open_error)
}

/// Ensures that the schema has reached `goal`, and returns the number of migrations that ran.
/// Waits for about `wait` for other sessions that are migrating or using the tables.
pub(super) async fn ensure(
    client: &Client,
    migrate: MigrationPolicy,
    goal: SchemaGoal,
    wait: Duration,
) -> Result<usize, SchemaError> {
    let supported = newest(&runner()?);
    let needed = match goal {
        SchemaGoal::Required => REQUIRED_SCHEMA,
        SchemaGoal::WithFieldTtls => supported,
    };

    let found = current_version(client).await?;
    if found > supported {
        return Err(SchemaError::Newer { found, supported });
    }

    // The functions can be missing from a recent schema, because `pg_dump -t` omits them.
    let is_recent = found >= needed;
    if is_recent && has_functions(client).await? {
        return Ok(0);
    }

    if migrate == MigrationPolicy::Check {
        return Err(if is_recent {
            SchemaError::MissingFunctions
        } else {
            SchemaError::Older { found, needed }
        });
    }

    check_server_version(client).await?;
    change_schema(client, wait, || run_migrations(client, goal)).await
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

/// Runs `change` in one transaction that holds the advisory lock. Waits for about `wait` for other
/// sessions that are migrating or using the tables.
pub(super) async fn change_schema<T, F: Future<Output = Result<T, SchemaError>>>(
    client: &Client,
    wait: Duration,
    change: impl Fn() -> F,
) -> Result<T, SchemaError> {
    let deadline = Instant::now() + wait;
    begin_with_schema_lock(client, deadline).await?;

    let changed = retry_while_locked(client, deadline, change).await;
    let end = if changed.is_ok() { "COMMIT" } else { "ROLLBACK" };
    let ended = client.batch_execute(end).await;

    // An error from the change takes precedence over one from ending the transaction.
    let changed = changed?;
    ended?;
    Ok(changed)
}

/// Runs `change` once the tables are not locked. Reads queue behind a change that is waiting for a
/// lock, so each attempt waits only briefly and then lets them proceed. The advisory lock is held
/// throughout, because otherwise the nodes would take turns blocking reads.
async fn retry_while_locked<T, F: Future<Output = Result<T, SchemaError>>>(
    client: &Client,
    deadline: Instant,
    change: impl Fn() -> F,
) -> Result<T, SchemaError> {
    client.batch_execute("SAVEPOINT unchanged").await?;

    loop {
        let attempt = async {
            limit_lock_waits(client).await?;
            change().await
        };
        let error = match attempt.await {
            Err(SchemaError::Locked(error)) if Instant::now() < deadline => error,
            result => return result,
        };

        tracing::debug!(error, "the tables are in use, so the migration will be retried");
        client.batch_execute("ROLLBACK TO SAVEPOINT unchanged").await?;
        tokio::time::sleep(Duration::from_millis(DATABASE_MIGRATION_PAUSE_MS)).await;
    }
}

/// Locks out autovacuum, and then sets a short lock timeout for the change itself. PostgreSQL
/// interrupts autovacuum only after `deadlock_timeout`, so a short wait alone could always fail.
async fn limit_lock_waits(client: &Client) -> Result<(), Error> {
    lock_out_vacuum(client, "kv", LOCK_OUT_VACUUM).await?;
    lock_out_vacuum(client, "kv_changes", LOCK_OUT_FEED_VACUUM).await?;

    let set_timeout = format!("SET LOCAL lock_timeout = {DATABASE_MIGRATION_LOCK_MS_MAX}");
    client.batch_execute(&set_timeout).await
}

/// Runs the statement `lock` if `table` exists.
async fn lock_out_vacuum(client: &Client, table: &str, lock: &str) -> Result<(), Error> {
    let sql = format!("SELECT to_regclass('{table}') IS NOT NULL");
    let exists: bool = client.query_typed_one(&sql, &[]).await?.try_get(0)?;
    if exists {
        client.batch_execute(&format!("{SET_VACUUM_LOCK_TIMEOUT}; {lock}")).await?;
    }
    Ok(())
}

async fn run_migrations(client: &Client, goal: SchemaGoal) -> Result<usize, SchemaError> {
    let mut applied = migrate_to(client, Target::Version(REQUIRED_SCHEMA)).await?;

    // The store is new if this transaction has applied the first migration. The version that was
    // read before the lock cannot tell this, because a node of an earlier version may have created
    // the tables since.
    let is_new_store = applied.contains(&1);
    if is_new_store || goal == SchemaGoal::WithFieldTtls {
        applied.extend(migrate_to(client, Target::Latest).await?);
    }

    let ran = applied.len();
    if has_functions(client).await? {
        return Ok(ran);
    }

    // A dump of selected tables omits the functions and therefore loses the triggers. Repeat the
    // parts of the migrations that create them, which are all of `PUBLICATIONS` and the end of
    // `CHANGE_FEED`, from the definition of `kv_advance` on.
    let start = CHANGE_FEED.find("CREATE FUNCTION kv_advance");
    let Some(create_function) = start.and_then(|start| CHANGE_FEED.get(start..)) else {
        return Err(SchemaError::Failed("the migrations do not define kv_advance".into()));
    };

    let repair = format!(
        "{DISABLE_CHANGE_FEED}; {PUBLICATIONS} SET LOCAL citus.enable_ddl_propagation = off; \
         DROP FUNCTION IF EXISTS kv_advance; {create_function}"
    );
    client.batch_execute(&repair).await?;

    // The repair counts as a migration, so that the caller does not report an unchanged schema.
    Ok(ran.max(1))
}

/// Runs the missing migrations up to `target`, and returns their versions.
async fn migrate_to(client: &Client, target: Target) -> Result<Vec<i32>, SchemaError> {
    let run = runner()?.set_target(target).run_async(&mut InTransaction(client)).await;
    let report = run.map_err(|error| match error.kind() {
        Kind::Connection(_, cause) => match cause.downcast_ref::<Error>() {
            Some(cause) => schema_error(cause),
            None => SchemaError::Failed(error.to_string()),
        },
        _ => SchemaError::Failed(error.to_string()),
    })?;

    Ok(report.applied_migrations().iter().map(Migration::version).collect())
}

/// Returns whether the functions of the change feed exist.
pub(super) async fn has_functions(client: &Client) -> Result<bool, SchemaError> {
    let sql = "SELECT (to_regproc('kv_capture'), to_regproc('kv_advance')) IS NOT NULL";
    Ok(client.query_typed_one(sql, &[]).await?.try_get(0)?)
}

/// Lets refinery run inside the transaction that holds the advisory lock. By default, it would
/// start a transaction for each migration.
struct InTransaction<'a>(&'a Client);

impl AsyncTransaction for InTransaction<'_> {
    type Error = Error;

    async fn execute<'a, T: Iterator<Item = &'a str> + Send + 'a>(
        &'a mut self,
        statements: T,
    ) -> Result<usize, Error> {
        let mut count = 0;
        for statement in statements {
            self.0.batch_execute(statement).await?;
            count += 1;
        }
        Ok(count)
    }
}

impl AsyncQuery<Vec<Migration>> for InTransaction<'_> {
    /// Returns the migrations that the database has applied. `history` is refinery's query for
    /// them.
    async fn query(&mut self, history: &str) -> Result<Vec<Migration>, Error> {
        let rows = self.0.query_typed(history, &[]).await?;
        let own_migrations: Vec<_> = MIGRATIONS
            .iter()
            .filter_map(|(name, sql)| Migration::unapplied(name, sql).ok())
            .collect();

        let mut applied = Vec::with_capacity(rows.len());
        for row in rows {
            // The columns are `version`, `name`, `applied_on` and `checksum`.
            let version: i32 = row.try_get(0)?;
            let name: &str = row.try_get(1)?;
            let checksum: &str = row.try_get(3)?;

            let matching_migration = own_migrations.iter().find(|migration| {
                migration.version() == version && migration.checksum().to_string() == checksum
            });
            // If the database has a migration that this build does not know, pass it to refinery
            // with its version but without statements, so that refinery rejects it as divergent.
            let migration = match matching_migration {
                Some(migration) => Some(migration.clone()),
                None => Migration::unapplied(&format!("V{version}__{name}"), "").ok(),
            };
            if let Some(migration) = migration {
                applied.push(migration);
            }
        }

        Ok(applied)
    }
}

impl AsyncMigrate for InTransaction<'_> {}
