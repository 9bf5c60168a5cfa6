//! Errors of files and of an engine, as the reasons for which a start is refused.

use std::io;

use kvstore_storage::{EngineError, OpenError};

use crate::disk::full_disk::is_full;

/// For an error that a start met while it read or replayed what is stored.
pub(crate) fn start_error(error: EngineError) -> OpenError {
    match error {
        EngineError::Damaged(what) => OpenError::Damaged(what),
        EngineError::NoSpace(reason) => OpenError::Full(reason),
        error => OpenError::Other(error.to_string()),
    }
}

/// For an error of the file that `what` names.
pub(crate) fn file_error(what: impl std::fmt::Display, error: &io::Error) -> OpenError {
    let text = format!("{what}: {error}");
    if is_full(error) { OpenError::Full(text) } else { OpenError::Other(text) }
}
