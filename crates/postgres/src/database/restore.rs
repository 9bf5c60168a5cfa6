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

use std::sync::LazyLock;

use kvstore_storage::{CacheWriteGuard, RejectionReason, StoreError};
use kvstore_types::{Key, RestoreBatch, RestoreOutcome, Revision, evaluate_restore};
use tokio_postgres::{Error, types::ToSql};

use super::{
    commit::commit_transaction,
    connection::{DatabaseConnection, with_response_timeout},
    error::{AttemptFailure, QueryError, is_contention},
    limits::{DATABASE_ATTEMPTS_MAX, DATABASE_LOCK_MS_MAX},
    parameters::RowArrays,
    plan::FinalRow,
    pool::PooledConnection,
    pooling::TransactionKind,
    rows::{self, StoredRow, bigint, micros},
    shared::PostgresState,
    table_lock::{LOCK_OUT_VACUUM, SET_VACUUM_LOCK_TIMEOUT},
};
use crate::boot_instant::BootInstant;

/// Locks out all writers. Writers queue behind this lock, so any autovacuum is interrupted first to
/// keep the wait short. Citus must not forward this message to its workers.
static LOCK_TABLE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SET LOCAL citus.propagate_set_commands = 'none'; {SET_VACUUM_LOCK_TIMEOUT}; \
         {LOCK_OUT_VACUUM}; SET LOCAL lock_timeout = {DATABASE_LOCK_MS_MAX}; \
         LOCK TABLE kv IN SHARE ROW EXCLUSIVE MODE"
    )
});

impl PostgresState {
    /// Restores a batch. Nothing is written after `until`, because by then the other nodes may
    /// assume that this node can no longer write.
    pub(super) async fn restore(
        &self,
        batch: &RestoreBatch,
        until: BootInstant,
        guard: Option<&dyn CacheWriteGuard>,
    ) -> Result<RestoreOutcome, StoreError> {
        let mut result = self.try_restore(batch, until, guard).await;
        // A sweep can delay the table lock. Attempts are few, because each one also delays writers.
        for _ in 1..DATABASE_ATTEMPTS_MAX {
            if matches!(&result, Err(AttemptFailure::Retryable(error)) if is_contention(error)) {
                result = self.try_restore(batch, until, guard).await;
            }
        }

        match result {
            Ok(outcome) => Ok(outcome),
            Err(
                AttemptFailure::Retryable(error)
                | AttemptFailure::BatchSpecific(error)
                | AttemptFailure::Final(error),
            ) => Err(error),
        }
    }

    async fn try_restore(
        &self,
        batch: &RestoreBatch,
        until: BootInstant,
        guard: Option<&dyn CacheWriteGuard>,
    ) -> Result<RestoreOutcome, AttemptFailure> {
        let mut pooled = self.pool.get().await.map_err(AttemptFailure::Final)?;
        let names: Vec<_> = batch.items().iter().map(|item| item.key.as_str()).collect();
        let key_params: [&(dyn ToSql + Sync); 1] = [&names];
        pooled.mark_in_transaction();
        let result = with_response_timeout(async {
            let (connection, statements) = (&*pooled, &*pooled.statements);
            connection.begin_transaction(TransactionKind::Write).await?;
            connection.client.batch_execute(&statements.schema.qualify(&LOCK_TABLE)).await?;
            tokio::try_join!(
                connection.query(&statements.headers, &key_params),
                connection.query_one(&statements.last_revision, &[]),
                connection.query_one(&statements.clock, &[]),
                async { Ok(batch.expected() == Revision(0) && is_unused(connection).await?) },
            )
        });
        let result = result.await;
        let (found, last, clock, is_unused) = pooled.check_result(result)?;
        let server = rows::number(&clock, 2).map_err(AttemptFailure::Final)?;
        if until < BootInstant::now() || guard.is_some_and(|guard| !guard.is_valid_for(server)) {
            return Err(AttemptFailure::Final(RejectionReason::DatabaseBusy.into()));
        }
        let last =
            Revision(rows::column::<i64>(&last, 0).map_err(AttemptFailure::Final)?.unsigned_abs());
        let now = self.time.read(&clock, 0).map_err(AttemptFailure::Final)?.at;
        let clock: i64 = rows::column(&clock, 0).map_err(AttemptFailure::Final)?;
        let stored = found.iter().map(|row| Ok((rows::key(row)?, rows::stored(row)?)));
        let stored: std::collections::HashMap<Key, StoredRow> =
            stored.collect::<Result<_, StoreError>>().map_err(AttemptFailure::Final)?;
        let current: Vec<_> = batch
            .items()
            .iter()
            .map(|item| stored.get(&item.key).and_then(StoredRow::entry))
            .collect();
        let last_used = if is_unused { Revision(0) } else { last };
        let mut evaluation = evaluate_restore(batch, &current, last_used, now, now);
        if let RestoreOutcome::Restored { applied } = &mut evaluation.outcome {
            // The caller passes `applied` as the expected revision of its next batch. It must
            // therefore match the sequence, which may be ahead of the restored revisions and never
            // moves back.
            *applied = last.max(*applied);
        }
        let prior =
            |key: &Key| stored.get(key).map_or(Revision(0), |stored| stored.header.revision);
        let mut rows: Vec<_> = evaluation
            .entries
            .iter()
            .map(|item| FinalRow {
                key: &item.key,
                value: Some(&item.value),
                header: item.header,
                prior: prior(&item.key),
            })
            .collect();
        rows.sort_unstable_by_key(|row| row.key);
        let latest_arrival = clock.saturating_add(micros(self.arrival_max));
        guard.iter().for_each(|guard| guard.begin());
        write_rows(&mut pooled, &rows, latest_arrival, evaluation.revision).await?;
        commit_transaction(pooled).await?;
        self.record_applied(evaluation.revision);
        Ok(evaluation.outcome)
    }
}

/// Returns whether the table has never held a row. This needs two statements, because the tables may
/// be stored on different machines.
async fn is_unused(connection: &DatabaseConnection) -> Result<bool, Error> {
    for sql in [
        "SELECT EXISTS (SELECT 1 FROM kv)",
        "SELECT EXISTS (SELECT 1 FROM kv_meta WHERE name = 'has_reclaimed')",
    ] {
        let sql = connection.statements.schema.qualify(sql);
        if connection.client.query_typed_one(&sql, &[]).await?.try_get(0)? {
            return Ok(false);
        }
    }
    Ok(true)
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
        let mut written = 0;
        for chunk in RowArrays::in_chunks(rows, latest_arrival) {
            let count_row =
                pooled.query_one(&pooled.statements.upsert, &chunk.parameters()).await?;
            written += count_row.try_get::<_, i64>(0)?.unsigned_abs();
        }
        pooled
            .query_opt(&pooled.statements.advance_revision, &[&bigint(highest_revision.0)])
            .await?;
        Ok(written)
    });
    let result = result.await;
    if pooled.check_result(result)? == rows.len() as u64 {
        return Ok(());
    }
    Err(QueryError::Store(RejectionReason::Contention.into()))
}
