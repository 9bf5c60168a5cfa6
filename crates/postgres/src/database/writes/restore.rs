//! Restores entries with all their metadata in one transaction, provided that the store's last
//! revision is the expected one.
//!
//! The last revision is the last value issued by the sequence, and even a write that is rejected
//! uses up a value. A rejected write can therefore make a restore fail as if the store had changed,
//! which errs on the safe side.
//!
//! The restore locks the table and then checks the last revision. This check detects any write that
//! allocated its revision before the table was locked. All other writes are ordered after the
//! restore.
//!
//! Rejected writes do not count if the store has never held a row. They may have used up some
//! revisions, but no client has seen those revisions. Such a store therefore accepts a restore that
//! expects revision 0, as a new store does.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
    time::Duration,
};

use kvstore_storage::{CacheWriteGuard, RejectionReason, StoreError};
use kvstore_types::{
    Key, RestoreBatch, RestoreEvaluation, RestoreOutcome, Revision, Timestamp, evaluate_restore,
};
use tokio_postgres::{Error, Row, types::ToSql};

use super::{commit::commit_transaction, parameters::RowArrays, planned_key::FinalRow};
use crate::{
    boot_instant::BootInstant,
    database::{
        errors::query::{AttemptFailure, QueryError, is_contention},
        limits::{DATABASE_ATTEMPTS_MAX, DATABASE_LOCK_MS_MAX},
        pool::{
            ConnectionPool,
            connection::{DatabaseConnection, with_response_timeout},
            pooled_connection::PooledConnection,
            pooling_mode::TransactionKind,
        },
        revisions::RevisionSequence,
        rows::{self, CLOCK_MICROS, CLOCK_SERVER, StoredRow, bigint, micros},
        schema::table_lock::{LOCK_OUT_VACUUM, SET_VACUUM_LOCK_TIMEOUT},
        store_clock::PostgresStoreClock,
    },
};

/// Locks out all writers. Writers queue behind this lock, so any autovacuum is interrupted first to
/// keep the wait short. The first setting keeps Citus from forwarding these commands to its
/// workers.
static LOCK_TABLE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SET LOCAL citus.propagate_set_commands = 'none'; {SET_VACUUM_LOCK_TIMEOUT}; \
         {LOCK_OUT_VACUUM}; SET LOCAL lock_timeout = {DATABASE_LOCK_MS_MAX}; \
         LOCK TABLE kv IN SHARE ROW EXCLUSIVE MODE"
    )
});

pub(crate) struct Restorer {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
    revisions: Arc<RevisionSequence>,
    /// The maximum time between reading a write's snapshot and the write's arrival at the database.
    arrival_max: Duration,
}

impl Restorer {
    pub(crate) fn new(
        pool: &Arc<ConnectionPool>,
        clock: &Arc<PostgresStoreClock>,
        revisions: &Arc<RevisionSequence>,
        arrival_max: Duration,
    ) -> Self {
        Self {
            pool: Arc::clone(pool),
            clock: Arc::clone(clock),
            revisions: Arc::clone(revisions),
            arrival_max,
        }
    }

    /// Restores a batch. Nothing is written after `until`, because by then the other nodes may
    /// assume that this node can no longer write. If a Redis cache is in front of the store,
    /// `guard` keeps the batch's keys out of that cache during the restore.
    pub(crate) async fn restore(
        &self,
        batch: &RestoreBatch,
        until: BootInstant,
        guard: Option<&dyn CacheWriteGuard>,
    ) -> Result<RestoreOutcome, StoreError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.try_restore(batch, until, guard).await {
                Ok(outcome) => return Ok(outcome),
                // The expiry sweeper can delay the table lock. Attempts are few, because each one
                // also delays writers.
                Err(AttemptFailure::Retryable(error))
                    if is_contention(&error) && attempts < DATABASE_ATTEMPTS_MAX => {}
                Err(
                    AttemptFailure::Retryable(error)
                    | AttemptFailure::BatchSpecific(error)
                    | AttemptFailure::Final(error),
                ) => return Err(error),
            }
        }
    }

    async fn try_restore(
        &self,
        batch: &RestoreBatch,
        until: BootInstant,
        guard: Option<&dyn CacheWriteGuard>,
    ) -> Result<RestoreOutcome, AttemptFailure> {
        let mut pooled = self.pool.get().await.map_err(AttemptFailure::Final)?;
        pooled.mark_in_transaction();
        let result = with_response_timeout(lock_and_read(&pooled, batch)).await;
        let response = pooled.check_result(result)?;

        // The guard's protection holds only for the server incarnation in which it was created.
        let server = rows::number(&response.clock, CLOCK_SERVER).map_err(AttemptFailure::Final)?;
        let is_late = until < BootInstant::now();
        if is_late || guard.is_some_and(|guard| !guard.is_valid_for(server)) {
            return Err(AttemptFailure::Final(RejectionReason::DatabaseBusy.into()));
        }

        let state = self.locked_state(&response).map_err(AttemptFailure::Final)?;
        let evaluation = state.evaluate(batch);
        let rows = state.final_rows(&evaluation);

        if let Some(guard) = guard {
            // From here on, the cache must assume that the restore may take effect.
            guard.begin();
        }
        write_rows(&mut pooled, &rows, state.latest_arrival, evaluation.revision).await?;
        commit_transaction(pooled).await?;

        // The source may have issued later revisions, so the next ordinary write must skip them.
        self.revisions.forget_sources();
        self.revisions.record_applied(evaluation.revision);
        Ok(evaluation.outcome)
    }

    fn locked_state(&self, response: &LockResponse) -> Result<LockedState, StoreError> {
        let last_revision: i64 = rows::column(&response.last_revision, 0)?;
        let now = self.clock.read(&response.clock, CLOCK_MICROS)?.at;
        let clock: i64 = rows::column(&response.clock, CLOCK_MICROS)?;

        Ok(LockedState {
            stored: rows::stored_by_key(&response.headers)?,
            last_revision: Revision(last_revision.unsigned_abs()),
            is_unused: response.is_unused,
            now,
            latest_arrival: clock.saturating_add(micros(self.arrival_max)),
        })
    }
}

