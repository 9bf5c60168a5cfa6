//! Writes the plan of a commit group.
//!
//! The plan is based on a snapshot that was read without locks, so it may be out of date. The
//! transaction therefore has three steps:
//!
//! 1. It sends BEGIN and the upserts in one round trip. The upserts skip any row that another
//!    writer has changed.
//! 2. It checks that no row was skipped and that the plan's time limits have not passed. Otherwise
//!    it rolls back, and the caller may retry with a new snapshot.
//! 3. It commits.
//!
//! A plan that needs only one upsert is normally written by a single autocommit statement instead.
//!
//! Once the statement that commits has been sent, the outcome of the write is unknown unless the
//! database gives a clear response. A warning also makes the outcome unknown, because the database
//! sends one if a synchronous standby has not confirmed the commit. So does the end of the lease for a
//! write to a Citus worker, because the shard may have been given to another worker without the write.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use kvstore_storage::{RejectionReason, StoreError, limits::COMMIT_WAIT_MS_MAX};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_postgres::{Error, Row, error::SqlState, types::ToSql};

use super::{
    parameters::{RecordArrays, RowArrays},
    plan::{CommitPlan, GroupSnapshot},
    records::write_records,
    upsert::upsert,
};
use crate::database::{
    errors::{
        classify::{describe_error, is_broken, is_conflict, is_connection_lost},
        query::{AttemptFailure, QueryError, conflict, misrouted},
    },
    lease::Lease,
    pool::{
        ConnectionPool,
        connection::{DatabaseConnection, with_response_timeout},
        pooled_connection::{PooledConnection, roll_back},
        pooling_mode::TransactionKind,
    },
    rows::{self, CLOCK_MICROS, CLOCK_SERVER, bigint},
    store_clock::PostgresStoreClock,
};

const BEGIN_FAILED: &str = "the database failed to begin the transaction but executed its \
    statements; if you use a pooler in transaction mode, set --database-pooling transaction";

const LEASE_ENDED: &str = "the lease for the shard has ended during the write";

/// How long after a conflict further conflicts are considered likely.
const CONTENTION_WINDOW: Duration = Duration::from_secs(1);

pub(super) struct Committer {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
    /// When a group on this node last conflicted with another node.
    last_conflict_at: Mutex<Option<Instant>>,
}

impl Committer {
    pub(super) fn new(pool: &Arc<ConnectionPool>, clock: &Arc<PostgresStoreClock>) -> Self {
        Self {
            pool: Arc::clone(pool),
            clock: Arc::clone(clock),
            last_conflict_at: Mutex::new(None),
        }
    }

    /// Writes a plan in one transaction. Statements that reach the database after the snapshot's
    /// `latest_arrival` write nothing.
    pub(super) async fn commit(
        &self,
        pooled: PooledConnection,
        plan: &CommitPlan<'_>,
        snapshot: &GroupSnapshot,
        lease: Option<&Lease>,
    ) -> Result<(), AttemptFailure> {
        let has_lease_ended = || lease.is_some_and(|lease| !lease.is_valid());
        if has_lease_ended() {
            return Err(AttemptFailure::Final(misrouted(LEASE_ENDED)));
        }

        self.write(pooled, plan, snapshot, has_lease_ended).await?;
        if has_lease_ended() {
            return Err(outcome_unknown(LEASE_ENDED.into()));
        }
        Ok(())
    }

    async fn write(
        &self,
        mut pooled: PooledConnection,
        plan: &CommitPlan<'_>,
        snapshot: &GroupSnapshot,
        has_lease_ended: impl Fn() -> bool,
    ) -> Result<(), AttemptFailure> {
        let rows = plan.rows();
        let records = plan.records();
        // Database triggers record row changes for the change feed. They cannot see a change that
        // the same group overwrites, or the deletion of a key without a row, so these *hidden*
        // changes are logged explicitly.
        let hidden =
            if self.pool.features().is_feed_on() { plan.hidden_changes() } else { Vec::new() };
        let mut request = WriteRequest {
            needs_begin: !pooled.in_transaction(),
            upserts: RowArrays::in_chunks(&rows, snapshot.latest_arrival),
            hidden_changes: RowArrays::in_chunks(&hidden, snapshot.latest_arrival),
            records: RecordArrays::build(&records),
            // The clock query also identifies the server. A connection without session settings
            // goes through a transaction pooler or to Citus, and a pooler may have switched to a
            // different server since the snapshot was read.
            needs_clock: plan.earliest_expiry.is_some() || !pooled.has_session_settings(),
        };

        if let Some(only_upsert) = request.only_upsert()
            && self.may_autocommit(&pooled, plan)
        {
            return self.write_autocommit(pooled, only_upsert).await;
        }

        // Records without a route are stored on the coordinator.
        if pooled.is_distributed && request.has_records() && request.records.routes.is_empty() {
            // Without a two-phase commit, a crash could leave the rows on a Citus worker without
            // their idempotency records. An empty upsert forces one (see `distribute.rs`).
            request.upserts.push(RowArrays::build(&[], snapshot.latest_arrival));
        }

        pooled.mark_in_transaction();
        let result = with_response_timeout(request.send(&pooled)).await;
        let (written, clock) = match pooled.check_result(result) {
            Ok(WriteResponse::Uncommitted { written, clock }) => (written, clock),
            Ok(WriteResponse::CommittedIndividually) => {
                return Err(outcome_unknown(BEGIN_FAILED.into()));
            }
            Err(error) => return Err(roll_back_after_error(pooled, error).await),
        };

        // An upsert skips a row that another writer has changed since the snapshot.
        let expected = (rows.len() + records.len()) as u64;
        let has_conflict = written != expected
            || self.is_plan_stale(plan, snapshot, clock.as_ref()).map_err(AttemptFailure::Final)?;
        if has_conflict || has_lease_ended() {
            roll_back(pooled).await;
            return Err(conflict());
        }

        commit_transaction(pooled).await
    }

