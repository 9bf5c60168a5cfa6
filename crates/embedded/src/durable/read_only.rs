//! A database opened for reading alone: nothing in its directory changes, and no other process minds.

use std::path::Path;

use bytes::Bytes;
use kvstore_storage::{EngineError, OpenError};
use kvstore_types::{Key, Revision, Timestamp};

use super::{
    database::{LOG, stored_tip},
    read::value_in,
    recover,
};
use crate::{
    data_dir::{data_directory, open_errors::file_error},
    limits::CHECK_MEMORY_MB,
    log::wal::{RecordId, Recovery, mark::AppliedPosition},
    tables::{Tables, layout::Tip},
};

/// Memory for reading one record, in MiB.
const TIP_MEMORY_MB: u64 = 32;

/// The tables, and the log that a start would replay.
pub(crate) struct ReadOnlyDatabase<T> {
    pub(crate) tables: T,
    pub(crate) log: Recovery,
}

impl<T: Tables> ReadOnlyDatabase<T> {
    /// `identity`: of the store that the log must be of.
    pub(crate) fn open(path: &Path, identity: &str, memory_mb: u64) -> Result<Self, OpenError> {
        let tables = T::open_read_only(path, memory_mb)?;
        // An unreadable position is damage of its own, and says nothing about the log.
        let applied = stored_tip(&tables).unwrap_or_default().record;
        let log = Recovery::read(&path.join(LOG), identity, applied)
            .map_err(|error| file_error("the log", &error))?;
        Ok(Self { tables, log })
    }

    /// Where the contents end once the log is replayed.
    pub(crate) fn reached(&self) -> Result<AppliedPosition, EngineError> {
        recover::reached(stored_tip(&self.tables)?, &self.log)
    }
}

/// Where the database in this directory ends. It has no log, as in a backup.
pub(crate) fn reached<T: Tables>(path: &Path) -> Result<AppliedPosition, OpenError> {
    ReadOnlyDatabase::<T>::open(path, "", CHECK_MEMORY_MB)?
        .reached()
        .map_err(|error| OpenError::Damaged(error.to_string()))
}

/// The tip of the tables in this directory, whatever a log beside them has.
pub(crate) fn tip<T: Tables>(path: &Path) -> Result<Tip, OpenError> {
    stored_tip(&T::open_read_only(path, TIP_MEMORY_MB)?)
        .map_err(|error| OpenError::Damaged(error.to_string()))
}

/// The access document in the storage engine files in this directory, if the store has one.
pub(crate) fn access_document<T: Tables>(path: &Path) -> Result<Option<Bytes>, OpenError> {
    value_in(&T::open_read_only(path, TIP_MEMORY_MB)?, &Key::of_access_document())
        .map_err(|error| OpenError::Damaged(error.to_string()))
}

/// When the store in a data directory that no process uses was last written, if that can be read.
pub(crate) fn last_write<T: Tables>(root: &Path) -> Option<Timestamp> {
    Some(open_current::<T>(root)?.reached().ok()?.position.stamp)
        .filter(|stamp| *stamp != Timestamp::ZERO)
}

/// The last record of a single node that is not running, and the revision after that record.
pub(crate) fn last_record<T: Tables>(root: &Path) -> Option<(RecordId, Revision)> {
    let database = open_current::<T>(root)?;
    Some((database.log.last().0, database.reached().ok()?.position.revision))
}

fn open_current<T: Tables>(root: &Path) -> Option<ReadOnlyDatabase<T>> {
    let look = data_directory::look(root).ok()?;
    ReadOnlyDatabase::open(&look.database?, &look.identity, CHECK_MEMORY_MB).ok()
}
