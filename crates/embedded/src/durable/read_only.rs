//! A database opened for reading alone: nothing in its directory changes, and no other process minds.

use std::path::Path;

use bytes::Bytes;
use kvstore_storage::{EngineError, OpenError};
use kvstore_types::{Key, Revision, Timestamp};

use super::{
    database::{WAL_DIR, stored_tip},
    read::read_stored_value,
    recover,
};
use crate::{
    data_dir::{data_directory, open_errors::file_error},
    limits::CHECK_MEMORY_MB,
    log::wal::{RecordId, Recovery, mark::AppliedPosition},
    storage_engine::{StorageEngine, layout::Tip},
};

/// Memory for reading one record, in MiB.
const TIP_MEMORY_MB: u64 = 32;

/// The tables, and the log that a start would replay.
pub(crate) struct ReadOnlyDatabase<T> {
    pub(crate) storage: T,
    pub(crate) log: Recovery,
}

impl<T: StorageEngine> ReadOnlyDatabase<T> {
    /// `identity`: of the store that the log must be of.
    pub(crate) fn open(path: &Path, identity: &str, memory_mb: u64) -> Result<Self, OpenError> {
        let storage = T::open_read_only(path, memory_mb)?;
        // An unreadable position is damage of its own, and says nothing about the log.
        let applied = stored_tip(&storage).unwrap_or_default().record;
        let log = Recovery::read(&path.join(WAL_DIR), identity, applied)
            .map_err(|error| file_error("the log", &error))?;
        Ok(Self { storage, log })
    }

    /// Where the contents end once the log is replayed.
    pub(crate) fn applied_position(&self) -> Result<AppliedPosition, EngineError> {
        recover::position_after_replay(stored_tip(&self.storage)?, &self.log)
    }
}

/// Where the database in this directory ends. It has no log, as in a backup.
pub(crate) fn applied_position<T: StorageEngine>(
    path: &Path,
) -> Result<AppliedPosition, OpenError> {
    ReadOnlyDatabase::<T>::open(path, "", CHECK_MEMORY_MB)?
        .applied_position()
        .map_err(|error| OpenError::Corrupt(error.to_string()))
}

/// The tip of the tables in this directory, whatever a log beside them has.
pub(crate) fn tip<T: StorageEngine>(path: &Path) -> Result<Tip, OpenError> {
    stored_tip(&T::open_read_only(path, TIP_MEMORY_MB)?)
        .map_err(|error| OpenError::Corrupt(error.to_string()))
}

/// The access document in the storage engine files in this directory, if the store has one.
pub(crate) fn access_document<T: StorageEngine>(path: &Path) -> Result<Option<Bytes>, OpenError> {
    read_stored_value(&T::open_read_only(path, TIP_MEMORY_MB)?, &Key::of_access_document())
        .map_err(|error| OpenError::Corrupt(error.to_string()))
}

/// When the store in a data directory that no process uses was last written, if that can be read.
pub(crate) fn last_write<T: StorageEngine>(root: &Path) -> Option<Timestamp> {
    Some(open_current::<T>(root)?.applied_position().ok()?.position.stamp)
        .filter(|stamp| *stamp != Timestamp::ZERO)
}

/// The last record of a single node that is not running, and the revision after that record.
pub(crate) fn last_record<T: StorageEngine>(root: &Path) -> Option<(RecordId, Revision)> {
    let database = open_current::<T>(root)?;
    Some((database.log.last().0, database.applied_position().ok()?.position.revision))
}

fn open_current<T: StorageEngine>(root: &Path) -> Option<ReadOnlyDatabase<T>> {
    let view = data_directory::inspect(root).ok()?;
    ReadOnlyDatabase::open(&view.database?, &view.identity, CHECK_MEMORY_MB).ok()
}
