//! Classifies database errors by what they mean for the caller.
//!
//! `SchemaError` and `ConnectError` occur while a connection is opened. A `QueryError` comes from a
//! statement before any commit was sent. A read converts that error into a `StoreError`, and a
//! write converts it into an `AttemptFailure`, which tells whether to retry.
//!
//! Three predicates describe connection failures:
//!
//! - `is_broken`: This node's own session has ended, so its connection must be closed.
//! - `is_connection_lost`: Either the session is broken, or the Citus coordinator has lost a worker
//!   and this node's connection is still usable. A retry may succeed in both cases.
//! - `invalidates_pool`: The cause affects every connection, so all of them must be replaced.

use std::{error::Error as _, fmt::Display};

use deadpool::managed::{PoolError, TimeoutType};
use kvstore_storage::{OpenError, Rejection, RejectionReason, StoreError};
use tokio_postgres::{
    Error,
    error::{Severity, SqlState},
};

use super::{
    row_security::{HIDDEN_ROWS, HIDDEN_ROWS_ADVICE, is_row_security_error},
    tls::describe_tls_failure,
};

/// The SQLSTATE class for lost or failed connections.
const CONNECTION_EXCEPTION_CLASS: &str = "08";
/// The SQLSTATE class for serialization failures, deadlocks and other forced rollbacks.
const TRANSACTION_ROLLBACK_CLASS: &str = "40";
/// The SQLSTATE class for canceled statements and server shutdowns.
const OPERATOR_INTERVENTION_CLASS: &str = "57";

/// The schema does not match this version of kvstore, or could not be migrated.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum SchemaError {
    #[error(
        "the database has schema version {found}, but this version of kvstore only supports up to \
         {supported}; use a newer version of kvstore"
    )]
    Newer { found: i32, supported: i32 },
    #[error(
        "the database has schema version {found}, but this version of kvstore needs {needed}; \
         run kvstore migrate"
    )]
    Older { found: i32, needed: i32 },
    #[error("the database lacks kvstore's functions, which pg_dump -t omits; run kvstore migrate")]
    MissingFunctions,
    #[error(
        "cannot change the database schema: {0}; run kvstore migrate with a role that is allowed \
         to create tables and owns the existing ones"
    )]
    PermissionDenied(String),
    #[error("stored data would appear to be missing because of {}; {HIDDEN_ROWS_ADVICE}", .0.join(", "))]
    HiddenRows(Vec<String>),
    #[error("cannot change the database schema: {0}")]
    Failed(String),
    /// Another session has locked the tables. A retry may succeed.
    #[error(
        "cannot change the tables while a long-running session such as pg_dump is using them: {0}"
    )]
    Locked(String),
    /// The connection was lost, or waiting for another node's migration timed out. A retry may
    /// succeed.
    #[error("{0}")]
    Transient(String),
}

impl From<Error> for SchemaError {
    fn from(error: Error) -> Self {
        schema_error(&error)
    }
}

/// Classifies an error from checking or migrating the schema.
pub(super) fn schema_error(error: &Error) -> SchemaError {
    let description = describe_error(error);
    // An error without a code did not come from the server.
    let Some(code) = error.code() else { return SchemaError::Transient(description) };

    if *code == SqlState::INSUFFICIENT_PRIVILEGE {
        SchemaError::PermissionDenied(description)
    } else if is_conflict(error) {
        SchemaError::Locked(description)
    } else if is_in_class(code, OPERATOR_INTERVENTION_CLASS) {
        SchemaError::Transient(description)
    } else {
        SchemaError::Failed(description)
    }
}

