//! The machine-readable fields that describe an error in JSON output.

use kvstore_client::{ClientError, ValidationError};
use serde::Serialize;

use crate::exit::Exit;

/// The machine-readable fields of an error.
#[derive(Debug, Clone, Serialize)]
pub(super) struct ErrorFields {
    /// The problem type returned by the server, or a kind defined by the command line.
    kind: String,
    /// The HTTP status, if there was a response.
    status: Option<u16>,
    title: Option<String>,
    request_id: Option<String>,
    /// The individual validation errors, each with its location in the request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<ValidationError>,
}

impl ErrorFields {
    /// Returns the fields of an error for which the server sent no response.
    pub(super) fn local(kind: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            status: None,
            title: None,
            request_id: None,
            errors: Vec::new(),
        }
    }

    pub(super) fn from_client_error(error: &ClientError) -> Self {
        match error {
            ClientError::Address(_) => Self::local("bad-address"),
            ClientError::Connect { .. } => Self::local("unreachable"),
            ClientError::Untrusted { .. } => Self::local("untrusted"),
            ClientError::Interrupted { .. } => Self::local("no-answer"),
            ClientError::BadAnswer(_) => Self::local("bad-answer"),
            ClientError::ConditionFailed { problem, .. }
            | ClientError::Refused { problem }
            | ClientError::Failed { problem, .. } => {
                // The problem type is a URN, whose last segment names the kind of error.
                let last_segment = problem.kind.rsplit(':').next();
                let kind = last_segment.filter(|kind| !kind.is_empty()).unwrap_or("failed");

                Self {
                    kind: kind.to_owned(),
                    status: Some(problem.status),
                    title: Some(problem.title.clone()).filter(|title| !title.is_empty()),
                    request_id: problem.request_id.clone(),
                    errors: problem.errors.clone(),
                }
            }
        }
    }

    pub(super) fn from_exit(exit: Exit) -> Self {
        match exit {
            Exit::NotFoundOrUnhealthy => Self { status: Some(404), ..Self::local("key-not-found") },
            Exit::DataDir => Self::local("directory"),
            Exit::Corrupt => Self::local("damaged"),
            Exit::StoreFailed => Self::local("store-failed"),
            Exit::Listen => Self::local("listen"),
            Exit::Interrupted => Self::local("cut-short"),
            Exit::Unreachable => Self::local("unreachable"),
            Exit::PreconditionFailed => Self::local("precondition-failed"),
            Exit::Unarchived => Self::local("unarchived"),
            Exit::Ok | Exit::Error => Self::local("error"),
        }
    }
}
