//! Converts RocksDB errors into the store's error types. `corruption.rs` handles failures of
//! background work.
//!
//! An error counts as corruption if invalid data was read, or if a file listed in RocksDB's
//! manifest is missing.

use kvstore_storage::{EngineError, OpenError};
use rocksdb::{Error, ErrorKind};

pub(crate) fn open_error(error: Error) -> OpenError {
    match error.kind() {
        _ if is_corruption(&error) => OpenError::Corrupt(error.to_string()),
        _ if disk_full_reason(error.as_ref()).is_some() => OpenError::DiskFull(error.to_string()),
        _ => OpenError::Other(error.to_string()),
    }
}

pub(crate) fn is_corruption(error: &Error) -> bool {
    error.kind() == ErrorKind::Corruption || error.as_ref().contains("No such file or directory")
}

/// Returns the operating system's message if `error` was caused by a full disk.
pub(crate) fn disk_full_reason(error: &str) -> Option<&'static str> {
    ["No space left on device", "Disk quota exceeded"].into_iter().find(|text| error.contains(text))
}

pub(crate) fn read_error(error: Error) -> EngineError {
    match error.kind() {
        ErrorKind::Incomplete => EngineError::WouldBlock,
        _ if is_corruption(&error) => EngineError::Corrupt(error.to_string()),
        _ => EngineError::Read(error.to_string()),
    }
}

pub(crate) fn write_error(error: Error) -> EngineError {
    match disk_full_reason(error.as_ref()) {
        Some(reason) => EngineError::NoSpace(reason.to_owned()),
        None => EngineError::Write(error.to_string()),
    }
}
