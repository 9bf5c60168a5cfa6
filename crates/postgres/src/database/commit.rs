//! Reads the snapshot for a commit group, and runs the transaction that writes the group.
//!
//! Statements are pipelined in three round trips. The first reads the rows, the idempotency records
//! and the clock, and allocates revisions. The second has BEGIN, the upserts and a clock reading.
//! The third is COMMIT, after which the outcome is unknown unless the database gives a clear
//! response. A group that needs only one upsert is instead written by a single autocommit
//! statement.

use std::{collections::HashMap, time::Duration};

use futures_util::future::{join_all, try_join_all};
use kvstore_storage::{RejectionReason, StoreError, limits::COMMIT_WAIT_MS_MAX, long_work};
use kvstore_types::{IdempotencyRecord, Revision, WriteBatch};
use tokio::time::{error::Elapsed, timeout};
use tokio_postgres::{Error, Row, error::SqlState, types::ToSql};

use super::{
    connection::{DatabaseConnection, with_response_timeout},
    error::{
        AttemptFailure, QueryError, conflict, describe_error, is_broken, is_conflict,
        is_connection_lost,
    },
    parameters::{RecordArrays, RowArrays},
    plan::{CommitPlan, DatabaseSnapshot},
    pool::{PooledConnection, roll_back},
    pooling::TransactionKind,
    rows::{self, bigint, micros},
    shared::{PostgresState, RevisionSource},
};

/// The locks that a group acquires before it reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockMode {
    /// No locks. The first writer to commit wins.
    Optimistic,
    /// Locks on the group's rows, so that no other writer can commit first.
    Rows,
}

