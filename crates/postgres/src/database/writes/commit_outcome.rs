//! Sends the statement that commits a write, and interprets the response. Once that statement has
//! been sent, the outcome of the write is unknown unless the database gives a clear response.
//!
//! A warning also makes the outcome unknown, because the database sends one if a synchronous standby
//! has not confirmed the commit.

use std::time::Duration;

use kvstore_storage::{RejectionReason, limits::COMMIT_WAIT_MS_MAX};
use tokio::time::timeout;
use tokio_postgres::{Error, error::SqlState, types::ToSql};

use super::parameters::RowArrays;
use crate::database::{
    errors::{
        classify::{describe_error, is_broken, is_conflict, is_connection_lost},
        query::{AttemptFailure, QueryError, conflict},
    },
    pool::pooled_connection::PooledConnection,
    rows::bigint,
    shared::PostgresState,
};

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

impl PostgresState {
    /// Writes rows with a single autocommit statement, which saves a round trip but cannot set
    /// per-transaction timeouts. A conflict makes the statement fail and adds an error to the
    /// server's log, so this path is avoided for a while after a conflict.
    pub(super) async fn write_autocommit(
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

pub(crate) fn outcome_unknown(reason: String) -> AttemptFailure {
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
