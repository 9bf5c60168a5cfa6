//! Converts the errors of statements according to what they mean for the caller.
//!
//! A `QueryError` comes from a statement before any commit was sent. A read converts that error into
//! a `StoreError`, and a write converts it into an `AttemptFailure`, which tells whether to retry.

use kvstore_storage::{Rejection, RejectionReason, StoreError};
use tokio_postgres::{Error, error::SqlState};

use super::classify::{
    describe_error, has_other_routing, invalidates_pool, is_broken, is_conflict,
    is_connection_lost, is_misrouted, is_pooler_symptom, is_read_only, is_shard_replaced,
};
use crate::database::statements::guards::is_standby_error;

/// An error from running statements before any commit was sent.
pub(crate) enum QueryError {
    Database(Error),
    Store(StoreError),
}

impl From<StoreError> for QueryError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl QueryError {
    pub(crate) fn into_store_error(self) -> StoreError {
        match self {
            Self::Database(error) => not_applied(&error),
            Self::Store(error) => error,
        }
    }

    /// Returns whether retrying a read immediately may succeed. This applies after a broken
    /// connection, a pooler's choice of a standby or the split of a shard, and after a serialization
    /// failure, which even a single read can get if the default isolation level is serializable.
    pub(crate) fn is_retryable_read(&self) -> bool {
        let Self::Database(error) = self else { return false };
        is_connection_lost(error)
            || is_standby_error(error)
            || is_shard_replaced(error)
            || error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE)
    }

    /// Returns whether the statement may succeed for some of its keys. On a distributed table, any
    /// error may come from a single worker.
    pub(crate) fn may_affect_only_some_keys(&self, is_distributed: bool) -> bool {
        let Self::Database(error) = self else { return false };
        if is_broken(error) || is_conflict(error) {
            return false;
        }
        // An error that is not about the database's availability may be caused by a single row.
        let is_unexplained = matches!(not_applied(error), StoreError::Read(_));
        is_distributed || is_unexplained
    }

    pub(crate) fn is_connection_lost(&self) -> bool {
        matches!(self, Self::Database(error) if is_connection_lost(error))
    }

    /// Returns whether only the statement failed, so that its connection is still usable.
    pub(crate) fn is_statement_error(&self) -> bool {
        let Self::Database(error) = self else { return false };
        error.code().is_some() && !is_broken(error) && !invalidates_pool(error)
    }

    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::Database(error) if is_conflict(error))
    }
}

/// The reason why a write attempt failed. Each variant contains the error to report if no further
/// attempt is made.
pub(crate) enum AttemptFailure {
    /// The write was not applied because of a conflict, or because the connection broke before the
    /// commit was sent. A retry may succeed.
    Retryable(StoreError),
    /// The write was not applied because of an error that a single batch may have caused, such as a
    /// failed statement or a lack of memory for a patch. The other batches in the group may succeed
    /// if they are written individually.
    BatchSpecific(StoreError),
    /// The write must not be retried. It was either not applied or its outcome is unknown.
    Final(StoreError),
}

/// A broken connection is retryable here, because no commit has been sent yet.
impl From<QueryError> for AttemptFailure {
    fn from(query_error: QueryError) -> Self {
        if let QueryError::Store(error) = query_error {
            return Self::Final(error);
        }
        if query_error.is_connection_lost() || query_error.is_conflict() {
            return Self::Retryable(query_error.into_store_error());
        }

        match query_error.into_store_error() {
            // A rejection, for example by a read-only database, applies to every batch alike.
            error @ StoreError::Rejected(_) => Self::Final(error),
            error => Self::BatchSpecific(error),
        }
    }
}

/// Returns the failure for a write whose snapshot was invalidated by another writer.
pub(crate) fn conflict() -> AttemptFailure {
    AttemptFailure::Retryable(RejectionReason::Contention.into())
}

/// Returns whether `error` reports a conflict, such as a lock timeout.
pub(crate) fn is_contention(error: &StoreError) -> bool {
    error.rejection_reason() == Some(RejectionReason::Contention)
}

pub(crate) fn is_database_read_only(error: &StoreError) -> bool {
    error.rejection_reason() == Some(RejectionReason::DatabaseReadOnly)
}

/// Converts the error of a statement that certainly had no lasting effect.
pub(super) fn not_applied(error: &Error) -> StoreError {
    let Some(code) = error.code() else {
        return RejectionReason::DatabaseUnavailable.caused_by(describe_error(error));
    };

    let unavailable = [
        SqlState::QUERY_CANCELED,
        SqlState::DISK_FULL,
        SqlState::OUT_OF_MEMORY,
        SqlState::TOO_MANY_CONNECTIONS,
        SqlState::INSUFFICIENT_PRIVILEGE,
        // The guard against row-level security raises this error (`row_security.rs`).
        SqlState::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
    ];

    // `is_broken` covers only this node's own session. Any other lost connection is one between the
    // Citus coordinator and a worker.
    let is_worker_lost = is_connection_lost(error) && !is_broken(error);

    if is_read_only(error) {
        RejectionReason::DatabaseReadOnly.into()
    } else if is_conflict(error) {
        RejectionReason::Contention.into()
    } else if is_misrouted(error) {
        misrouted(&describe_error(error))
    } else if is_worker_lost {
        // The other Citus workers can still serve their keys.
        StoreError::Rejected(Rejection {
            cause: Some(describe_error(error).into()),
            is_partial: true,
            ..RejectionReason::DatabaseUnavailable.into()
        })
    } else if is_broken(error)
        || is_pooler_symptom(code)
        || is_standby_error(error)
        || unavailable.contains(code)
        || has_other_routing(error)
    {
        RejectionReason::DatabaseUnavailable.caused_by(describe_error(error))
    } else {
        StoreError::Read(describe_error(error))
    }
}

/// Returns the error for a request that had no effect on a worker, and that the coordinator may serve.
pub(crate) fn misrouted(cause: &str) -> StoreError {
    StoreError::Rejected(Rejection {
        cause: Some(cause.into()),
        is_misrouted: true,
        ..RejectionReason::DatabaseUnavailable.into()
    })
}

pub(crate) fn response_timeout_error() -> StoreError {
    RejectionReason::DatabaseUnavailable.caused_by("the database did not respond in time")
}
