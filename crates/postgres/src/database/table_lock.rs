//! Locks on whole tables, with short waits: reads and writes that come after a waiting lock wait behind it.

use std::time::{Duration, Instant};

use tokio_postgres::{Client, Error, types::Type};

use super::{
    error::{SchemaError, schema_error},
    limits::{DATABASE_IDLE_MS_MAX, DATABASE_MIGRATION_POLL_MS},
};

/// Any number that no other program is likely to lock: "kvstore" in ASCII.
const ADVISORY_LOCK_KEY: i64 = 0x006b_7673_746f_7265;

/// Lets a transaction wait for locks until PostgreSQL has interrupted an autovacuum that holds them, which it does after `deadlock_timeout`.
/// A limit as short as that ends first, time after time.
pub(super) const OUTWAIT_VACUUM: &str = "SELECT set_config('lock_timeout', (2 * setting::bigint)::text, true) FROM pg_settings WHERE name = 'deadlock_timeout'";

/// Locks the table against autovacuum alone, until the transaction ends. Reads and writes go on while this lock waits, and a stronger one
/// that follows has no autovacuum to wait for.
pub(super) const LOCK_OUT_VACUUM: &str = "LOCK TABLE kv IN SHARE UPDATE EXCLUSIVE MODE";

/// Begins a transaction under the lock that keeps all others from changing the tables. The lock is the transaction's: behind a pooler the
/// session may be another one after it, and would keep a lock of its own.
pub(super) async fn begin_with_schema_lock(
    client: &Client,
    deadline: Instant,
) -> Result<(), SchemaError> {
    while !try_begin(client).await.map_err(|error| schema_error(&error))? {
        if Instant::now() > deadline {
            return Err(SchemaError::ConnectionLost(
                "another node takes long to change the tables".into(),
            ));
        }
        // No lock is held meanwhile, and no transaction is open.
        tokio::time::sleep(Duration::from_millis(DATABASE_MIGRATION_POLL_MS)).await;
    }
    Ok(())
}

async fn try_begin(client: &Client) -> Result<bool, Error> {
    client
        .batch_execute(&format!(
            "BEGIN; SET LOCAL idle_in_transaction_session_timeout = {DATABASE_IDLE_MS_MAX}"
        ))
        .await?;
    let is_acquired: bool = client
        .query_typed_one(
            "SELECT pg_try_advisory_xact_lock($1)",
            &[(&ADVISORY_LOCK_KEY, Type::INT8)],
        )
        .await?
        .try_get(0)?;
    if !is_acquired {
        client.batch_execute("ROLLBACK").await?;
    }
    Ok(is_acquired)
}
