//! Turns a `CommandError` into the message that a client receives, and logs the limits that clients
//! exceed. A message starts with an error code, such as `TRYAGAIN`, on which clients act.

use std::io;

use kvstore_service::{
    Rejection, RejectionClass, RejectionReason, ServiceError, log_limit_once, log_setting_once,
};
use kvstore_structures::ViewError;

use super::{ABANDONED_TEXT, CommandError, NO_AUTH};
use crate::protocol::reply::Reply;

/// Advice that only applies to HTTP and is removed from RESP errors.
const IDEMPOTENCY_HINT: &str = ", or retry with the same idempotency key";

impl CommandError {
    pub(crate) fn into_reply(self) -> Reply {
        Reply::Error(self.into_text().into())
    }

    /// Counts and logs the error, and returns one that closes the connection instead of a reply.
    /// Clients then reconnect, possibly to another node.
    pub(crate) fn into_disconnect(self) -> io::Error {
        io::Error::new(io::ErrorKind::ConnectionAborted, self.into_text())
    }

    /// Returns the error message. If the error is a rejection, this also counts and logs it.
    pub(crate) fn into_text(self) -> String {
        match self {
            Self::Text(text) => text.into_owned(),
            Self::Remote(error) => error.text,
            Self::Limit(text) => {
                // A client that disconnects has not exceeded any limit.
                if text != ABANDONED_TEXT {
                    log_limit_once(text, &text);
                }
                format!("ERR {text}")
            }
            Self::Rejected(error) => {
                log_if_over_limit(&error);
                view_error_text(*error)
            }
        }
    }
}

/// Logs the limit or the setting that has caused an error, once per process.
fn log_if_over_limit(error: &ViewError) {
    match error {
        ViewError::TooManyKeys => log_limit_once("transaction keys", error),
        ViewError::TooManyBytes(_) => log_setting_once("--max-body-bytes", error),
        ViewError::Service(ServiceError::InvalidCollection { .. }) => {
            log_limit_once("collection", error)
        }
        ViewError::Service(ServiceError::ValueTooLarge { .. }) => {
            log_setting_once("--max-value-bytes", error)
        }
        ViewError::Service(cause) => {
            let reason = cause.reason();
            if cause.is_too_large_to_read() || reason == Some(RejectionReason::MemoryFull) {
                log_setting_once("--memory-mb", error);
            } else if reason == Some(RejectionReason::TooManyConnections) {
                log_setting_once("--max-connections", error);
            }
        }
        _ => {}
    }
}

fn view_error_text(error: ViewError) -> String {
    match error {
        ViewError::Service(ServiceError::Rejected(unreported)) => {
            let rejection = unreported.report();
            let code = error_code(&rejection);
            let detail = rejection.detail().replace(IDEMPOTENCY_HINT, "");
            format!("{code} {detail} ({})", rejection.reason.code())
        }
        ViewError::Service(ServiceError::TokenRevoked) => NO_AUTH.into_text(),
        ViewError::Service(error @ ServiceError::Forbidden { .. }) => format!("NOPERM {error}"),
        ViewError::Service(error) if error.is_too_large_to_read() => {
            format!("ERR {error}; use fewer keys at a time, or increase --memory-mb")
        }
        error => format!("ERR {error}"),
    }
}

const fn error_code(rejection: &Rejection) -> &'static str {
    use RejectionReason::{
        DataDamaged, DatabaseReadOnly, LeaderUnreachable, NoLeader, NoMajority, NodeBehind,
        NodeRemoved,
    };
    match rejection.class {
        RejectionClass::OutcomeUnknown => "UNKNOWN",
        RejectionClass::NoSpace => "OOM",
        _ => match rejection.reason {
            DatabaseReadOnly | DataDamaged => "READONLY",
            NoLeader | NoMajority | LeaderUnreachable | NodeBehind | NodeRemoved => "CLUSTERDOWN",
            _ if rejection.is_retryable() => "TRYAGAIN",
            // This node can no longer serve requests, so the client must use another one.
            _ => "CLUSTERDOWN",
        },
    }
}
