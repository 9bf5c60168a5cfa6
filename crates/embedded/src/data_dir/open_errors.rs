//! Errors of files and of an engine, as the reasons for which a start is refused.

use std::io;

use kvstore_storage::{EngineError, OpenError};

use crate::disk::full_disk::is_disk_full;

/// For an error that a start met while it read or replayed what is stored.
pub(crate) fn startup_error(error: EngineError) -> OpenError {
    match error {
        EngineError::Corrupt(description) => OpenError::Corrupt(description),
        EngineError::NoSpace(reason) => OpenError::DiskFull(reason),
        error => OpenError::Other(error.to_string()),
    }
}

/// For an error of the file that `what` names.
pub(crate) fn file_error(description: impl std::fmt::Display, error: &io::Error) -> OpenError {
    let text = format!("{description}: {error}");
    if is_disk_full(error) { OpenError::DiskFull(text) } else { OpenError::Other(text) }
}
