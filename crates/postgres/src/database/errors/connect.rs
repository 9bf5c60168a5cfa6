//! The errors that occur while a connection is opened, which includes checking and migrating the
//! schema.

use std::fmt::Display;

use deadpool::managed::{PoolError, TimeoutType};
use kvstore_storage::{OpenError, RejectionReason, StoreError};
use tokio_postgres::{Error, error::SqlState};

use super::{
    classify::{describe_error, describe_tls_failure, is_conflict, is_operator_intervention},
    query::misrouted,
};
use crate::database::statements::row_security::HIDDEN_ROWS_ADVICE;

/// The schema does not match this version of kvstore, or could not be migrated.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum SchemaError {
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
    #[error(
        "the store routes requests to the Citus workers, so this node needs --database-routing \
         workers"
    )]
    RoutesToWorkers,
    #[error(
        "the store does not route requests to Citus workers; either remove --database-routing, or \
         stop all nodes and run `kvstore migrate --distribute --database-routing workers`"
    )]
    RoutesToCoordinator,
    #[error("cannot route requests to the Citus workers: {0}")]
    CannotRoute(String),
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
pub(crate) fn schema_error(error: &Error) -> SchemaError {
    let description = describe_error(error);
    // An error without a code did not come from the server.
    let Some(code) = error.code() else { return SchemaError::Transient(description) };

    if *code == SqlState::INSUFFICIENT_PRIVILEGE {
        SchemaError::PermissionDenied(description)
    } else if is_conflict(error) {
        SchemaError::Locked(description)
    } else if is_operator_intervention(code) {
        SchemaError::Transient(description)
    } else {
        SchemaError::Failed(description)
    }
}

pub(crate) fn open_error(error: impl Display) -> OpenError {
    OpenError::Database(error.to_string())
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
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
    pub(crate) fn is_from_server(&self) -> bool {
        let Self::Database(error) = self else { return false };
        error.code().is_some() || describe_tls_failure(error).is_some()
    }

    pub(crate) fn is_permission_denied(&self) -> bool {
        match self {
            Self::Database(error) => error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE),
            other => matches!(other, Self::Schema(SchemaError::PermissionDenied(_))),
        }
    }
}

pub(crate) fn pool_error(error: PoolError<ConnectError>) -> StoreError {
    match error {
        PoolError::Timeout(TimeoutType::Wait) => RejectionReason::DatabaseBusy.into(),
        PoolError::Timeout(_) => {
            RejectionReason::DatabaseUnavailable.caused_by("the database is not responding")
        }
        PoolError::Backend(ConnectError::Schema(error @ SchemaError::CannotRoute(_))) => {
            misrouted(&error.to_string())
        }
        PoolError::Backend(error) => RejectionReason::DatabaseUnavailable.caused_by(error),
        PoolError::Closed => RejectionReason::ShuttingDown.into(),
        PoolError::NoRuntimeSpecified | PoolError::PostCreateHook(_) => {
            RejectionReason::DatabaseUnavailable.caused_by(error)
        }
    }
}
