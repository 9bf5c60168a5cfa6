//! Defines `CommandError`, the common error messages, and the conversions from the errors of the
//! service. `classification.rs` tells callers how to react to an error, and `reporting.rs` formats
//! an error for the client.

mod classification;
mod exceeded_limit;
mod reporting;

use std::borrow::Cow;

use kvstore_service::{AuthenticationFailure, RejectionReason, ServiceError};
use kvstore_structures::ViewError;

pub(crate) use self::exceeded_limit::{ExceededLimit, hold_exceeded_limits};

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
pub(crate) const REPLY_TOO_LARGE: CommandError = CommandError::Limit(REPLY_TOO_LARGE_TEXT);
const REPLY_TOO_LARGE_TEXT: &str = "the reply is too large; request less data at a time (the limit \
    is 64 MiB, or less with a small --memory-mb)";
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
    /// The service or the transaction has rejected the command.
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
    pub(crate) reason: Option<RejectionReason>,
}

impl CommandError {
    pub(crate) const fn text(text: &'static str) -> Self {
        Self::Text(Cow::Borrowed(text))
    }

    /// Returns the error for a fixed limit that affects only this command, and logs it once.
    pub(crate) fn over_limit(name: &'static str, text: String) -> Self {
        ExceededLimit::Fixed { name, text: text.clone() }.log_or_hold();
        text.into()
    }

    /// Returns Redis's error for a string that would grow too large, and logs it once.
    pub(crate) fn string_too_large() -> Self {
        ExceededLimit::StringSize.log_or_hold();
        Self::text("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
    }

    pub(crate) fn arity(name: &str) -> Self {
        format!("ERR wrong number of arguments for '{name}' command").into()
    }

    pub(crate) fn unknown_subcommand(command: &str, name: &[u8]) -> Self {
        format!("ERR unknown subcommand '{}'. Try {command} HELP.", display_bytes(name)).into()
    }

    /// Returns the approximate memory usage. A script can return an error of any length.
    pub(crate) fn memory_bytes(&self) -> usize {
        if let Self::Text(text) = self { text.len() } else { 0 }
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
            ViewError::TtlOnJsonValues => format!("ERR {error}").into(),
            ViewError::TtlOnLongDocument => {
                Self::over_limit("fields of a converted hash", format!("ERR {error}"))
            }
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
