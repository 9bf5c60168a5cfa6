//! What RocksDB's errors mean for whoever opens or reads a database. Failures of background work are in `damage.rs`.
//!
//! Damage is what was read and is wrong, and what RocksDB's own lists name and is not there.

use std::io;

use kvstore_storage::{EngineError, OpenError};
use rocksdb::{Error, ErrorKind};

use crate::disk::full_disk::is_full;

/// What RocksDB says of a failed opening.
pub(crate) fn open_error(error: Error) -> OpenError {
    match error.kind() {
        _ if is_damage(&error) => OpenError::Damaged(error.to_string()),
        _ if full_disk(error.as_ref()).is_some() => OpenError::Full(error.to_string()),
        _ => OpenError::Other(error.to_string()),
    }
}

/// What an error means that a start met while it read or replayed what is stored.
pub(crate) fn start_error(error: EngineError) -> OpenError {
    match error {
        EngineError::Damaged(what) => OpenError::Damaged(what),
        EngineError::NoSpace(reason) => OpenError::Full(reason),
        error => OpenError::Other(error.to_string()),
    }
}

/// What the system says of a file. `what` names it.
pub(crate) fn file_error(what: impl std::fmt::Display, error: &io::Error) -> OpenError {
    let text = format!("{what}: {error}");
    if is_full(error) { OpenError::Full(text) } else { OpenError::Other(text) }
}

pub(crate) fn is_damage(error: &Error) -> bool {
    error.kind() == ErrorKind::Corruption || error.as_ref().contains("No such file or directory")
}

/// What the system said of a disk without room, if that is the error.
pub(crate) fn full_disk(error: &str) -> Option<&'static str> {
    ["No space left on device", "Disk quota exceeded"].into_iter().find(|text| error.contains(text))
}

/// What RocksDB says of a failed read, in the engine's terms.
pub(crate) fn read_error(error: Error) -> EngineError {
    match error.kind() {
        ErrorKind::Incomplete => EngineError::WouldBlock,
        _ if is_damage(&error) => EngineError::Damaged(error.to_string()),
        _ => EngineError::Read(error.to_string()),
    }
}

/// What RocksDB says of a failed write.
pub(crate) fn write_error(error: Error) -> EngineError {
    match full_disk(error.as_ref()) {
        Some(reason) => EngineError::NoSpace(reason.to_owned()),
        None => EngineError::Write(error.to_string()),
    }
}
