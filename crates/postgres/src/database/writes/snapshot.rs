//! Reads the snapshot against which a *commit group* is evaluated. A commit group is a list of
//! write batches that are committed together. Each batch gets one revision from a PostgreSQL
//! sequence, and that revision must be higher than the revisions of the rows that it replaces.
//!
//! One round trip of pipelined statements reads the rows, the idempotency records and the clock,
//! and allocates revisions. If the group patches values, another round trip reads those values.

use std::collections::HashMap;

use kvstore_storage::{StoreError, long_work};
use kvstore_types::{IdempotencyRecord, Revision, WriteBatch};
use tokio_postgres::Row;

use super::{
    commit::roll_back_after_error,
    plan::DatabaseSnapshot,
    snapshot_request::{LockMode, SnapshotRequest, SnapshotResponse},
};
use crate::database::{
    errors::query::{AttemptFailure, QueryError, conflict},
    pool::{
        connection::with_response_timeout,
        pooled_connection::{PooledConnection, roll_back},
    },
    rows::{self, CLOCK_MICROS, CLOCK_SERVER, micros},
    shared::{PostgresState, RevisionSource},
};

/// The column of `allocate_revisions.sql` that contains the new revisions.
const ALLOCATED_REVISIONS: usize = 4;

impl PostgresState {
    /// Reads the state that a group depends on. Also returns the connection, which holds the locks.
    pub(crate) async fn snapshot(
        &self,
        batches: &[&WriteBatch],
        lock_mode: LockMode,
    ) -> Result<(PooledConnection, DatabaseSnapshot), AttemptFailure> {
        let request = SnapshotRequest::new(batches);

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
        let build = async { self.build_snapshot(&response) };
        let mut snapshot =
            long_work::run(|| is_long, build).await.map_err(AttemptFailure::Final)?;

        let greatest_stored = snapshot.rows.values().map(|stored| stored.header.revision).max();
        if self.may_reissue_revisions(&snapshot, greatest_stored, &response.allocation)? {
            self.skip_issued_revisions(pooled, greatest_stored.unwrap_or_default()).await?;
            // This makes the caller retry with new revisions.
            return Err(conflict());
        }

        match self.patched_values(&mut pooled, batches, &snapshot.rows).await {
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

    fn build_snapshot(&self, response: &SnapshotResponse) -> Result<DatabaseSnapshot, StoreError> {
        let SnapshotResponse { headers, records, allocation } = response;

        let clock: i64 = rows::column(allocation, CLOCK_MICROS)?;
        let now = self.time.read(allocation, CLOCK_MICROS)?;
        let server = rows::number(allocation, CLOCK_SERVER)?;
        self.record_server(server);

        let revisions = sorted_revisions(allocation)?;
        let rows = rows::stored_by_key(headers)?;
        let records = records.iter().map(idempotency_record).collect::<Result<_, _>>()?;

        Ok(DatabaseSnapshot {
            now,
            rows,
            values: HashMap::new(),
            records,
            revisions,
            server,
            latest_arrival: clock.saturating_add(micros(self.arrival_max)),
        })
    }

    /// Returns whether the snapshot's new revisions may have been issued before. This is the case
    /// if one of them does not exceed `greatest_stored`, or if this node has not yet checked the
    /// sequence on this server for a rollback (`revisions.rs`).
    fn may_reissue_revisions(
        &self,
        snapshot: &DatabaseSnapshot,
        greatest_stored: Option<Revision>,
        allocation: &Row,
    ) -> Result<bool, AttemptFailure> {
        // There is one revision for each batch, and a group is never empty.
        let Some(&lowest_allocated) = snapshot.revisions.iter().min() else { return Ok(true) };
        if greatest_stored.is_some_and(|greatest| lowest_allocated <= greatest) {
            return Ok(true);
        }

        let source = RevisionSource::from_row(allocation).map_err(AttemptFailure::Final)?;
        Ok(!self.is_verified_source(source))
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

        self.advance_revisions(greatest_stored).await
    }
}

fn sorted_revisions(allocation: &Row) -> Result<Vec<Revision>, StoreError> {
    let numbers: Vec<i64> = rows::column(allocation, ALLOCATED_REVISIONS)?;
    let mut revisions: Vec<_> =
        numbers.into_iter().map(|number| Revision(number.unsigned_abs())).collect();
    revisions.sort_unstable();
    Ok(revisions)
}

/// Decodes a row of `read_idempotency.sql` into an idempotency key and its record.
fn idempotency_record(row: &Row) -> Result<(String, IdempotencyRecord), StoreError> {
    let encoded = rows::column(row, 1)?;
    let key = rows::column(row, 0)?;
    let record = IdempotencyRecord::decode(encoded)
        .map_err(|error| StoreError::Corrupt(format!("an idempotency record: {error}")))?;
    Ok((key, record))
}
