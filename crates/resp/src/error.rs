//! Command errors. This module contains the error messages that match Redis, and the mapping from
//! the service's rejections to the error codes (the first word of an error) that clients act on.
//!
//! Callers choose their reaction to an error with these predicates, which overlap:
//!
//! | Predicate | Typical reaction |
//! |---|---|
//! | `is_retryable` | A blocking command keeps waiting and tries again. |
//! | `may_succeed_elsewhere` | A node that cannot serve closes the connection. |
//! | `may_succeed_individually` | A failed group of commands runs again, one command at a time. |
//! | `is_resource_exhaustion` | The whole transaction is rolled back, not only the command. |
//! | `is_outcome_unknown` | The connection assumes that the command may have written. |

use std::{borrow::Cow, io};

use kvstore_service::{
    AuthenticationFailure, Rejection, RejectionClass, RejectionReason, ServiceError, ViewError,
    log_limit_once, log_setting_once,
};

use crate::protocol::reply::Reply;

pub(crate) const SYNTAX: CommandError = CommandError::text("ERR syntax error");
pub(crate) const NOT_INTEGER: CommandError =
    CommandError::text("ERR value is not an integer or out of range");
pub(crate) const NOT_FLOAT: CommandError = CommandError::text("ERR value is not a valid float");
pub(crate) const OVERFLOW: CommandError =
    CommandError::text("ERR increment or decrement would overflow");
pub(crate) const NOT_FINITE: CommandError =
    CommandError::text("ERR increment would produce NaN or Infinity");
pub(crate) const WRONG_TYPE: CommandError =
    CommandError::text("WRONGTYPE Operation against a key holding the wrong kind of value");
pub(crate) const NO_KEY: CommandError = CommandError::text("ERR no such key");
pub(crate) const NO_AUTH: CommandError = CommandError::text("NOAUTH Authentication required.");
pub(crate) const TIMED_OUT: CommandError = CommandError::Limit(TIMED_OUT_TEXT);
const TIMED_OUT_TEXT: &str = "the command ran for too long and was rolled back (the limit is \
    5 seconds, or 60 for a listing)";
pub(crate) const REPLY_TOO_LARGE: CommandError = CommandError::Limit(
    "the reply is too large; request less data at a time (the limit is 64 MiB, or less with \
     a small --memory-mb)",
);
pub(crate) const ABANDONED: CommandError = CommandError::Limit(ABANDONED_TEXT);
const ABANDONED_TEXT: &str = "the command was stopped because the client closed the connection";