    /// Returns whether a plan that needs only one upsert may be written without a transaction. A
    /// plan that treats an expiring entry as live needs a transaction, because the time must be
    /// checked again before the commit.
    fn may_autocommit(&self, pooled: &PooledConnection, plan: &CommitPlan<'_>) -> bool {
        plan.earliest_expiry.is_none()
            && !pooled.in_transaction()
            && !self.is_contended()
            && pooled.has_session_settings()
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

        // There is no explicit transaction, but the mark closes the connection if this future is
        // dropped, so that the pool never reuses it while the statement may still be running.
        pooled.mark_in_transaction();
        pooled.mark_committing();
        let warnings_before = pooled.warnings();
        let query = pooled.query_one(&pooled.statements.upsert_autocommit, &parameters);

        let Ok(response) = timeout(Duration::from_millis(COMMIT_WAIT_MS_MAX), query).await else {
            return Err(commit_timed_out(pooled));
        };
        let Err(error) = response else { return commit_outcome(pooled, warnings_before, Ok(())) };

        // A failed statement had no effect. That is not certain after a warning, which may mean
        // that a Citus worker committed anyway.
        let had_no_effect = is_definite_failure(&error) && pooled.warnings() == warnings_before;
        if !had_no_effect {
            return commit_outcome(pooled, warnings_before, Err(error));
        }

        pooled.inspect_error(&error);
        pooled.mark_finished();

        // The statement divides by zero on purpose to roll itself back if it wrote fewer than
        // `count` rows.
        if error.code() == Some(&SqlState::DIVISION_BY_ZERO) {
            self.record_contention();
            return Err(conflict());
        }
        Err(QueryError::Database(error).into())
    }

    /// Returns whether other nodes have recently written the same keys.
    fn is_contended(&self) -> bool {
        self.last_conflict_at.lock().is_some_and(|at| at.elapsed() < CONTENTION_WINDOW)
    }

    fn record_contention(&self) {
        *self.last_conflict_at.lock() = Some(Instant::now());
    }

    /// Returns whether the write is late, an entry that the plan treats as live has expired, or the
    /// server differs from the one that served the snapshot. The rows are locked, so no reader can
    /// confirm an expiry between this check and the commit.
    fn is_plan_stale(
        &self,
        plan: &CommitPlan<'_>,
        snapshot: &GroupSnapshot,
        clock: Option<&Row>,
    ) -> Result<bool, StoreError> {
        let Some(clock) = clock else { return Ok(false) };

        // Expiry uses the store clock, which never falls behind the saved time, whereas
        // `latest_arrival` refers to the database's own clock.
        let store_time = self.clock.read(clock, CLOCK_MICROS)?.at;
        let server = rows::number(clock, CLOCK_SERVER)?;
        let database_micros = rows::column::<i64>(clock, CLOCK_MICROS)?;

        let is_other_server = server != snapshot.server;
        let is_late = database_micros > snapshot.latest_arrival;
        let has_entry_expired = plan.earliest_expiry.is_some_and(|expiry| store_time >= expiry);
        Ok(is_other_server || is_late || has_entry_expired)
    }
}

/// Rolls back the transaction if only a statement failed, so that the connection can be reused, and
/// converts the error. If a single row or Citus worker may have caused the error, the result is
/// `BatchSpecific`, which means that the group's batches may still succeed individually.
pub(super) async fn roll_back_after_error(
    pooled: PooledConnection,
    error: QueryError,
) -> AttemptFailure {
    let may_affect_only_some_keys = error.may_affect_only_some_keys(pooled.is_distributed);
    if error.is_statement_error() && pooled.in_transaction() {
        roll_back(pooled).await;
    }

    if may_affect_only_some_keys {
        AttemptFailure::BatchSpecific(error.into_store_error())
    } else {
        error.into()
    }
}

