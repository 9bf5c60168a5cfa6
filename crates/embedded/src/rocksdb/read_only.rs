//! A database opened for reading alone: nothing in its directory changes, and no other process minds.

use std::path::Path;

use bytes::Bytes;
use kvstore_storage::{Budget, EngineError, MemoryPlan, OpenError};
use kvstore_types::Timestamp;
use rocksdb::{DB, ReadOptions};

use super::{
    errors::{file_error, open_error},
    layout::{META, META_PREFIX, Tip},
    options::{Shared, TableFiles},
};
use crate::{
    config::ChangesKept,
    data_dir::data_directory::{self, check_is_whole},
    durable::{
        database::{LOG, family, stored_tip},
        recover,
    },
    limits::CHECK_MEMORY_MB,
    log::wal::{RecordId, Recovery, mark::AppliedPosition},
};

/// What is in tables, and the log that a start would replay.
pub(crate) struct ReadOnly {
    pub(crate) db: DB,
    pub(crate) log: Recovery,
}

impl ReadOnly {
    /// `identity`: of the store that the log must be of.
    pub(crate) fn open(path: &Path, identity: &str, memory_mb: u64) -> Result<Self, OpenError> {
        check_is_whole(path)?;
        let shared = Shared::new(MemoryPlan::from_mb(memory_mb), TableFiles::default(), Budget::default(), ChangesKept::default())
            .map_err(open_error)?;
        let db = DB::open_cf_descriptors_read_only(&shared.options, path, shared.families(), false).map_err(open_error)?;
        // One that can't be read is damage of its own, and tells nothing of the log.
        let applied = stored_tip(&db, &ReadOptions::default()).unwrap_or_default().record;
        let log = Recovery::read(&path.join(LOG), identity, applied).map_err(|error| file_error("the log", &error))?;
        Ok(Self { db, log })
    }

    /// Where the contents of the tables end.
    pub(crate) fn tip(&self) -> Result<Tip, EngineError> {
        stored_tip(&self.db, &ReadOptions::default())
    }

    /// Where the contents end once the log is replayed.
    pub(crate) fn reached(&self) -> Result<AppliedPosition, EngineError> {
        recover::reached(self.tip()?, &self.log)
    }
}

/// Where the database in this directory ends. It has no log, as in a backup.
pub(crate) fn reached(path: &Path) -> Result<AppliedPosition, OpenError> {
    ReadOnly::open(path, "", CHECK_MEMORY_MB)?.reached().map_err(|error| OpenError::Damaged(error.to_string()))
}

/// The last record of the database in this directory, and a value that a group carried. It has no log, as a checkpoint.
pub(crate) fn look_into(path: &Path, name: &str) -> Result<(RecordId, Option<Bytes>), OpenError> {
    let opened = ReadOnly::open(path, "", CHECK_MEMORY_MB)?;
    let damaged = |error: EngineError| OpenError::Damaged(error.to_string());
    let value = opened.db.get_cf(family(&opened.db, META).map_err(damaged)?, [META_PREFIX, name].concat()).map_err(open_error)?;
    Ok((opened.tip().map_err(damaged)?.record, value.map(Bytes::from)))
}

/// When the store in a data directory that no process uses was last written; `None` where that can't be told.
pub(crate) fn last_write(root: &Path) -> Option<Timestamp> {
    let look = data_directory::look(root).ok()?;
    Some(ReadOnly::open(&look.database?, &look.identity, CHECK_MEMORY_MB).ok()?.reached().ok()?.position.stamp)
        .filter(|stamp| *stamp != Timestamp::ZERO)
}
