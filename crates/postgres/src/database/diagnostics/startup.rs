//! Checks the database when a node starts. Only a permanent problem prevents the start, because an
//! unavailable database may come back.

use std::{error::Error as _, io};

use deadpool::managed::PoolError;
use kvstore_storage::OpenError;
use tokio_postgres::{Error, error::SqlState};

use super::{
    examine::{EXAMINE, examine, grant_statements},
    web_access_monitor::close_or_report,
};
use crate::database::{
    config::PostgresConfig,
    errors::{
        classify::{describe_error, describe_tls_failure},
        connect::{ConnectError, SchemaError, open_error},
    },
    pool::{ConnectionPool, pooled_connection::PooledConnection},
};

#[derive(PartialEq, Eq)]
pub(crate) enum FirstContact {
    Connected,
    TemporarilyUnavailable,
}

/// Opens the first connection and checks the database.
pub(crate) async fn connect_and_check(
    pool: &ConnectionPool,
    config: &PostgresConfig,
) -> Result<FirstContact, OpenError> {
    match pool.try_get().await {
        Ok(pooled) => {
            check_database(&pooled).await?;
            if let Err(error) = close_or_report(pooled).await {
                tracing::debug!(%error, "failed to check the privileges on the tables");
            }
            Ok(FirstContact::Connected)
        }
        Err(PoolError::Backend(error)) => {
            if error.is_permission_denied() {
                explain_denied_permission(config).await?;
            }
            match fatal_open_error(&error) {
                Some(fatal) => Err(fatal),
                None => Ok(FirstContact::TemporarilyUnavailable),
            }
        }
        // A timeout may be temporary.
        Err(_) => Ok(FirstContact::TemporarilyUnavailable),
    }
}

/// Fails in these cases, in which the node would report itself as ready but would not work:
///
/// - The role lacks privileges, so every write would be rejected.
/// - The database's encoding cannot represent all keys.
/// - Sessions cache values of the revision sequence, so a recreated key could get a lower revision
///   than it had before.
async fn check_database(pooled: &PooledConnection) -> Result<(), OpenError> {
    // If this query fails, the database is becoming unavailable, which requests will report.
    let Ok(row) = pooled.client.query_typed_one(EXAMINE, &[]).await else {
        return Ok(());
    };

    let role: String = row.try_get("role").map_err(open_error)?;
    let missing: Vec<String> = row.try_get("missing").map_err(open_error)?;

    let encoding: String = row.try_get("server_encoding").map_err(open_error)?;
    if !matches!(encoding.as_str(), "UTF8" | "SQL_ASCII") {
        return Err(OpenError::Database(format!(
            "the database has the encoding {encoding}; create a database with ENCODING 'UTF8'"
        )));
    }

    let cached_sequence: Option<&str> = row.try_get("cached_sequence").map_err(open_error)?;
    if let Some(name) = cached_sequence {
        return Err(OpenError::Database(format!(
            "sessions cache the values of the sequence {name}, so writes could be numbered out of \
             order. Run this as its owner: ALTER SEQUENCE {name} CACHE 1;"
        )));
    }

    check_privileges(&role, &missing)
}

/// Fails with the privileges that the role lacks, unless the schema has a different version.
async fn explain_denied_permission(config: &PostgresConfig) -> Result<(), OpenError> {
    let Ok(facts) = examine(config).await else { return Ok(()) };

    // A schema of another version is the more useful error to report. An unreadable version does
    // not count, because the missing privileges may be the reason why it cannot be read.
    let has_other_version =
        facts.schema.as_ref().is_ok_and(|found| *found != facts.schema_supported);
    if has_other_version {
        return Ok(());
    }

    check_privileges(&facts.role, &facts.missing_privileges)
}

fn check_privileges(role: &str, missing: &[String]) -> Result<(), OpenError> {
    if missing.is_empty() {
        return Ok(());
    }

    Err(OpenError::Database(format!(
        "the role {role} lacks privileges on the tables. Run this as their owner: {}",
        grant_statements(role, missing)
    )))
}

/// Returns a startup error if the connection failure is permanent.
fn fatal_open_error(error: &ConnectError) -> Option<OpenError> {
    match error {
        ConnectError::Host(_)
        | ConnectError::Schema(SchemaError::Transient(_) | SchemaError::Locked(_)) => None,
        ConnectError::Schema(error) => Some(open_error(error)),
        ConnectError::Database(error) => {
            let is_permanent = is_permanent_rejection(error)
                || is_other_protocol(error)
                || describe_tls_failure(error).is_some();
            is_permanent.then(|| OpenError::Database(describe_error(error)))
        }
    }
}

fn is_permanent_rejection(error: &Error) -> bool {
    let permanent_codes = [
        SqlState::INVALID_PASSWORD,
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
        SqlState::INVALID_CATALOG_NAME,
        SqlState::INSUFFICIENT_PRIVILEGE,
        SqlState::UNDEFINED_TABLE,
    ];
    error.code().is_some_and(|code| permanent_codes.contains(code))
}

/// Returns whether the server responded but does not speak the PostgreSQL protocol. Its response is
/// then unparsable or ends in the middle of a message.
fn is_other_protocol(error: &Error) -> bool {
    if error.code().is_some() {
        return false;
    }

    match error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
        Some(cause) => cause.kind() == io::ErrorKind::Other,
        None => !error.is_closed(),
    }
}
