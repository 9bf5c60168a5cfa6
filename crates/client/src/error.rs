//! Client errors. Each one reports the outcome of a write, so that the caller knows whether a retry
//! is safe.

use std::time::Duration;

use kvstore_types::Revision;
use serde::{Deserialize, Serialize};

use crate::AddressError;

/// The outcome of a write that returned an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The write was not applied and never will be.
    NotApplied,
    /// The write may have been applied, or may still be. Read the key before you retry, or retry
    /// with the same idempotency key.
    Unknown,
}

/// A call to the server failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// The URL, the token or another connection setting is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The client could not connect, so the request was not sent.
    #[error("cannot reach the server at {url}: {reason}")]
    Connect {
        /// The server's URL.
        url: String,
        /// The underlying error message.
        reason: String,
    },
    /// The TLS handshake failed, usually because of the certificate, so the request was not sent.
    #[error("cannot establish a secure connection to {url}: {reason}")]
    Untrusted {
        /// The server's URL.
        url: String,
        /// The problem and how to fix it.
        reason: String,
    },
    /// The request was sent, but the connection was lost or the response timed out. A proxy may also
    /// have responded in place of a server that was reachable earlier.
    #[error("no response was received from {url}: {reason}")]
    Interrupted {
        /// The server's URL.
        url: String,
        /// The underlying error message.
        reason: String,
    },
    /// A precondition of the write failed.
    #[error("{}{}", problem.detail, problem.error_list())]
    ConditionFailed {
        /// The server's problem document. For a batch, its `errors` identify the failed items.
        problem: Box<Problem>,
        /// For a single-key write, the key's current revision if the key exists.
        current: Option<Revision>,
    },
    /// The server rejected the request (4xx). Retrying it unchanged will not help, unless the
    /// status is 429.
    #[error("{problem}")]
    Refused {
        /// The server's problem document.
        problem: Box<Problem>,
    },
    /// The server failed to process the request (5xx).
    #[error("{problem}")]
    Failed {
        /// The server's problem document.
        problem: Box<Problem>,
        /// The outcome that the server reported, or `Unknown` if it reported none.
        outcome: WriteOutcome,
        /// How long the server asks the client to wait before retrying.
        retry_after: Option<Duration>,
    },
    /// The response is not a valid kvstore response.
    #[error(
        "the response is not a valid kvstore response: {0}; check that this URL is not served by \
         another server or by a proxy that rewrites paths"
    )]
    BadAnswer(String),
}

impl ClientError {
    /// Returns the outcome of the write that failed with this error.
    #[must_use]
    pub const fn outcome(&self) -> WriteOutcome {
        match self {
            Self::Address(_)
            | Self::Connect { .. }
            | Self::Untrusted { .. }
            | Self::ConditionFailed { .. }
            | Self::Refused { .. } => WriteOutcome::NotApplied,
            Self::Failed { outcome, .. } => *outcome,
            Self::Interrupted { .. } | Self::BadAnswer(_) => WriteOutcome::Unknown,
        }
    }

    /// Returns whether the same request may succeed later. Retrying a write is safe only if its
    /// outcome is [`NotApplied`](WriteOutcome::NotApplied) or it has an idempotency key.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Interrupted { .. } => true,
            Self::Failed { problem, .. } => matches!(problem.status, 502..=504),
            Self::Refused { problem } => problem.status == 429,
            _ => false,
        }
    }

    /// Returns how long the server asks the client to wait before retrying.
    #[must_use]
    pub const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Failed { retry_after, .. } => *retry_after,
            Self::Refused { problem } => problem.retry_after,
            _ => None,
        }
    }

    /// Returns the HTTP status, if a valid error response was received.
    #[must_use]
    pub const fn status(&self) -> Option<u16> {
        match self {
            Self::ConditionFailed { problem, .. }
            | Self::Refused { problem }
            | Self::Failed { problem, .. } => Some(problem.status),
            _ => None,
        }
    }
}

/// An RFC 9457 problem document from the server.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
pub struct Problem {
    /// The problem type, as a URI reference.
    #[serde(rename = "type", default)]
    pub kind: String,
    /// A short summary of the problem type.
    #[serde(default)]
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// A human-readable explanation of what went wrong and what to do.
    #[serde(default)]
    pub detail: String,
    /// The reason code of a response with status 429, 503, 504 or 507, such as `no_leader`.
    #[serde(default)]
    pub reason: Option<String>,
    /// The individual validation errors, each with its location in the request.
    #[serde(default)]
    pub errors: Vec<ValidationError>,
    /// For a 5xx response to a write, either `not_applied` or `unknown`.
    #[serde(default)]
    pub outcome: Option<String>,
    /// The ID of the request in the server's log.
    #[serde(default)]
    pub request_id: Option<String>,
    /// The `Retry-After` delay of a 429 response.
    #[serde(skip)]
    pub retry_after: Option<Duration>,
}

/// One validation error in a request.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct ValidationError {
    /// A JSON pointer into the request, or the name of a parameter or header.
    #[serde(default)]
    pub pointer: Option<String>,
    /// A description of the error.
    #[serde(default)]
    pub detail: String,
}

/// The number of validation errors that a message lists. The rest are only counted.
const ERRORS_SHOWN: usize = 5;

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let message = if self.detail.is_empty() { &self.title } else { &self.detail };
        f.write_str(message)?;
        if let Some(reason) = &self.reason {
            write!(f, " The reason code is {reason}.")?;
        }

        write!(f, " (HTTP {}", self.status)?;
        if let Some(id) = &self.request_id {
            write!(f, ", request {id}")?;
        }
        write!(f, "){}", self.error_list())
    }
}

impl Problem {
    /// Returns the validation errors that `detail` does not already include.
    fn error_list(&self) -> ErrorList<'_> {
        let is_in_detail = matches!(&self.errors[..], [only] if self.detail.contains(&only.detail));
        ErrorList(if is_in_detail { &[] } else { &self.errors })
    }
}

/// Formats validation errors, one per line.
struct ErrorList<'a>(&'a [ValidationError]);

impl std::fmt::Display for ErrorList<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for error in self.0.iter().take(ERRORS_SHOWN) {
            write!(f, "\n  {}: {}", error.pointer.as_deref().unwrap_or("-"), error.detail)?;
        }
        if self.0.len() > ERRORS_SHOWN {
            write!(f, "\n  and {} more", self.0.len() - ERRORS_SHOWN)?;
        }
        Ok(())
    }
}
