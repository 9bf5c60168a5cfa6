//! Everything into tables: before a stop, and for a copy.

use std::path::Path;

use kvstore_storage::EngineError;
use rocksdb::checkpoint::Checkpoint;

use super::{
    database::{Database, flush},
    write_back::WhenFull,
};
use crate::rocksdb::errors::write_error;

/// After so many flushes a copy is given up: the last write is still not in tables.
const FLUSHES_MAX: u32 = 10;

impl Database {
    /// Puts everything into tables, so that the next start has nothing to replay. Without room on the disk, or with damage, it will have.
    pub(crate) fn flush(&self) -> Result<(), EngineError> {
        if self.damage.found().is_some() {
            return Ok(());
        }
        match self.write_back(WhenFull::Fail).and_then(|()| flush(&self.db, true)) {
            Err(EngineError::NoSpace(_)) => Ok(()),
            flushed => flushed,
        }
    }

    /// RocksDB flushes by itself before it links the tables, and has left out the last write where another flush was under way.
    pub(crate) fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        let applied = self.tip().record;
        self.write_back(WhenFull::Wait)?;
        let mut flushes = 0;
        while self.persisted()?.number < applied.number {
            if flushes == FLUSHES_MAX {
                return Err(EngineError::Write("the last writes could not be put into tables".into()));
            }
            flush(&self.db, true)?;
            flushes += 1;
        }
        Checkpoint::new(&self.db).and_then(|checkpoint| checkpoint.create_checkpoint(dir)).map_err(write_error)
    }
}
