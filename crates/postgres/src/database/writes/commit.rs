//! Writes the *plan* of a commit group, which lists the rows that result from its write batches.
//!
//! The plan is based on a snapshot that was read without locks, so it may be out of date. The
//! transaction therefore has three steps:
//!
//! 1. It sends BEGIN and the upserts, which skip any row that another writer has changed.
//! 2. It checks that no row was skipped and that the plan's time limits have not passed. Otherwise
//!    it rolls back, and the caller may retry with a new snapshot.
//! 3. It commits (`commit_outcome.rs`).
//!
//! A plan that needs only one upsert is normally written by a single autocommit statement instead.
//! A plan's *deadline* is the earliest expiry among the entries that it treats as live.

use kvstore_storage::StoreError;
use tokio_postgres::Row;

use super::{
    commit_outcome::{commit_transaction, outcome_unknown},
    parameters::{RecordArrays, RowArrays},
    plan::{CommitPlan, DatabaseSnapshot},
    write_request::{WriteRequest, WriteResponse},
};
use crate::database::{
    errors::query::{AttemptFailure, QueryError, conflict},
    pool::{
        connection::with_response_timeout,
        pooled_connection::{PooledConnection, roll_back},
    },
    rows::{self, CLOCK_MICROS, CLOCK_SERVER},
    shared::PostgresState,
};

const BEGIN_FAILED: &str = "the database failed to begin the transaction but executed its \
    statements; if you use a pooler in transaction mode, set --database-pooling transaction";

impl PostgresState {
    /// Writes a plan in one transaction. Statements that reach the database after the snapshot's
    /// `latest_arrival` write nothing.
    pub(crate) async fn commit(
        &self,
        mut pooled: PooledConnection,
        plan: &CommitPlan<'_>,
        snapshot: &DatabaseSnapshot,
    ) -> Result<(), AttemptFailure> {
        let rows = plan.rows();
        let records = plan.records();
        // Database triggers record row changes for the change feed. They cannot see a change that
        // the same group overwrites, or the deletion of a key without a row, so these *hidden*
        // changes are logged explicitly.
        let hidden = if self.pool.is_feed_on() { plan.hidden_changes() } else { Vec::new() };
        let mut request = WriteRequest {
            needs_begin: !pooled.in_transaction(),
            upserts: RowArrays::in_chunks(&rows, snapshot.latest_arrival),
            hidden_changes: RowArrays::in_chunks(&hidden, snapshot.latest_arrival),
            records: RecordArrays::build(&records),
            // The clock query also identifies the server. A connection without session settings
            // goes through a transaction pooler or to Citus, and a pooler may have switched to a
            // different server since the snapshot was read.
            needs_clock: plan.deadline.is_some() || !pooled.has_session_settings(),
        };

        if let Some(upsert) = request.only_upsert()
            && self.may_autocommit(&pooled, plan)
        {
            return self.write_autocommit(pooled, upsert).await;
        }

        if pooled.is_distributed && request.has_records() {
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
        if has_conflict {
            roll_back(pooled).await;
            return Err(conflict());
        }

        commit_transaction(pooled).await
    }

    /// Returns whether a plan that needs only one upsert may be written without a transaction. A
    /// plan with a deadline needs a transaction, because the time must be checked again before the
    /// commit.
    fn may_autocommit(&self, pooled: &PooledConnection, plan: &CommitPlan<'_>) -> bool {
        plan.deadline.is_none()
            && !pooled.in_transaction()
            && !self.is_contended()
            && pooled.has_session_settings()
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

        // Expiry uses the store clock, which never falls behind the saved time, whereas
        // `latest_arrival` refers to the database's own clock.
        let store_time = self.time.read(clock, CLOCK_MICROS)?.at;
        let server = rows::number(clock, CLOCK_SERVER)?;
        let database_micros = rows::column::<i64>(clock, CLOCK_MICROS)?;

        let is_other_server = server != snapshot.server;
        let is_late = database_micros > snapshot.latest_arrival;
        let has_entry_expired = plan.deadline.is_some_and(|deadline| store_time >= deadline);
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
