//! The statements with which `group_snapshot.rs` reads the state that a group of write batches
//! depends on. One round trip reads the rows, the idempotency records and the clock, and allocates
//! one revision for each batch.
//!
//! The rows are read first. A missing idempotency record was therefore also missing when the rows
//! were read, and the new revisions are higher than those of the rows.

use futures_util::future::try_join_all;
use kvstore_types::WriteBatch;
use tokio_postgres::{Error, Row, types::ToSql};

use crate::database::{
    pool::{connection::DatabaseConnection, pooling_mode::TransactionKind},
    rows::bigint,
};

/// The locks that a group acquires before it reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockMode {
    /// No locks. The first writer to commit wins.
    Optimistic,
    /// Locks on the group's rows, so that no other writer can commit first.
    Rows,
}

/// The parameters of the statements that read a snapshot.
pub(super) struct SnapshotRequest<'a> {
    /// The keys of all batches, sorted and without duplicates.
    keys: Vec<&'a str>,
    idempotency_keys: Vec<&'a str>,
    /// The number of revisions to allocate, which is one for each batch.
    revision_count: i64,
}

/// The rows that those statements return.
pub(super) struct SnapshotResponse {
    pub(crate) headers: Vec<Row>,
    pub(super) records: Vec<Row>,
    /// The row of `allocate_revisions.sql`, which also contains a clock reading.
    pub(super) allocation: Row,
}

impl<'a> SnapshotRequest<'a> {
    pub(crate) fn new(batches: &[&'a WriteBatch]) -> Self {
        let items = batches.iter().flat_map(|batch| batch.items());
        let mut keys: Vec<_> = items.map(|item| item.key.as_str()).collect();
        keys.sort_unstable();
        keys.dedup();

        let idempotency_keys = batches
            .iter()
            .filter_map(|batch| batch.idempotency())
            .map(|(key, _)| key.as_str())
            .collect();

        Self { keys, idempotency_keys, revision_count: bigint(batches.len() as u64) }
    }

    /// Pipelines the statements. They are sent in the order in which `try_join!` lists them.
    pub(crate) async fn send(
        &self,
        connection: &DatabaseConnection,
        lock_mode: LockMode,
    ) -> Result<SnapshotResponse, Error> {
        let statements = &*connection.statements;
        let read_headers = statements.headers.for_keys(self.keys.len());
        let keys: [&(dyn ToSql + Sync); 1] = [&self.keys];
        let revision_count: [&(dyn ToSql + Sync); 1] = [&self.revision_count];

        let ((), headers, records, allocation) = tokio::try_join!(
            biased;
            self.acquire_locks(connection, lock_mode),
            connection.query(&read_headers, &keys),
            self.read_records(connection),
            connection.query_one(&statements.allocate_revisions, &revision_count)
        )?;
        Ok(SnapshotResponse { headers, records, allocation })
    }

    /// Begins a transaction and locks the rows, unless the group is optimistic.
    async fn acquire_locks(
        &self,
        connection: &DatabaseConnection,
        lock_mode: LockMode,
    ) -> Result<(), Error> {
        if lock_mode == LockMode::Optimistic {
            return Ok(());
        }

        let begin = connection.begin_transaction(TransactionKind::Write);
        // If an operator has enabled caching for the revision sequence, the revisions that this
        // session has cached may be too low.
        let discard_cache = connection.client.batch_execute("DISCARD SEQUENCES");
        tokio::try_join!(biased; begin, discard_cache, lock_rows(connection, &self.keys)).map(drop)
    }

    async fn read_records(&self, connection: &DatabaseConnection) -> Result<Vec<Row>, Error> {
        if self.idempotency_keys.is_empty() {
            return Ok(Vec::new());
        }
        connection.query(&connection.statements.read_idempotency, &[&self.idempotency_keys]).await
    }
}

/// Locks rows in key order, like every other writer, to avoid deadlocks.
async fn lock_rows(connection: &DatabaseConnection, keys: &[&str]) -> Result<(), Error> {
    let statements = &connection.statements;
    if !connection.is_distributed {
        let lock = statements.lock_rows.for_keys(keys.len());
        return connection.execute(&lock, &[&keys]).await.map(drop);
    }

    // One statement can only lock rows in a single shard.
    let locks =
        keys.iter().map(|key| async { connection.execute(&statements.lock_row, &[key]).await });
    try_join_all(locks).await.map(drop)
}