/// The reason why a command failed.
#[derive(Debug, Clone)]
pub(crate) enum CommandError {
    /// An error that affects only this command, so the other commands of an `EXEC` still run. The
    /// text starts with the error code.
    Text(Cow<'static, str>),
    /// The command exceeded a limit that Redis does not have. Like `Rejected`, this rolls back the
    /// whole `EXEC`.
    Limit(&'static str),
    Rejected(Box<ViewError>),
    /// The error that the leader reported for a forwarded transaction.
    Remote(Box<RemoteError>),
}

/// An error message from the leader. Each other field holds the result that the `CommandError`
/// method of the same name returned on the leader.
#[derive(Debug, Clone)]
pub(crate) struct RemoteError {
    pub(crate) text: String,
    pub(crate) is_retryable: bool,
    pub(crate) may_succeed_individually: bool,
    pub(crate) is_outcome_unknown: bool,
    pub(crate) reason: Option<RejectionReason>,
}

impl CommandError {
    pub(crate) const fn text(text: &'static str) -> Self {
        Self::Text(Cow::Borrowed(text))
    }

    /// Returns the error for a fixed limit that affects only this command, and logs it once.
    pub(crate) fn over_limit(name: &'static str, text: String) -> Self {
        log_limit_once(name, &text);
        text.into()
    }

    /// Returns Redis's error for a string that would grow too large, and logs it once.
    pub(crate) fn string_too_large() -> Self {
        log_setting_once("--max-value-bytes", &"a string would exceed max_value_bytes");
        Self::text("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
    }

    pub(crate) fn arity(name: &str) -> Self {
        format!("ERR wrong number of arguments for '{name}' command").into()
    }

    pub(crate) fn unknown_subcommand(command: &str, name: &[u8]) -> Self {
        format!("ERR unknown subcommand '{}'. Try {command} HELP.", display_bytes(name)).into()
    }

    /// Counts and logs the error, and returns one that closes the connection instead of a reply.
    /// Clients then reconnect, possibly to another node.
    pub(crate) fn into_disconnect(self) -> io::Error {
        io::Error::new(io::ErrorKind::ConnectionAborted, self.into_text())
    }

    /// Returns the error message. If the error is a rejection, this also counts and logs it.
    pub(crate) fn into_text(self) -> String {
        self.log_if_over_limit();
        let error = match self {
            Self::Text(text) => return text.into_owned(),
            Self::Limit(text) => return format!("ERR {text}"),
            Self::Remote(error) => return error.text,
            Self::Rejected(error) => *error,
        };

        match error {
            ViewError::Service(ServiceError::Rejected(pending)) => {
                let rejection = pending.report();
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

    fn log_if_over_limit(&self) {
        match self {
            // A client that disconnects has not exceeded any limit.
            Self::Limit(ABANDONED_TEXT) | Self::Text(_) | Self::Remote(_) => {}
            Self::Limit(text) => log_limit_once(text, text),
            Self::Rejected(error) => self.log_rejection_if_over_limit(error),
        }
    }

    fn log_rejection_if_over_limit(&self, error: &ViewError) {
        match error {
            ViewError::TooManyKeys => log_limit_once("transaction keys", error),
            ViewError::Service(ServiceError::InvalidCollection { .. }) => {
                log_limit_once("collection", error)
            }
            ViewError::TooManyBytes(_) => log_setting_once("--max-body-bytes", error),
            ViewError::Service(ServiceError::ValueTooLarge { .. }) => {
                log_setting_once("--max-value-bytes", error)
            }
            _ => {
                let reason = self.reason();
                if self.is_too_large_to_read() || reason == Some(RejectionReason::MemoryFull) {
                    log_setting_once("--memory-mb", error);
                } else if reason == Some(RejectionReason::TooManyConnections) {
                    log_setting_once("--max-connections", error);
                }
            }
        }
    }

    pub(crate) fn into_reply(self) -> Reply {
        Reply::Error(self.into_text().into())
    }

    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, Self::Limit(TIMED_OUT_TEXT))
    }

    /// Returns the reason code if the command was rejected.
    pub(crate) fn reason(&self) -> Option<RejectionReason> {
        match self {
            Self::Remote(error) => error.reason,
            _ => self.service_error()?.reason(),
        }
    }

    /// Returns whether the same command may succeed later.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            Self::Remote(error) => error.is_retryable,
            _ => self.service_error().is_some_and(ServiceError::is_retryable),
        }
    }

    /// Returns whether nothing was applied because the store is unavailable, rather than busy.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.service_error().is_some_and(ServiceError::is_unavailable)
    }

    /// Returns whether nothing was applied, for a reason that may concern only this node. That
    /// includes a revoked token, because a node that is cut off stops trusting its tokens.
    pub(crate) fn may_succeed_elsewhere(&self) -> bool {
        self.is_retryable()
            || self.is_unavailable()
            || matches!(self.service_error(), Some(ServiceError::TokenRevoked))
    }

    /// Returns whether the values of the keys are too large to be read together.
    pub(crate) fn is_too_large_to_read(&self) -> bool {
        self.service_error().is_some_and(ServiceError::is_too_large_to_read)
    }

    /// Returns whether the command may have been applied.
    pub(crate) fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Remote(error) => error.is_outcome_unknown,
            _ => self.service_error().is_some_and(ServiceError::is_outcome_unknown),
        }
    }

    /// Returns whether, after a run of pipelined commands failed with this error, the commands
    /// may succeed if they are retried one at a time. If so, none of them was applied.
    pub(crate) fn may_succeed_individually(&self) -> bool {
        match self {
            Self::Text(_) => false,
            Self::Limit(_) => true,
            Self::Remote(error) => error.may_succeed_individually,
            Self::Rejected(error) => match &**error {
                ViewError::Service(error @ ServiceError::Rejected(_)) => {
                    error.may_succeed_in_parts() || rejects_only_writes(error)
                }
                _ => true,
            },
        }
    }

    /// Returns whether the command ran out of time, memory or another resource, which earlier
    /// commands in its transaction may have used up.
    pub(crate) fn is_resource_exhaustion(&self) -> bool {
        let Self::Rejected(error) = self else { return matches!(self, Self::Limit(_)) };
        match &**error {
            ViewError::Service(error) => {
                error.may_succeed_in_parts() || error.is_too_large_to_read()
            }
            _ => true,
        }
    }

    /// Returns the approximate memory usage. A script can return an error of any length.
    pub(crate) fn memory_bytes(&self) -> usize {
        if let Self::Text(text) = self { text.len() } else { 0 }
    }

    fn service_error(&self) -> Option<&ServiceError> {
        let Self::Rejected(error) = self else { return None };
        if let ViewError::Service(error) = &**error { Some(error) } else { None }
    }
}

/// Returns whether nothing was applied because the store is read-only, so reads still succeed.
fn rejects_only_writes(error: &ServiceError) -> bool {
    let is_read_only = matches!(
        error.reason(),
        Some(RejectionReason::DatabaseReadOnly | RejectionReason::DataDamaged)
    );
    is_read_only && !error.is_outcome_unknown()
}

/// Advice that only applies to HTTP and is removed from RESP errors.
const IDEMPOTENCY_HINT: &str = ", or retry with the same idempotency key";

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

/// Formats bytes from the client for an error message, truncated to 128 bytes.
pub(crate) fn display_bytes(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes.get(..128).unwrap_or(bytes))
}

impl From<String> for CommandError {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<ViewError> for CommandError {
    fn from(error: ViewError) -> Self {
        match error {
            ViewError::WrongType => WRONG_TYPE,
            ViewError::TimedOut => TIMED_OUT,
            error => Self::Rejected(Box::new(error)),
        }
    }
}

impl From<ServiceError> for CommandError {
    fn from(error: ServiceError) -> Self {
        ViewError::from(error).into()
    }
}

impl From<RejectionReason> for CommandError {
    fn from(reason: RejectionReason) -> Self {
        ServiceError::from(reason).into()
    }
}

impl From<AuthenticationFailure> for CommandError {
    fn from(error: AuthenticationFailure) -> Self {
        match error {
            AuthenticationFailure::NoToken | AuthenticationFailure::Unknown => NO_AUTH,
            AuthenticationFailure::Unreadable => RejectionReason::TokensUnreadable.into(),
            AuthenticationFailure::NotConfigured => format!("NOAUTH {error}").into(),
        }
    }
}
