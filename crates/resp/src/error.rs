//! Errors of commands: Redis's own texts, and the one table from the service's refusals to the first words that clients act on.

use std::borrow::Cow;

use kvstore_service::{
    Reason, Rejection, RejectionClass, ServiceError, Unauthenticated, ViewError,
};

use crate::reply::Reply;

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
pub(crate) const NO_AUTH: CommandError = CommandError::text("NOAUTH Authentication required.");
pub(crate) const TIMED_OUT: CommandError =
    CommandError::Limit("it has run for too long, and was undone");
pub(crate) const REPLY_TOO_LARGE: CommandError =
    CommandError::Limit("the reply is too large; ask for less at a time");
pub(crate) const ABANDONED: CommandError =
    CommandError::Limit("the command was stopped because the client closed the connection");

/// Why a command failed.
#[derive(Debug, Clone)]
pub(crate) enum CommandError {
    /// An error of the command itself, with its first word. The other commands of EXEC go on.
    Text(Cow<'static, str>),
    /// A limit that Redis does not have. Like a refusal, it undoes EXEC as a whole.
    Limit(&'static str),
    Rejected(Box<ViewError>),
}

impl CommandError {
    pub(crate) const fn text(text: &'static str) -> Self {
        Self::Text(Cow::Borrowed(text))
    }

    pub(crate) fn arity(name: &str) -> Self {
        format!("ERR wrong number of arguments for '{name}' command").into()
    }

    pub(crate) fn unknown_subcommand(command: &str, name: &[u8]) -> Self {
        format!("ERR unknown subcommand '{}'. Try {command} HELP.", display_bytes(name)).into()
    }

    /// The error's text. A refusal is counted and logged by this.
    pub(crate) fn into_text(self) -> String {
        let error = match self {
            Self::Text(text) => return text.into_owned(),
            Self::Limit(text) => return format!("ERR {text}"),
            Self::Rejected(error) => *error,
        };
        match error {
            ViewError::Service(ServiceError::Rejected(pending)) => {
                let rejection = pending.report();
                format!(
                    "{} {} ({})",
                    error_code(&rejection),
                    rejection.detail().replace(IDEMPOTENCY_HINT, ""),
                    rejection.reason.code()
                )
            }
            ViewError::Service(ServiceError::TokenRevoked) => NO_AUTH.into_text(),
            ViewError::Service(error @ ServiceError::Forbidden { .. }) => format!("NOPERM {error}"),
            ViewError::Service(error) if error.is_too_large_to_read() => {
                format!("ERR {error}; use fewer keys at a time, or increase --memory-mb")
            }
            error => format!("ERR {error}"),
        }
    }

    pub(crate) fn into_reply(self) -> Reply {
        Reply::Error(self.into_text().into())
    }

    /// Whether the same command may succeed later.
    pub(crate) fn is_retryable(&self) -> bool {
        matches!(self, Self::Rejected(error) if matches!(&**error, ViewError::Service(error) if error.is_retryable()))
    }

    /// Whether the commands of a run that failed so may succeed one by one. Nothing was applied then.
    pub(crate) fn may_succeed_individually(&self) -> bool {
        let Self::Rejected(error) = self else { return matches!(self, Self::Limit(_)) };
        match &**error {
            ViewError::Service(error @ ServiceError::Rejected(_)) => error.may_succeed_in_parts(),
            _ => true,
        }
    }

    /// Whether a command failed because of the time or memory that earlier commands of its transaction have used.
    pub(crate) fn is_resource_exhaustion(&self) -> bool {
        let Self::Rejected(error) = self else { return matches!(self, Self::Limit(_)) };
        !matches!(&**error, ViewError::Service(error) if !error.may_succeed_in_parts() && !error.is_too_large_to_read())
    }

    /// The memory that it keeps, about. A script's error is as long as the script likes.
    pub(crate) fn memory_bytes(&self) -> usize {
        if let Self::Text(text) = self { text.len() } else { 0 }
    }
}

/// Advice that holds for HTTP alone.
const IDEMPOTENCY_HINT: &str = ", or repeat it under its idempotency key";

const fn error_code(rejection: &Rejection) -> &'static str {
    match (rejection.class, rejection.reason) {
        (RejectionClass::OutcomeUnknown, _) => "UNKNOWN",
        (RejectionClass::NoSpace, _) => "OOM",
        (_, Reason::DatabaseReadOnly | Reason::DataDamaged) => "READONLY",
        (
            _,
            Reason::NoLeader
            | Reason::NoMajority
            | Reason::LeaderUnreachable
            | Reason::NodeBehind
            | Reason::NodeRemoved,
        ) => "CLUSTERDOWN",
        // This node can no longer serve requests, so the client must use another one.
        _ if !rejection.is_retryable() => "CLUSTERDOWN",
        _ => "TRYAGAIN",
    }
}

/// A client's bytes within an error.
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
        Self::Rejected(Box::new(error))
    }
}

impl From<ServiceError> for CommandError {
    fn from(error: ServiceError) -> Self {
        ViewError::from(error).into()
    }
}

impl From<Reason> for CommandError {
    fn from(reason: Reason) -> Self {
        ServiceError::from(reason).into()
    }
}

impl From<Unauthenticated> for CommandError {
    fn from(error: Unauthenticated) -> Self {
        match error {
            Unauthenticated::NoToken | Unauthenticated::Unknown => NO_AUTH,
            Unauthenticated::Unreadable => Reason::TokensUnreadable.into(),
            Unauthenticated::NotConfigured => format!("NOAUTH {error}").into(),
        }
    }
}
