//! What an error of the database means for a caller.

use std::error::Error as _;

use deadpool::managed::{PoolError, TimeoutType};
use kvstore_storage::{Reason, StoreError};
use tokio_postgres::{Error, error::SqlState};

use super::tls::describe_tls_failure;

/// The tables are not what this version works on.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum SchemaError {
    #[error(
        "the database has schema {found}; this version of kvstore knows up to {supported}: use a newer kvstore"
    )]
    Newer { found: i32, supported: i32 },
    #[error(
        "the database has schema {found}, and this version of kvstore needs {supported}: run kvstore migrate"
    )]
    Older { found: i32, supported: i32 },
    #[error(
        "the schema of the database can't be changed: {0}; let a role that may create tables run kvstore migrate"
    )]
    PermissionDenied(String),
    #[error("the schema of the database can't be changed: {0}")]
    Failed(String),
    /// Others use the tables: worth another attempt.
    #[error(
        "the tables can't be changed while another session uses them for long, as pg_dump does: {0}"
    )]
    Locked(String),
    /// The connection broke; worth another attempt.
    #[error("{0}")]
    ConnectionLost(String),
}

/// Why the tables are not what they are to be.
pub(super) fn schema_error(error: &Error) -> SchemaError {
    match error.code() {
        Some(code) if *code == SqlState::INSUFFICIENT_PRIVILEGE => {
            SchemaError::PermissionDenied(describe_error(error))
        }
        _ if is_conflict(error) => SchemaError::Locked(describe_error(error)),
        Some(code) if !code.code().starts_with("57") => SchemaError::Failed(describe_error(error)),
        _ => SchemaError::ConnectionLost(describe_error(error)),
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    /// The database can't be reached, or refused.
    #[error("{}", describe_error(.0))]
    Database(#[from] Error),
    /// A host does not answer, or is a standby. It may be another moment.
    #[error("{0}")]
    Host(String),
    /// Its tables are not what this version works on.
    #[error(transparent)]
    Schema(#[from] SchemaError),
}

impl ConnectError {
    /// Whether a server said it, or showed a certificate that is refused.
    pub(super) fn is_from_server(&self) -> bool {
        matches!(self, Self::Database(error) if error.code().is_some() || describe_tls_failure(error).is_some())
    }

    /// Whether the database has as many connections as it takes, from all or from this role.
    pub(super) fn is_too_many_connections(&self) -> bool {
        matches!(self, Self::Database(error) if error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS))
    }
}

/// An error with its cause: by itself it often says no more than "db error".
pub(super) fn describe_error(error: &Error) -> String {
    if let Some(db) = error.as_db_error() {
        if is_pooler_symptom(db.code()) {
            return format!(
                "{}: a pooler in transaction mode stands before it; say --database-pooling transaction",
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

/// Whether prepared statements are not where they were left.
fn is_pooler_symptom(code: &SqlState) -> bool {
    [SqlState::INVALID_SQL_STATEMENT_NAME, SqlState::DUPLICATE_PSTATEMENT].contains(code)
}

pub(super) fn is_broken(error: &Error) -> bool {
    match error.code() {
        Some(code) => is_session_terminated(code),
        // Neither the server nor the codec said it: the socket did.
        None => {
            error.is_closed() || error.source().is_some_and(|source| source.is::<std::io::Error>())
        }
    }
}

fn is_session_terminated(code: &SqlState) -> bool {
    [SqlState::ADMIN_SHUTDOWN, SqlState::CRASH_SHUTDOWN, SqlState::CANNOT_CONNECT_NOW, SqlState::IDLE_SESSION_TIMEOUT].contains(code)
        || code.code().starts_with("08")
        // The last is `transaction_timeout`, of PostgreSQL 17.
        || ["25P03", "25P04"].contains(&code.code())
}

/// Whether all connections lead to a server that no longer takes writes, or is about to end.
pub(super) fn invalidates_pool(error: &Error) -> bool {
    error.code().is_some_and(|code| {
        [SqlState::READ_ONLY_SQL_TRANSACTION, SqlState::ADMIN_SHUTDOWN].contains(code)
    })
}

/// Whether a transaction was refused since it may only read.
pub(super) fn is_read_only(error: &Error) -> bool {
    error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION)
}

/// Whether evaluating anew may succeed: a serialization failure, a deadlock, a row that was held too long.
pub(super) fn is_conflict(error: &Error) -> bool {
    error
        .code()
        .is_some_and(|code| code.code().starts_with("40") || *code == SqlState::LOCK_NOT_AVAILABLE)
}

/// The error of a statement that certainly changed nothing that lasts.
pub(super) fn not_applied(error: &Error) -> StoreError {
    let Some(code) = error.code() else {
        return Reason::DatabaseUnavailable.caused_by(describe_error(error));
    };
    let unavailable = [
        SqlState::QUERY_CANCELED,
        SqlState::DISK_FULL,
        SqlState::OUT_OF_MEMORY,
        SqlState::TOO_MANY_CONNECTIONS,
        SqlState::UNDEFINED_TABLE,
        SqlState::INSUFFICIENT_PRIVILEGE,
    ];
    if is_read_only(error) {
        Reason::DatabaseReadOnly.into()
    } else if is_conflict(error) {
        Reason::Contention.into()
    } else if is_session_terminated(code) || is_pooler_symptom(code) || unavailable.contains(code) {
        Reason::DatabaseUnavailable.caused_by(describe_error(error))
    } else {
        StoreError::Read(describe_error(error))
    }
}

pub(super) fn pool_error(error: PoolError<ConnectError>) -> StoreError {
    match error {
        PoolError::Timeout(TimeoutType::Wait) => Reason::DatabaseBusy.into(),
        PoolError::Timeout(_) => {
            Reason::DatabaseUnavailable.caused_by("the database does not answer")
        }
        PoolError::Backend(error) => Reason::DatabaseUnavailable.caused_by(error),
        PoolError::Closed => Reason::ShuttingDown.into(),
        PoolError::NoRuntimeSpecified | PoolError::PostCreateHook(_) => {
            Reason::DatabaseUnavailable.caused_by(error)
        }
    }
}

/// Why statements came to nothing, before any commit was sent.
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

    /// Whether the same read may succeed at once: on another connection, or where it conflicted though it is alone, as it can where
    /// transactions are serializable by default.
    pub(super) fn is_retryable_read(&self) -> bool {
        let is_serialization_failure =
            |error: &Error| error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE);
        self.is_broken_connection()
            || matches!(self, Self::Database(error) if is_serialization_failure(error))
    }

    pub(super) fn is_broken_connection(&self) -> bool {
        matches!(self, Self::Database(error) if is_broken(error))
    }

    /// Whether a statement failed, and nothing else: its connection is whole.
    pub(super) fn is_statement_error(&self) -> bool {
        matches!(self, Self::Database(error) if error.code().is_some() && !is_broken(error) && !invalidates_pool(error))
    }

    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Self::Database(error) if is_conflict(error))
    }
}

/// Why an attempt came to nothing. `error` is what to say if it was the last.
pub(super) enum AttemptFailure {
    /// Not applied: others changed what it rests on, or the connection broke before the commit was sent. Worth another attempt.
    Retryable(StoreError),
    /// Not applied: the database refuses it. The other members may be fine.
    Rejected(StoreError),
    /// Nothing more can be done: not applied, or unknown.
    Final(StoreError),
}

/// Before a commit was sent, a connection that broke has changed nothing.
impl From<QueryError> for AttemptFailure {
    fn from(query_error: QueryError) -> Self {
        let is_retryable = query_error.is_broken_connection() || query_error.is_conflict();
        match query_error {
            QueryError::Store(error) => Self::Final(error),
            query_error if is_retryable => Self::Retryable(query_error.into_store_error()),
            query_error => match query_error.into_store_error() {
                error @ StoreError::Rejected(_) => Self::Final(error),
                error => Self::Rejected(error),
            },
        }
    }
}

/// Others wrote what it rests on.
pub(super) fn conflict() -> AttemptFailure {
    AttemptFailure::Retryable(Reason::Contention.into())
}