pub(super) fn open_error(error: impl Display) -> OpenError {
    OpenError::Database(error.to_string())
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    /// The database is unreachable or rejected the connection.
    #[error("{}", describe_error(.0))]
    Database(#[from] Error),
    /// A host is not responding or is a standby. A later attempt may succeed.
    #[error("{0}")]
    Host(String),
    /// The schema does not match this version of kvstore.
    #[error(transparent)]
    Schema(#[from] SchemaError),
}

impl ConnectError {
    /// Returns whether a server returned this error or presented a certificate that was rejected.
    pub(super) fn is_from_server(&self) -> bool {
        let Self::Database(error) = self else { return false };
        error.code().is_some() || describe_tls_failure(error).is_some()
    }

    pub(super) fn is_permission_denied(&self) -> bool {
        match self {
            Self::Database(error) => error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE),
            other => matches!(other, Self::Schema(SchemaError::PermissionDenied(_))),
        }
    }
}

/// Describes an error together with its cause, because the error's own message is often just "db
/// error".
pub(super) fn describe_error(error: &Error) -> String {
    if is_row_security_error(error) {
        return HIDDEN_ROWS.to_owned();
    }

    if let Some(db) = error.as_db_error() {
        if is_pooler_symptom(db.code()) {
            return format!(
                "{}: the database is behind a pooler in transaction mode; set --database-pooling \
                 transaction",
                db.message()
            );
        }
        return format!("{} ({})", db.message(), db.code().code());
    }

    if let Some(certificate_error) = describe_tls_failure(error) {
        return certificate_error;
    }
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

fn is_in_class(code: &SqlState, class: &str) -> bool {
    code.code().starts_with(class)
}

/// Returns whether the error indicates a missing or duplicate prepared statement, which is a
/// symptom of transaction pooling.
fn is_pooler_symptom(code: &SqlState) -> bool {
    [SqlState::INVALID_SQL_STATEMENT_NAME, SqlState::DUPLICATE_PSTATEMENT].contains(code)
}

/// Returns whether this node's own session has ended.
pub(super) fn is_broken(error: &Error) -> bool {
    match error.as_db_error() {
        Some(reported) => match reported.parsed_severity() {
            Some(severity) => matches!(severity, Severity::Fatal | Severity::Panic),
            // Only a pooler omits the severity.
            None => is_session_terminated(reported.code()),
        },
        // An error without a code means a broken connection if it came from the socket and not from
        // the codec.
        None => {
            error.is_closed() || error.source().is_some_and(|source| source.is::<std::io::Error>())
        }
    }
}

/// Returns whether this node's session has ended, or a session between the Citus coordinator and a
/// worker. Citus reports the loss of a worker with the same codes, but as an ordinary error.
pub(super) fn is_connection_lost(error: &Error) -> bool {
    is_broken(error) || error.code().is_some_and(is_session_terminated)
}

fn is_session_terminated(code: &SqlState) -> bool {
    let terminated = [
        SqlState::ADMIN_SHUTDOWN,
        SqlState::CRASH_SHUTDOWN,
        SqlState::CANNOT_CONNECT_NOW,
        SqlState::IDLE_SESSION_TIMEOUT,
    ];
    // `25P03` is `idle_in_transaction_session_timeout`. `25P04` is `transaction_timeout`, which was
    // added in PostgreSQL 17.
    let timed_out = ["25P03", "25P04"];

    terminated.contains(code)
        || is_in_class(code, CONNECTION_EXCEPTION_CLASS)
        || timed_out.contains(&code.code())
}

/// Returns whether all pooled connections should be discarded, because their server has become
/// read-only or is shutting down, or because new connections must check the role's policies.
pub(super) fn invalidates_pool(error: &Error) -> bool {
    let is_shutdown = error.code() == Some(&SqlState::ADMIN_SHUTDOWN) && is_broken(error);
    is_shutdown || is_read_only(error) || is_row_security_error(error)
}

/// Returns whether a write was rejected because the transaction is read-only.
pub(super) fn is_read_only(error: &Error) -> bool {
    error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION)
}

/// Returns whether a retry may succeed, which is the case after a serialization failure, a deadlock
/// or a lock timeout.
pub(super) fn is_conflict(error: &Error) -> bool {
    let Some(code) = error.code() else { return false };
    is_in_class(code, TRANSACTION_ROLLBACK_CLASS) || *code == SqlState::LOCK_NOT_AVAILABLE
}

/// Returns whether `error` reports a conflict, such as a lock timeout.
pub(super) fn is_contention(error: &StoreError) -> bool {
    error.rejection_reason() == Some(RejectionReason::Contention)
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
        SqlState::UNDEFINED_TABLE,
        SqlState::INSUFFICIENT_PRIVILEGE,
        // The guard against row-level security raises this error (`row_security.rs`).
        SqlState::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
    ];

    let is_worker_lost = is_connection_lost(error) && !is_broken(error);

    if is_read_only(error) {
        RejectionReason::DatabaseReadOnly.into()
    } else if is_conflict(error) {
        RejectionReason::Contention.into()
    } else if is_worker_lost {
        // The other Citus workers can still serve their keys.
        StoreError::Rejected(Rejection {
            cause: Some(describe_error(error).into()),
            is_partial: true,
            ..RejectionReason::DatabaseUnavailable.into()
        })
    } else if is_broken(error) || is_pooler_symptom(code) || unavailable.contains(code) {
        RejectionReason::DatabaseUnavailable.caused_by(describe_error(error))
    } else {
        StoreError::Read(describe_error(error))
    }
}

