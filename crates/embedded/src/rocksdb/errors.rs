//! Classifies RocksDB's errors, and converts them into the store's error types. `corruption/mod.rs`
//! handles failures of background work.

use kvstore_storage::{EngineError, OpenError};
use rocksdb::{Error, ErrorKind};

/// The errors with which a disk or a file system reports a bad sector or a wrong checksum.
const MEDIA_ERRORS: [&str; 3] = ["Input/output error", "Bad message", "Structure needs cleaning"];

/// Operating system errors, other than a full disk, that are transient and do not indicate
/// corruption.
const TRANSIENT_ERRORS: [&str; 5] = [
    "Too many open files",
    "Cannot allocate memory",
    "Read-only file system",
    "File too large",
    "Permission denied",
];

pub(crate) fn open_error(error: Error) -> OpenError {
    if is_corruption(&error) {
        OpenError::Corrupt(error.to_string())
    } else if disk_full_reason(error.as_ref()).is_some() {
        OpenError::DiskFull(error.to_string())
    } else {
        OpenError::Other(error.to_string())
    }
}

/// Returns whether stored data is invalid, unreadable or missing. No other code decides this.
pub(crate) fn is_corruption(error: &Error) -> bool {
    let text = error.as_ref();
    let is_from_read = ["While pread", "While reading"].iter().any(|call| text.contains(call));
    let is_unreadable = is_from_read && MEDIA_ERRORS.iter().any(|cause| text.contains(cause));
    let is_missing = text.contains("No such file or directory");
    error.kind() == ErrorKind::Corruption || is_unreadable || is_missing
}

/// Returns the operating system's message if a write may succeed once its cause is gone.
pub(crate) fn transient_reason(error: &str) -> Option<&'static str> {
    disk_full_reason(error)
        .or_else(|| TRANSIENT_ERRORS.into_iter().find(|reason| error.contains(reason)))
}

/// Returns the operating system's message if `error` was caused by a full disk.
pub(crate) fn disk_full_reason(error: &str) -> Option<&'static str> {
    ["No space left on device", "Disk quota exceeded"].into_iter().find(|text| error.contains(text))
}

pub(crate) fn read_error(error: Error) -> EngineError {
    // A read that may use only the caches returns `Incomplete` if it would need the disk.
    if error.kind() == ErrorKind::Incomplete {
        EngineError::WouldBlock
    } else if is_corruption(&error) {
        EngineError::Corrupt(error.to_string())
    } else {
        EngineError::Read(error.to_string())
    }
}

pub(crate) fn write_error(error: Error) -> EngineError {
    match disk_full_reason(error.as_ref()) {
        Some(reason) => EngineError::NoSpace(reason.to_owned()),
        None => EngineError::Write(error.to_string()),
    }
}
