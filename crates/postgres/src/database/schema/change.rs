//! Runs a change of the schema while other nodes keep using the tables. The change runs in one
//! transaction that holds an advisory lock, so nodes that start at the same time wait for each
//! other.

use std::time::{Duration, Instant};

use tokio_postgres::{Client, Error};

use super::table_lock::{
    LOCK_OUT_FEED_VACUUM, LOCK_OUT_VACUUM, SET_VACUUM_LOCK_TIMEOUT, begin_with_schema_lock,
};
use crate::database::{
    errors::connect::SchemaError,
    limits::{DATABASE_MIGRATION_LOCK_MS_MAX, DATABASE_MIGRATION_PAUSE_MS},
};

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