pub(super) fn response_timeout_error() -> StoreError {
    RejectionReason::DatabaseUnavailable.caused_by("the database did not respond in time")
}

pub(super) fn pool_error(error: PoolError<ConnectError>) -> StoreError {
    match error {
        PoolError::Timeout(TimeoutType::Wait) => RejectionReason::DatabaseBusy.into(),
        PoolError::Timeout(_) => {
            RejectionReason::DatabaseUnavailable.caused_by("the database is not responding")
        }
        PoolError::Backend(error) => RejectionReason::DatabaseUnavailable.caused_by(error),
        PoolError::Closed => RejectionReason::ShuttingDown.into(),
        PoolError::NoRuntimeSpecified | PoolError::PostCreateHook(_) => {
            RejectionReason::DatabaseUnavailable.caused_by(error)
        }
    }
}

/// An error from running statements before any commit was sent.
pub(super) enum QueryError {
    Database(Error),
    Store(StoreError),
}

impl From<StoreError> for QueryError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl QueryError {
    pub(super) fn into_store_error(self) -> StoreError {
        match self {
            Self::Database(error) => not_applied(&error),
            Self::Store(error) => error,
        }
    }

    /// Returns whether retrying a read immediately may succeed. This applies after a broken
    /// connection, and after a serialization failure, which even a single read can get if the
    /// default isolation level is serializable.
    pub(super) fn is_retryable_read(&self) -> bool {
        let Self::Database(error) = self else { return false };
        is_connection_lost(error) || error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE)
    }

    /// Returns whether the statement may succeed for some of its keys. On a distributed table, any
    /// error may come from a single worker.
    pub(super) fn may_spare_some_keys(&self, is_distributed: bool) -> bool {
        let Self::Database(error) = self else { return false };
        if is_broken(error) || is_conflict(error) {
            return false;
        }
        // An error that is not about the database's availability may be caused by a single row.
        let is_unexplained = matches!(not_applied(error), StoreError::Read(_));
        is_distributed || is_unexplained
    }

    pub(super) fn is_connection_lost(&self) -> bool {
        matches!(self, Self::Database(error) if is_connection_lost(error))
    }

    /// Returns whether only the statement failed, so that its connection is still usable.
    pub(super) fn is_statement_error(&self) -> bool {
        let Self::Database(error) = self else { return false };
        error.code().is_some() && !is_broken(error) && !invalidates_pool(error)
    }

    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Self::Database(error) if is_conflict(error))
    }
}

/// The reason why a write attempt failed. Each variant contains the error to report if no further
/// attempt is made.
pub(super) enum AttemptFailure {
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
pub(super) fn conflict() -> AttemptFailure {
    AttemptFailure::Retryable(RejectionReason::Contention.into())
}
