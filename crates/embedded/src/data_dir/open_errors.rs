//! Converts file and engine errors into startup errors.

use std::{fmt::Display, io, path::Path};

use kvstore_storage::{EngineError, OpenError};

use crate::disk::full_disk::is_disk_full;

/// Converts an error that occurred while reading or replaying stored data at startup.
pub(crate) fn startup_error(error: EngineError) -> OpenError {
    match error {
        EngineError::Corrupt(description) => OpenError::Corrupt(description),
        EngineError::NoSpace(reason) => OpenError::DiskFull(reason),
        error => OpenError::Other(error.to_string()),
    }
}

/// Converts an I/O error. `description` identifies the file.
pub(crate) fn file_error(description: impl Display, error: &io::Error) -> OpenError {
    let text = format!("{description}: {error}");
    if is_disk_full(error) { OpenError::DiskFull(text) } else { OpenError::Other(text) }
}

/// Returns the error for a data directory that cannot be used for the given reason.
pub(crate) fn unusable(root: &Path, reason: impl Display) -> OpenError {
    OpenError::Unusable { path: root.to_owned(), reason: reason.to_string() }
}