/// The statements that precede COMMIT, in the order in which they are sent.
struct WriteRequest<'a> {
    needs_begin: bool,
    upserts: Vec<RowArrays<'a>>,
    /// The changes that the feed's triggers cannot see, such as one that the same group overwrites.
    hidden_changes: Vec<RowArrays<'a>>,
    /// The idempotency records.
    records: RecordArrays<'a>,
    needs_clock: bool,
}

enum WriteResponse {
    /// The transaction is open, and has written this number of rows and idempotency records.
    Uncommitted { written: u64, clock: Option<Row> },
    /// Only BEGIN failed, so the statements after it were committed individually.
    CommittedIndividually,
}

impl<'a> WriteRequest<'a> {
    fn has_records(&self) -> bool {
        !self.records.keys.is_empty()
    }

    /// Returns the upsert if it is the only statement that writes.
    fn only_upsert(&self) -> Option<&RowArrays<'a>> {
        match self.upserts.as_slice() {
            [rows] if self.hidden_changes.is_empty() && !self.has_records() => Some(rows),
            _ => None,
        }
    }

    /// Pipelines the statements. They are sent in the order in which `join!` lists them.
    async fn send(&self, connection: &DatabaseConnection) -> Result<WriteResponse, Error> {
        let (begun, upserted, logged, records_written, clock) = tokio::join!(
            biased;
            self.begin(connection),
            join_all(self.upserts.iter().map(|chunk| upsert(connection, chunk))),
            join_all(self.hidden_changes.iter().map(|chunk| log_changes(connection, chunk))),
            self.write_records(connection),
            self.read_clock(connection)
        );

        let has_written =
            upserted.iter().any(Result::is_ok) || (self.has_records() && records_written.is_ok());
        if begun.is_err() && has_written {
            return Ok(WriteResponse::CommittedIndividually);
        }

        begun?;
        let rows_written = upserted.into_iter().sum::<Result<u64, _>>()?;
        for result in logged {
            result?;
        }
        let written = rows_written + records_written?;

        Ok(WriteResponse::Uncommitted { written, clock: clock? })
    }

    async fn begin(&self, connection: &DatabaseConnection) -> Result<(), Error> {
        if !self.needs_begin {
            return Ok(());
        }
        connection.begin_transaction(TransactionKind::Write).await
    }

    async fn write_records(&self, connection: &DatabaseConnection) -> Result<u64, Error> {
        if !self.has_records() {
            return Ok(0);
        }
        write_records(connection, &self.records).await
    }

    async fn read_clock(&self, connection: &DatabaseConnection) -> Result<Option<Row>, Error> {
        if !self.needs_clock {
            return Ok(None);
        }
        connection.query_opt(&connection.statements.clock, &[]).await
    }
}

/// Logs changes that the feed's triggers cannot see. Each insert draws a number from the sequence
/// that orders commits in the feed (see `feed/mod.rs`). The inserts run after the upserts have
/// locked the rows, so a later writer of the same key always draws a higher number.
async fn log_changes(
    connection: &DatabaseConnection,
    changes: &RowArrays<'_>,
) -> Result<u64, Error> {
    connection.execute(&connection.statements.feed_insert, &changes.parameters()).await
}

/// Commits the transaction. Nothing is retried after this point, unless the database reports a
/// rollback.
pub(super) async fn commit_transaction(mut pooled: PooledConnection) -> Result<(), AttemptFailure> {
    let warnings_before = pooled.warnings();
    pooled.mark_committing();

    let commit = pooled.client.batch_execute("COMMIT");
    let Ok(response) = timeout(Duration::from_millis(COMMIT_WAIT_MS_MAX), commit).await else {
        return Err(commit_timed_out(pooled));
    };
    commit_outcome(pooled, warnings_before, response)
}

/// Interprets the response to a commit. `warnings_before` is the number of warnings that the
/// connection had received before the commit was sent.
fn commit_outcome(
    mut pooled: PooledConnection,
    warnings_before: usize,
    response: Result<(), Error>,
) -> Result<(), AttemptFailure> {
    if let Err(error) = response {
        // The database itself reported a conflict, so the transaction was rolled back.
        if is_conflict(&error) && !is_outcome_unknown(&error) {
            return Err(conflict());
        }
        record_commit_error(&mut pooled, &error);
        return Err(outcome_unknown(describe_error(&error)));
    }

    if pooled.warnings() != warnings_before {
        return Err(outcome_unknown(
            "the database issued a warning during the commit, so a standby may not have the write"
                .into(),
        ));
    }

    pooled.mark_finished();
    Ok(())
}

fn commit_timed_out(mut pooled: PooledConnection) -> AttemptFailure {
    pooled.record_timeout();
    outcome_unknown("the database did not respond to a commit in time".into())
}

fn outcome_unknown(reason: String) -> AttemptFailure {
    AttemptFailure::Final(RejectionReason::DatabaseUnavailable.outcome_unknown(reason))
}

/// Returns whether the server reported that the statement failed, as opposed to an error that
/// leaves its outcome open.
fn is_definite_failure(error: &Error) -> bool {
    error.code().is_some() && !is_connection_lost(error) && !is_outcome_unknown(error)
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