impl PostgresState {
    /// Reads the state that a group depends on. Rows are read before idempotency records and the
    /// clock. This guarantees that a missing record was also missing when the rows were read, and
    /// that newly allocated revisions are higher than those of the rows.
    pub(super) async fn snapshot(
        &self,
        batches: &[&WriteBatch],
        lock_mode: LockMode,
    ) -> Result<(PooledConnection, DatabaseSnapshot), AttemptFailure> {
        let mut keys: Vec<_> =
            batches.iter().flat_map(|batch| batch.items()).map(|item| item.key.as_str()).collect();
        keys.sort_unstable();
        keys.dedup();
        let idempotency_keys: Vec<_> = batches
            .iter()
            .filter_map(|batch| batch.idempotency())
            .map(|(key, _)| key.as_str())
            .collect();
        let batch_count = bigint(batches.len() as u64);
        let (key_params, count_params): ([&(dyn ToSql + Sync); 1], [&(dyn ToSql + Sync); 1]) =
            ([&keys], [&batch_count]);
        let mut pooled = self.pool.get().await.map_err(AttemptFailure::Final)?;
        if lock_mode == LockMode::Rows {
            pooled.mark_in_transaction();
        }
        let result = with_response_timeout(async {
            let (connection, statements) = (&*pooled, &*pooled.statements);
            let locked = async {
                if lock_mode == LockMode::Optimistic {
                    return Ok(());
                }
                let begin = connection.begin_transaction(TransactionKind::Write);
                // If an operator has enabled caching for the revision sequence, the revisions that
                // this session has cached may be too low.
                let discard_cache = connection.client.batch_execute("DISCARD SEQUENCES");
                tokio::try_join!(biased; begin, discard_cache, lock_rows(connection, &keys))
                    .map(drop)
            };
            let records = async {
                if idempotency_keys.is_empty() {
                    Ok(Vec::new())
                } else {
                    connection.query(&statements.read_idempotency, &[&idempotency_keys]).await
                }
            };
            let headers = statements.headers.for_keys(keys.len());
            tokio::try_join!(
                biased;
                locked,
                connection.query(&headers, &key_params),
                records,
                connection.query_one(&statements.allocate_revisions, &count_params)
            )
        });
        let result = result.await;
        let ((), rows, records, allocation) = match pooled.check_result(result) {
            Ok(results) => results,
            Err(error) => return Err(roll_back_after_error(pooled, error).await),
        };
        let build = async { self.build_snapshot(&rows, &records, &allocation) };
        let is_long = rows.len() >= long_work::ITEMS_MIN;
        let mut snapshot =
            long_work::run(|| is_long, build).await.map_err(AttemptFailure::Final)?;
        let greatest = snapshot.rows.values().map(|stored| stored.header.revision).max();
        let is_behind = snapshot.revisions.iter().min().copied() <= greatest;
        if is_behind
            || !self.is_verified_source(
                RevisionSource::from_row(&allocation).map_err(AttemptFailure::Final)?,
            )
        {
            if pooled.in_transaction() {
                roll_back(pooled).await;
            } else {
                drop(pooled);
            }
            // The allocated revisions may have been issued before, so advance the sequence and
            // retry. That does not help if the shared sequence is high enough but this session
            // still draws lower values from its sequence cache. In that case, a later attempt with
            // `LockMode::Rows` succeeds, because that mode also runs DISCARD SEQUENCES.
            self.advance_revisions(greatest.unwrap_or_default()).await?;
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

    fn build_snapshot(
        &self,
        rows: &[Row],
        records: &[Row],
        allocation: &Row,
    ) -> Result<DatabaseSnapshot, StoreError> {
        let clock: i64 = rows::column(allocation, 0)?;
        let now = self.time.read(allocation, 0)?;
        let server = rows::number(allocation, 2)?;
        self.record_server(server);
        let revisions: Vec<i64> = rows::column(allocation, 4)?;
        let mut revisions: Vec<_> =
            revisions.into_iter().map(|number| Revision(number.unsigned_abs())).collect();
        revisions.sort_unstable();
        let rows = rows
            .iter()
            .map(|row| Ok((rows::key(row)?, rows::stored(row)?)))
            .collect::<Result<HashMap<_, _>, StoreError>>()?;
        let record = |row: &Row| -> Result<(String, IdempotencyRecord), StoreError> {
            let record = IdempotencyRecord::decode(rows::column(row, 1)?);
            Ok((
                rows::column(row, 0)?,
                record.map_err(|error| {
                    StoreError::Corrupt(format!("an idempotency record: {error}"))
                })?,
            ))
        };
        let records = records.iter().map(record).collect::<Result<_, _>>()?;
        let latest_arrival = clock.saturating_add(micros(self.arrival_max));
        Ok(DatabaseSnapshot {
            now,
            rows,
            values: HashMap::new(),
            records,
            revisions,
            server,
            latest_arrival,
        })
    }

    /// Writes a plan in one transaction. Statements that reach the database after the snapshot's
    /// `latest_arrival` write nothing.
    pub(super) async fn commit(
        &self,
        mut pooled: PooledConnection,
        plan: &CommitPlan<'_>,
        snapshot: &DatabaseSnapshot,
    ) -> Result<(), AttemptFailure> {
        let (rows, records) = (plan.rows(), plan.records());
        let hidden = if self.pool.is_feed_on() { plan.hidden_changes() } else { Vec::new() };
        let mut chunks = RowArrays::in_chunks(&rows, snapshot.latest_arrival);
        let hidden = RowArrays::in_chunks(&hidden, snapshot.latest_arrival);
        let records = RecordArrays::build(&records);
        if let [chunk] = &chunks[..]
            && hidden.is_empty()
            && records.keys.is_empty()
            && plan.deadline.is_none()
            && !pooled.in_transaction()
            && !self.is_contended()
            && pooled.has_session_settings()
        {
            return self.write_autocommit(pooled, chunk).await;
        }
        if pooled.is_distributed && !records.keys.is_empty() {
            // An empty upsert forces a two-phase commit (see `distribute.rs`).
            chunks.push(RowArrays::build(&[], snapshot.latest_arrival));
        }
        let in_transaction = pooled.in_transaction();
        // The clock query also identifies the server, which is needed because a pooler may have
        // switched to a different server since the snapshot was read.
        let needs_clock = plan.deadline.is_some() || !pooled.has_session_settings();
        pooled.mark_in_transaction();
        let result = with_response_timeout(async {
            let (connection, statements) = (&*pooled, &*pooled.statements);
            let begin = async {
                if in_transaction {
                    Ok(())
                } else {
                    connection.begin_transaction(TransactionKind::Write).await
                }
            };
            let upserts = join_all(chunks.iter().map(|chunk| connection.upsert(chunk)));
            // Log the changes that the feed's triggers cannot see. Each insert draws a number from
            // the sequence that orders commits in the feed (see `feed/mod.rs`). The inserts run
            // after the upserts have locked the rows, so a later writer of the same key always
            // draws a higher number.
            let logged = join_all(hidden.iter().map(|chunk| async {
                connection.execute(&statements.feed_insert, &chunk.parameters()).await
            }));
            let records_written = async {
                if records.keys.is_empty() {
                    Ok(0)
                } else {
                    connection.execute(&statements.upsert_idempotency, &records.parameters()).await
                }
            };
            let clock = async {
                if needs_clock {
                    connection.query_opt(&statements.clock, &[]).await
                } else {
                    Ok(None)
                }
            };
            let (begin_result, upserts, logged, records_written, clock) =
                tokio::join!(biased; begin, upserts, logged, records_written, clock);
            // If only BEGIN failed, the statements after it were committed individually.
            let has_written = upserts.iter().any(Result::is_ok)
                || (!records.keys.is_empty() && records_written.is_ok());
            if begin_result.is_err() && has_written {
                return Ok(None);
            }
            begin_result?;
            let written = upserts.into_iter().sum::<Result<u64, _>>()?;
            logged.into_iter().try_for_each(|logged| logged.map(drop))?;
            Ok(Some((written + records_written?, clock?)))
        });
        let result = result.await;
        let result = match pooled.check_result(result) {
            Ok(result) => result,
            Err(error) => return Err(roll_back_after_error(pooled, error).await),
        };
        let Some((written, clock)) = result else {
            return Err(AttemptFailure::Final(RejectionReason::DatabaseUnavailable.outcome_unknown(
                "the database failed to begin the transaction but executed its statements; if you \
                 use a pooler in transaction mode, set --database-pooling transaction",
            )));
        };
        let expected = (rows.len() + records.keys.len()) as u64;
        if written != expected
            || self.is_plan_stale(plan, snapshot, clock.as_ref()).map_err(AttemptFailure::Final)?
        {
            roll_back(pooled).await;
            return Err(conflict());
        }

        commit_transaction(pooled).await
    }

    /// Writes rows with a single autocommit statement, which saves a round trip but cannot set
    /// per-transaction timeouts. A conflict makes the statement fail and adds an error to the
    /// server's log, so this path is avoided for a while after a conflict.
    async fn write_autocommit(
        &self,
        mut pooled: PooledConnection,
        rows: &RowArrays<'_>,
    ) -> Result<(), AttemptFailure> {
        let count = bigint(rows.keys.len() as u64);
        let mut parameters: Vec<&(dyn ToSql + Sync)> = rows.parameters().to_vec();
        parameters.push(&count);

        pooled.mark_in_transaction();
        pooled.mark_committing();
        let warnings = pooled.warnings();
        let query = pooled.query_one(&pooled.statements.upsert_autocommit, &parameters);

        match timeout(Duration::from_millis(COMMIT_WAIT_MS_MAX), query).await {
            // The statement failed and had no effect. That is not certain after a warning, which
            // may mean that a Citus worker committed anyway.
            Ok(Err(error))
                if error.code().is_some()
                    && !is_connection_lost(&error)
                    && !is_outcome_unknown(&error)
                    && pooled.warnings() == warnings =>
            {
                pooled.inspect_error(&error);
                pooled.mark_finished();

                if error.code() == Some(&SqlState::DIVISION_BY_ZERO) {
                    self.record_contention();
                    return Err(conflict());
                }
                Err(QueryError::Database(error).into())
            }
            result => commit_outcome(pooled, warnings, result.map(|written| written.map(drop))),
        }
    }

    /// Returns whether the write is late, an entry that the plan treats as live has expired, or the
    /// server differs from the one that served the snapshot. The rows are locked, so no reader can
    /// confirm an expiry between this check and the commit.
    fn is_plan_stale(
        &self,
        plan: &CommitPlan<'_>,
        snapshot: &DatabaseSnapshot,
        clock: Option<&Row>,
    ) -> Result<bool, StoreError> {
        let Some(clock) = clock else { return Ok(false) };
        let now = self.time.read(clock, 0)?.at;
        Ok(rows::number(clock, 2)? != snapshot.server
            || rows::column::<i64>(clock, 0)? > snapshot.latest_arrival
            || plan.deadline.is_some_and(|deadline| now >= deadline))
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

/// Rolls back the transaction if only a statement failed, so that the connection can be reused, and
/// converts the error.
async fn roll_back_after_error(pooled: PooledConnection, error: QueryError) -> AttemptFailure {
    let may_spare_some_keys = error.may_spare_some_keys(pooled.is_distributed);
    if error.is_statement_error() && pooled.in_transaction() {
        roll_back(pooled).await;
    }

    if may_spare_some_keys {
        AttemptFailure::BatchSpecific(error.into_store_error())
    } else {
        error.into()
    }
}

/// Commits the transaction. Nothing is retried after this point, unless the database reports a
/// rollback.
pub(super) async fn commit_transaction(mut pooled: PooledConnection) -> Result<(), AttemptFailure> {
    let warnings = pooled.warnings();
    pooled.mark_committing();
    let result =
        timeout(Duration::from_millis(COMMIT_WAIT_MS_MAX), pooled.client.batch_execute("COMMIT"))
            .await;
    commit_outcome(pooled, warnings, result)
}

/// Interprets the response to a commit.
fn commit_outcome(
    mut pooled: PooledConnection,
    warnings: usize,
    result: Result<Result<(), Error>, Elapsed>,
) -> Result<(), AttemptFailure> {
    let unknown = |reason: String| {
        AttemptFailure::Final(RejectionReason::DatabaseUnavailable.outcome_unknown(reason))
    };
    match result {
        Ok(Ok(())) if pooled.warnings() == warnings => {
            pooled.mark_finished();
            Ok(())
        }
        Ok(Ok(())) => Err(unknown(
            "the database issued a warning during the commit, so a standby may not have the write"
                .into(),
        )),
        // The database itself reported a conflict, so the transaction was rolled back.
        Ok(Err(error)) if is_conflict(&error) && !is_outcome_unknown(&error) => Err(conflict()),
        Ok(Err(error)) => {
            record_commit_error(&mut pooled, &error);
            Err(unknown(describe_error(&error)))
        }
        Err(_) => {
            pooled.record_timeout();
            Err(unknown("the database did not respond to a commit in time".into()))
        }
    }
}

/// Returns whether the error is `statement_completion_unknown`, the only error in SQLSTATE class 40
/// (transaction rollback) that leaves the outcome unknown.
fn is_outcome_unknown(error: &Error) -> bool {
    error.code() == Some(&SqlState::T_R_STATEMENT_COMPLETION_UNKNOWN)
}

fn record_commit_error(pooled: &mut PooledConnection, error: &Error) {
    pooled.inspect_error(error);
    if !is_broken(error) {
        tracing::warn!(
            error = describe_error(error),
            "the database returned an error for a commit"
        );
    }
}
