//! Opens a database read-only, without modifying its directory or disturbing other processes.

use std::path::Path;

use bytes::Bytes;
use kvstore_storage::{EngineError, OpenError};
use kvstore_types::Key;

use super::{database::WAL_DIR, reads::read_view::read_stored_value, startup::recover};
use crate::{
    data_dir::open_errors::file_error,
    limits::CHECK_MEMORY_MB,
    log::wal::{WalRecovery, mark::AppliedPosition},
    tables::{StorageEngine, applied_tip::AppliedLogTip, stored_meta::stored_tip},
};

/// The memory needed to read a single record, in MiB.
const TIP_MEMORY_MB: u64 = 32;

/// A read-only storage engine and the log that startup would replay.
pub(crate) struct ReadOnlyDatabase<T> {
    pub(crate) storage: T,
    pub(crate) log: WalRecovery,
}

impl<T: StorageEngine> ReadOnlyDatabase<T> {
    /// Opens the database at `path`. Its log must belong to the store with this `identity`.
    pub(crate) fn open(path: &Path, identity: &str, memory_mb: u64) -> Result<Self, OpenError> {
        let storage = T::open_read_only(path, memory_mb)?;
        // If the storage engine is corrupt and its applied position is unreadable, the log may
        // still be intact, so read the log anyway.
        let applied = stored_tip(&storage).unwrap_or_default().record;
        let log = WalRecovery::read(&path.join(WAL_DIR), identity, applied)
            .map_err(|error| file_error("the log", &error))?;
        Ok(Self { storage, log })
    }

    /// Returns the position that the data reaches after the log is replayed.
    pub(crate) fn applied_position(&self) -> Result<AppliedPosition, EngineError> {
        recover::position_after_replay(stored_tip(&self.storage)?, &self.log)
    }
}

/// Returns the position of a database that has no log, such as a backup.
pub(crate) fn applied_position<T: StorageEngine>(
    path: &Path,
) -> Result<AppliedPosition, OpenError> {
    // The identity is only compared with the log, so no real identity is needed.
    let identity = "";
    ReadOnlyDatabase::<T>::open(path, identity, CHECK_MEMORY_MB)?
        .applied_position()
        .map_err(|error| OpenError::Corrupt(error.to_string()))
}

/// Returns the [`AppliedLogTip`] that the storage engine in this directory has saved, without
/// replaying any log.
pub(crate) fn tip<T: StorageEngine>(path: &Path) -> Result<AppliedLogTip, OpenError> {
    stored_tip(&T::open_read_only(path, TIP_MEMORY_MB)?)
        .map_err(|error| OpenError::Corrupt(error.to_string()))
}

/// Returns the access document from the storage engine files in this directory, if the store has
/// one.
pub(crate) fn access_document<T: StorageEngine>(path: &Path) -> Result<Option<Bytes>, OpenError> {
    read_stored_value(&T::open_read_only(path, TIP_MEMORY_MB)?, &Key::of_access_document())
        .map_err(|error| OpenError::Corrupt(error.to_string()))
}
