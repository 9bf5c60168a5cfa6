//! Flushes all applied writes, before shutdown or for a checkpoint.

use std::path::Path;

use kvstore_storage::EngineError;

use super::{database::DatabaseGeneration, write_back::writer::WhenFull};
use crate::{limits::FLUSHES_MAX, tables::StorageEngine};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Flushes everything so that the next startup has nothing to replay. Succeeds without flushing
    /// if the disk is full or the data is corrupt.
    pub(crate) fn flush(&self) -> Result<(), EngineError> {
        if self.storage.corruption().is_some() {
            return Ok(());
        }

        match self.write_back(WhenFull::Fail).and_then(|()| self.flush_and_wait()) {
            Err(EngineError::NoSpace(_)) => Ok(()),
            flushed => flushed,
        }
    }

    /// Creates a checkpoint that contains all applied writes. This may need several flushes,
    /// because RocksDB omits the last write from a flush if another flush was in progress.
    pub(crate) fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        let applied = self.tip().record;
        self.write_back(WhenFull::Wait)?;

        let mut flushes = 0;
        while self.last_flushed_record()?.number < applied.number {
            if flushes == FLUSHES_MAX {
                return Err(EngineError::Write(
                    "the latest writes could not be flushed to SST files".into(),
                ));
            }
            self.flush_and_wait()?;
            flushes += 1;
        }

        self.storage.checkpoint(dir)
    }

    /// Starts a flush, so that more of the log can be deleted. If the flush fails, the next write
    /// reports the error.
    pub(crate) fn start_flush(&self) {
        let wait = false;
        let _ = self.storage.flush(wait);
    }

    /// Flushes the data that has been written back, and waits until the flush has finished.
    pub(super) fn flush_and_wait(&self) -> Result<(), EngineError> {
        let wait = true;
        self.storage.flush(wait)
    }
}
