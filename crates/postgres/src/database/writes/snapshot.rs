//! Reads the snapshot against which a commit group is evaluated. Each batch gets one revision from
//! a PostgreSQL sequence, and that revision must be higher than the revisions of the rows that it
//! replaces.
//!
//! One round trip of pipelined statements reads the rows, the idempotency records and the clock,
//! and allocates revisions. If the group patches values, another round trip reads those values
//! (`patched_values.rs`).
//!
//! The rows are read first. A missing idempotency record was therefore also missing when the rows
//! were read, and the new revisions are higher than those of the rows.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use kvstore_storage::{Budget, StoreError, long_work};
use kvstore_types::{Revision, WriteBatch};
use tokio_postgres::{Error, Row, types::ToSql};

use super::{
    commit::roll_back_after_error,
    patched_values::read_patched_values,
    plan::GroupSnapshot,
    records::{RecordRequest, WriteRouting},
};
use crate::database::{
    config::PostgresConfig,
    errors::query::{AttemptFailure, QueryError, conflict},
    pool::{
        ConnectionPool,
        connection::{DatabaseConnection, with_response_timeout},
        pooled_connection::{PooledConnection, roll_back},
        pooling_mode::TransactionKind,
    },
    revisions::{RevisionSequence, RevisionSource, allocated_revisions},
    rows::{self, CLOCK_MICROS, CLOCK_SERVER, bigint, micros},
    store_clock::PostgresStoreClock,
};

/// The column of `allocate_revisions.sql` that says whether a node may hold a key lock.
const HAS_KEY_LOCKS: usize = 5;

/// The locks that a group acquires before it reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockMode {
    /// No locks. The first writer to commit wins.
    Optimistic,
    /// Locks on the group's rows, so that no other writer can commit first.
    Rows,
}

pub(super) struct SnapshotReader {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
    revisions: Arc<RevisionSequence>,
    routing: Option<Arc<dyn WriteRouting>>,
    budget: Budget,
    /// The maximum time between reading a write's snapshot and the write's arrival at the database.
    arrival_max: Duration,
}

impl SnapshotReader {
    pub(super) fn new(
        pool: &Arc<ConnectionPool>,
        clock: &Arc<PostgresStoreClock>,
        revisions: &Arc<RevisionSequence>,
        routing: Option<Arc<dyn WriteRouting>>,
        config: &PostgresConfig,
    ) -> Self {
        Self {
            pool: Arc::clone(pool),
            clock: Arc::clone(clock),
            revisions: Arc::clone(revisions),
            routing,
            budget: config.budget.clone(),
            arrival_max: config.arrival_max,
        }
    }

    /// Reads the state that a group depends on. Also returns the connection, which holds the locks.
    pub(super) async fn read(
        &self,
        batches: &[&WriteBatch],
        lock_mode: LockMode,
    ) -> Result<(PooledConnection, GroupSnapshot), AttemptFailure> {
        let request = SnapshotRequest::new(batches, self.routing.as_deref())
            .map_err(AttemptFailure::Final)?;

        let mut pooled = self.pool.get().await.map_err(AttemptFailure::Final)?;
        if lock_mode == LockMode::Rows {
            pooled.mark_in_transaction();
        }

        let result = with_response_timeout(request.send(&pooled, lock_mode)).await;
        let response = match pooled.check_result(result) {
            Ok(response) => response,
            Err(error) => return Err(roll_back_after_error(pooled, error).await),
        };

        let is_long = response.headers.len() >= long_work::ITEMS_MIN;
        let build = async { self.build_snapshot(&request.records, &response) };
        let mut snapshot =
            long_work::run(|| is_long, build).await.map_err(AttemptFailure::Final)?;

        let greatest_stored = snapshot.rows.values().map(|stored| stored.header.revision).max();
        if self.pool.is_for_shard()
            && let Some(routing) = &self.routing
        {
            let revisions =
                routing.take_revisions(batches.len(), greatest_stored.unwrap_or_default());
            snapshot.revisions = revisions.await.map_err(AttemptFailure::Final)?;
        } else if self.may_reissue_revisions(&snapshot, greatest_stored, &response.allocation)? {
            self.skip_issued_revisions(pooled, greatest_stored.unwrap_or_default()).await?;
            // This makes the caller retry with new revisions.
            return Err(conflict());
        }

        match read_patched_values(&mut pooled, &self.budget, batches, &snapshot.rows).await {
            Ok(values) => snapshot.values = values,
            Err(failure) => {
                // Do not wait for a rollback after `AttemptFailure::Final`, because the database
                // may have stopped responding. Dropping the connection ends the transaction.
                if pooled.in_transaction() && !matches!(failure, AttemptFailure::Final(_)) {
                    roll_back(pooled).await;
                }
                return Err(failure);
            }
        }

        Ok((pooled, snapshot))
    }

