//! Predicates that classify the errors of the PostgreSQL driver, and their descriptions for the log.
//!
//! Three predicates describe connection failures:
//!
//! - `is_broken`: This node's own session has ended, so its connection must be closed.
//! - `is_connection_lost`: Either the session is broken, or the Citus coordinator has lost a worker
//!   and this node's connection is still usable. A retry may succeed in both cases.
//! - `invalidates_pool`: The cause affects every connection, so all of them must be replaced.

use std::error::Error as _;

use kvstore_tls as tls;
use tokio_postgres::{
    Error,
    error::{Severity, SqlState},
};

use crate::database::statements::{
    guards::{READ_FROM_STANDBY, is_standby_error},
    row_security::{HIDDEN_ROWS, is_row_security_error},
};

/// The SQLSTATE class for lost or failed connections.
const CONNECTION_EXCEPTION_CLASS: &str = "08";
/// The SQLSTATE class for serialization failures, deadlocks and other forced rollbacks.
const TRANSACTION_ROLLBACK_CLASS: &str = "40";
/// The SQLSTATE class for canceled statements and server shutdowns.
const OPERATOR_INTERVENTION_CLASS: &str = "57";

/// Describes an error together with its cause, because the error's own message is often just "db
/// error".
pub(crate) fn describe_error(error: &Error) -> String {
    if is_row_security_error(error) {
        return HIDDEN_ROWS.to_owned();
    }
    if is_standby_error(error) {
        return READ_FROM_STANDBY.to_owned();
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

/// Explains the error in one sentence if the connection failed because of TLS. Such failures are
/// permanent.
pub(crate) fn describe_tls_failure(error: &Error) -> Option<String> {
    let cause = error.source()?;
    if let Some(tls_error) = tls::tls_error(cause) {
        return Some(tls::explain_error(tls_error, "the database", "sslrootcert"));
    }

    // `tokio_postgres` has no error kinds for these cases, so match on the messages.
    match cause.to_string().as_str() {
        "server does not support TLS" => Some(
            "the database does not support TLS, but sslmode requires it; enable TLS on the server \
             (ssl = on), or set sslmode=prefer"
                .into(),
        ),
        "no hostname provided for TLS handshake" => {
            Some("sslmode requires TLS, but no host name is specified for the database".into())
        }
        _ => None,
    }
}

/// Returns whether the error indicates a missing or duplicate prepared statement, which is a
/// symptom of transaction pooling.
pub(super) fn is_pooler_symptom(code: &SqlState) -> bool {
    [SqlState::INVALID_SQL_STATEMENT_NAME, SqlState::DUPLICATE_PSTATEMENT].contains(code)
}

/// Returns whether this node's own session has ended.
pub(crate) fn is_broken(error: &Error) -> bool {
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
pub(crate) fn is_connection_lost(error: &Error) -> bool {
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
/// read-only, is a standby or is shutting down, or because new connections must check the role's
/// policies or the store's routing.
pub(crate) fn invalidates_pool(error: &Error) -> bool {
    let is_shutdown = error.code() == Some(&SqlState::ADMIN_SHUTDOWN) && is_broken(error);
    is_shutdown
        || is_read_only(error)
        || is_standby_error(error)
        || is_row_security_error(error)
        || has_other_routing(error)
}

/// Returns whether a statement for idempotency records does not fit their table, because the store's
/// routing was switched while this node was paused.
pub(super) fn has_other_routing(error: &Error) -> bool {
    let Some(error) = error.as_db_error() else { return false };
    *error.code() == SqlState::INVALID_COLUMN_REFERENCE
        || (*error.code() == SqlState::UNDEFINED_COLUMN && error.message().contains("route"))
}

/// Returns whether a worker does not store a shard, or no longer accepts requests for it.
pub(super) fn is_misrouted(error: &Error) -> bool {
    let Some(error) = error.as_db_error() else { return false };
    // Besides the guard's own error, this covers those of Citus for metadata that has been replaced.
    let is_from_guard = error.where_().is_some_and(|context| context.contains("kv_enter"))
        && !is_operator_intervention(error.code());

    is_from_guard
        || *error.code() == SqlState::UNDEFINED_TABLE
        || (*error.code() == SqlState::UNDEFINED_FUNCTION && error.message().contains("kv_enter"))
}

/// Returns whether a write was rejected because the transaction is read-only.
pub(crate) fn is_read_only(error: &Error) -> bool {
    error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION)
}

/// Returns whether a retry may succeed, which is the case after a serialization failure, a deadlock,
/// a lock timeout or the split of a shard.
pub(crate) fn is_conflict(error: &Error) -> bool {
    let Some(code) = error.code() else { return false };
    is_in_class(code, TRANSACTION_ROLLBACK_CLASS)
        || *code == SqlState::LOCK_NOT_AVAILABLE
        || is_shard_replaced(error)
}

/// Returns whether Citus had planned the statement for a shard that a split has just replaced. That
/// error has no dedicated code.
pub(super) fn is_shard_replaced(error: &Error) -> bool {
    error.as_db_error().is_some_and(|error| {
        *error.code() == SqlState::INTERNAL_ERROR
            && error.message().starts_with("could not find valid entry for shard")
    })
}

/// Returns whether the statement was canceled or the server is shutting down.
pub(super) fn is_operator_intervention(code: &SqlState) -> bool {
    is_in_class(code, OPERATOR_INTERVENTION_CLASS)
}

fn is_in_class(code: &SqlState, class: &str) -> bool {
    code.code().starts_with(class)
}
