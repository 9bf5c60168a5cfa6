//! The error for a request to the server that has failed.

use kvstore_client::ClientError;

use super::fields::ErrorFields;
use crate::exit::Exit;

/// A failed request, with a message for the user.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct RequestError {
    text: String,
    pub(super) fields: ErrorFields,
    pub(super) exit: Exit,
}

impl RequestError {
    /// Wraps a client error with the given message.
    pub(crate) fn from_client_error(error: &ClientError, text: String) -> anyhow::Error {
        let exit = match error {
            ClientError::Connect { .. }
            | ClientError::Untrusted { .. }
            | ClientError::Interrupted { .. } => Exit::Unreachable,
            ClientError::ConditionFailed { .. } => Exit::PreconditionFailed,
            _ => Exit::Error,
        };
        Self { text, fields: ErrorFields::from_client_error(error), exit }.into()
    }

    /// Replaces the message of an error. If it is a `RequestError`, its fields and exit code are
    /// preserved.
    pub(crate) fn with_message(error: &anyhow::Error, text: String) -> anyhow::Error {
        match error.downcast_ref::<Self>() {
            Some(request_error) => {
                Self { text, fields: request_error.fields.clone(), exit: request_error.exit }.into()
            }
            None => anyhow::Error::msg(text),
        }
    }
}