    fn build_snapshot(
        &self,
        record_request: &RecordRequest<'_>,
        response: &SnapshotResponse,
    ) -> Result<GroupSnapshot, StoreError> {
        let SnapshotResponse { headers, records, allocation } = response;

        let database_micros: i64 = rows::column(allocation, CLOCK_MICROS)?;
        let now = self.clock.read(allocation, CLOCK_MICROS)?;
        if !self.pool.is_for_shard() {
            self.clock.observe_write(now);
        }
        let server = rows::number(allocation, CLOCK_SERVER)?;
        self.pool.record_server(server);

        let revisions = allocated_revisions(allocation)?;
        let rows = rows::stored_by_key(headers)?;
        let records = record_request.decode(records)?;

        Ok(GroupSnapshot {
            now,
            rows,
            values: HashMap::new(),
            records,
            routes: record_request.routes(),
            revisions,
            server,
            latest_arrival: database_micros.saturating_add(micros(self.arrival_max)),
            has_key_locks: rows::column(allocation, HAS_KEY_LOCKS)?,
        })
    }

    /// Returns whether the snapshot's new revisions may have been issued before. This is the case
    /// if one of them does not exceed `greatest_stored`, or if this node has not yet checked the
    /// sequence on this server for a rollback (`revisions.rs`).
    fn may_reissue_revisions(
        &self,
        snapshot: &GroupSnapshot,
        greatest_stored: Option<Revision>,
        allocation: &Row,
    ) -> Result<bool, AttemptFailure> {
        // There is one revision for each batch, and a group is never empty.
        let Some(&lowest_allocated) = snapshot.revisions.iter().min() else { return Ok(true) };
        if greatest_stored.is_some_and(|greatest| lowest_allocated <= greatest) {
            return Ok(true);
        }

        let source = RevisionSource::from_row(allocation).map_err(AttemptFailure::Final)?;
        Ok(!self.revisions.is_verified(source, lowest_allocated))
    }

    /// Advances the sequence past `greatest_stored`. A session may still have lower values cached,
    /// until an attempt with `LockMode::Rows` discards them.
    async fn skip_issued_revisions(
        &self,
        pooled: PooledConnection,
        greatest_stored: Revision,
    ) -> Result<(), QueryError> {
        // Release the connection first, because advancing the sequence takes one from the pool.
        if pooled.in_transaction() {
            roll_back(pooled).await;
        } else {
            drop(pooled);
        }

        self.revisions.advance(greatest_stored).await
    }
}

/// The parameters of the statements that read a snapshot.
struct SnapshotRequest<'a> {
    /// The keys of all batches, sorted and without duplicates.
    keys: Vec<&'a str>,
    records: RecordRequest<'a>,
    /// The number of revisions to allocate, which is one for each batch.
    revision_count: i64,
}

/// The rows that those statements return.
struct SnapshotResponse {
    headers: Vec<Row>,
    records: Vec<Row>,
    /// The row of `allocate_revisions.sql`, which also contains a clock reading.
    allocation: Row,
}

impl<'a> SnapshotRequest<'a> {
    fn new(
        batches: &[&'a WriteBatch],
        routing: Option<&dyn WriteRouting>,
    ) -> Result<Self, StoreError> {
        let items = batches.iter().flat_map(|batch| batch.items());
        let mut keys: Vec<_> = items.map(|item| item.key.as_str()).collect();
        keys.sort_unstable();
        keys.dedup();

        let records = RecordRequest::new(batches, routing)?;
        Ok(Self { keys, records, revision_count: bigint(batches.len() as u64) })
    }

    /// Pipelines the statements. They are sent in the order in which `try_join!` lists them.
    async fn send(
        &self,
        connection: &DatabaseConnection,
        lock_mode: LockMode,
    ) -> Result<SnapshotResponse, Error> {
        let statements = &*connection.statements;
        let keys: [&(dyn ToSql + Sync); 1] = [&self.keys];
        // A group that has locked its rows must not wait for anything else.
        let checks_key_locks = lock_mode == LockMode::Optimistic;
        let allocation: [&(dyn ToSql + Sync); 2] = [&self.revision_count, &checks_key_locks];

        let ((), headers, records, allocation) = tokio::try_join!(
            biased;
            self.acquire_locks(connection, lock_mode),
            connection.query(&statements.headers, &keys),
            self.records.send(connection),
            connection.query_one(&statements.allocate_revisions, &allocation)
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
}

/// Locks rows in key order, like every other writer, to avoid deadlocks.
async fn lock_rows(connection: &DatabaseConnection, keys: &[&str]) -> Result<(), Error> {
    let statements = &connection.statements;
    if !connection.is_distributed {
        return connection.execute(&statements.lock_rows, &[&keys]).await.map(drop);
    }

    // One statement can only lock rows in a single shard.
    let locks =
        keys.iter().map(|key| async { connection.execute(&statements.lock_row, &[key]).await });
    try_join_all(locks).await.map(drop)
}
