//! Reads when keys were last written, from their entries and their tombstones (C39).

use std::time::Duration;

use kvstore_storage::{LastWrites, StoreError};
use kvstore_types::Key;

use crate::database::{
    limits::TOMBSTONE_SECONDS,
    pool::{ConnectionPool, pooling_mode::TransactionKind, retried},
    rows,
};

pub(crate) async fn read_last_writes(
    pool: &ConnectionPool,
    keys: &[Key],
) -> Result<LastWrites, StoreError> {
    let names: Vec<&str> = keys.iter().map(Key::as_str).collect();
    let found = retried!(pool, pooled => pooled.with_session_settings(
        TransactionKind::Snapshot,
        pooled.query(&pooled.statements.headers, &[&names]),
    ))?;
    let stored = rows::stored_by_key(&found)?;

    let revisions = keys.iter().map(|key| stored.get(key)?.last_write()).collect();
    // A tombstone's time starts before its commit, by at most half of its lifetime.
    Ok(LastWrites { revisions, remembered_for: Duration::from_secs(TOMBSTONE_SECONDS / 2) })
}