/// The rows that a restore reads once it has locked the table.
struct LockResponse {
    headers: Vec<Row>,
    last_revision: Row,
    clock: Row,
    is_unused: bool,
}

/// The state of the locked table, against which a batch is evaluated.
struct LockedState {
    stored: HashMap<Key, StoredRow>,
    last_revision: Revision,
    /// Whether the batch expects revision 0 and the table has never held a row.
    is_unused: bool,
    now: Timestamp,
    /// The time on the database's clock, in microseconds, after which nothing may be written.
    latest_arrival: i64,
}

impl LockedState {
    fn evaluate<'a>(&self, batch: &'a RestoreBatch) -> RestoreEvaluation<'a> {
        let current: Vec<_> = batch
            .items()
            .iter()
            .map(|item| self.stored.get(&item.key).and_then(StoredRow::entry))
            .collect();
        let last_used = if self.is_unused { Revision(0) } else { self.last_revision };

        // The database's clock serves as both the store's last timestamp and the proposed time.
        let last_stamp = self.now;
        let mut evaluation = evaluate_restore(batch, &current, last_used, last_stamp, self.now);
        if let RestoreOutcome::Restored { applied } = &mut evaluation.outcome {
            // The caller passes `applied` as the expected revision of its next batch. It must
            // therefore match the sequence, which may be ahead of the restored revisions and never
            // moves back.
            *applied = self.last_revision.max(*applied);
        }
        evaluation
    }

    /// Returns the rows to write, in key order.
    fn final_rows<'a>(&self, evaluation: &RestoreEvaluation<'a>) -> Vec<FinalRow<'a>> {
        let rows = evaluation.entries.iter().map(|item| FinalRow {
            key: &item.key,
            value: Some(&item.value),
            header: item.header,
            prior: self.stored.get(&item.key).map_or(Revision(0), |stored| stored.header.revision),
        });

        let mut rows: Vec<_> = rows.collect();
        rows.sort_unstable_by_key(|row| row.key);
        rows
    }
}

/// Begins a transaction, locks the table and reads what the batch depends on.
async fn lock_and_read(
    connection: &DatabaseConnection,
    batch: &RestoreBatch,
) -> Result<LockResponse, Error> {
    let statements = &*connection.statements;
    let keys: Vec<_> = batch.items().iter().map(|item| item.key.as_str()).collect();
    let key_params: [&(dyn ToSql + Sync); 1] = [&keys];

    connection.begin_transaction(TransactionKind::Write).await?;
    connection.client.batch_execute(&statements.schema.qualify(&LOCK_TABLE)).await?;

    let (headers, last_revision, clock, is_unused) = tokio::try_join!(
        connection.query(&statements.headers, &key_params),
        connection.query_one(&statements.last_revision, &[]),
        connection.query_one(&statements.clock, &[]),
        async { Ok(batch.expected() == Revision(0) && is_unused(connection).await?) },
    )?;
    Ok(LockResponse { headers, last_revision, clock, is_unused })
}

/// Returns whether the table has never held a row. This needs two statements, because the tables may
/// be stored on different machines.
async fn is_unused(connection: &DatabaseConnection) -> Result<bool, Error> {
    if connection.has_rows().await? {
        return Ok(false);
    }

    let sql = "SELECT EXISTS (SELECT 1 FROM kv_meta WHERE name = 'has_reclaimed')";
    let has_reclaimed = connection.query_bool(sql).await?;
    Ok(!has_reclaimed)
}

async fn write_rows(
    pooled: &mut PooledConnection,
    rows: &[FinalRow<'_>],
    latest_arrival: i64,
    highest_revision: Revision,
) -> Result<(), QueryError> {
    if rows.is_empty() {
        return Ok(());
    }

    let result = with_response_timeout(async {
        let statements = &pooled.statements;
        let mut written = 0;
        for chunk in RowArrays::in_chunks(rows, latest_arrival) {
            let count_row = pooled.query_one(&statements.upsert, &chunk.parameters()).await?;
            written += count_row.try_get::<_, i64>(0)?.unsigned_abs();
        }

        pooled.query_opt(&statements.advance_revision, &[&bigint(highest_revision.0)]).await?;
        Ok(written)
    })
    .await;

    let written = pooled.check_result(result)?;
    // The statement skips every row after `latest_arrival`, and any row whose revision is no longer
    // `prior`. A lower count therefore means that the restore is incomplete and must not commit.
    if written != rows.len() as u64 {
        return Err(QueryError::Store(RejectionReason::Contention.into()));
    }
    Ok(())
}
