//! Flushing all that was applied: before a stop, and for a checkpoint.

use std::path::Path;

use kvstore_storage::EngineError;

use super::{database::Database, write_back::WhenFull};
use crate::{limits::FLUSHES_MAX, storage_engine::StorageEngine};

impl<T: StorageEngine> Database<T> {
    /// Leaves the next start nothing to replay, unless the disk is full or the tables are damaged.
    pub(crate) fn flush(&self) -> Result<(), EngineError> {
        if self.storage.corruption().is_some() {
            return Ok(());
        }
        match self.write_back(WhenFull::Fail).and_then(|()| self.storage.flush(true)) {
            Err(EngineError::NoSpace(_)) => Ok(()),
            flushed => flushed,
        }
    }

    /// One flush is not always enough: RocksDB's leaves out the last write where another flush was under way.
    pub(crate) fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        let applied = self.tip().record;
        self.write_back(WhenFull::Wait)?;
        let mut flushes = 0;
        while self.persisted()?.number < applied.number {
            if flushes == FLUSHES_MAX {
                return Err(EngineError::Write(
                    "the last writes could not be put into tables".into(),
                ));
            }
            self.storage.flush(true)?;
            flushes += 1;
        }
        self.storage.checkpoint(dir)
    }
}
