//! Table-level locks. All waits for them are short, because later reads and writes queue behind a
//! statement that is waiting for a conflicting lock.

use std::time::{Duration, Instant};

use tokio_postgres::{Client, Error, types::Type};

use crate::database::{
    errors::connect::SchemaError,
    limits::{DATABASE_IDLE_IN_TRANSACTION_MS_MAX, DATABASE_MIGRATION_POLL_MS},
};

/// The advisory lock key. It is "kvstore" in ASCII, which no other program is likely to use.
const ADVISORY_LOCK_KEY: i64 = 0x006b_7673_746f_7265;

/// Sets a lock timeout that is long enough for PostgreSQL to interrupt a conflicting autovacuum,
/// which it does after `deadlock_timeout`. The lock timeout must exceed `deadlock_timeout`, or it
/// would always expire first.
pub(crate) const SET_VACUUM_LOCK_TIMEOUT: &str = "SELECT set_config('lock_timeout', (2 * \
    setting::bigint)::text, true) FROM pg_settings WHERE name = 'deadlock_timeout'";

/// Locks out autovacuum until the transaction ends. This lock mode does not block reads or writes,
/// even while the statement is waiting for the lock. A stronger lock acquired afterwards does not
/// have to wait for autovacuum.
pub(crate) const LOCK_OUT_VACUUM: &str = "LOCK TABLE kv IN SHARE UPDATE EXCLUSIVE MODE";
/// The same lock for the tables of the change feed.
pub(super) const LOCK_OUT_FEED_VACUUM: &str =
    "LOCK TABLE kv_changes, kv_commits IN SHARE UPDATE EXCLUSIVE MODE";

/// Begins a transaction that holds the advisory lock for schema changes. The lock belongs to the
/// transaction, because behind a pooler a session-level lock could stay with a session that this
/// client no longer has.
pub(crate) async fn begin_with_schema_lock(
    client: &Client,
    deadline: Instant,
) -> Result<(), SchemaError> {
    loop {
        let has_begun = try_begin(client).await?;
        if has_begun {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(SchemaError::Transient(
                "timed out waiting for another node to migrate the tables".into(),
            ));
        }

        // No lock is held and no transaction is open during this pause.
        tokio::time::sleep(Duration::from_millis(DATABASE_MIGRATION_POLL_MS)).await;
    }
}

/// Begins a transaction and tries to acquire the lock. Rolls back and returns `false` if another
/// session holds it.
async fn try_begin(client: &Client) -> Result<bool, Error> {
    let begin = format!(
        "BEGIN; SET LOCAL idle_in_transaction_session_timeout = \
         {DATABASE_IDLE_IN_TRANSACTION_MS_MAX}"
    );
    client.batch_execute(&begin).await?;

    let try_lock = "SELECT pg_try_advisory_xact_lock($1)";
    let row = client.query_typed_one(try_lock, &[(&ADVISORY_LOCK_KEY, Type::INT8)]).await?;
    let is_acquired: bool = row.try_get(0)?;

    if !is_acquired {
        client.batch_execute("ROLLBACK").await?;
    }
    Ok(is_acquired)
}
