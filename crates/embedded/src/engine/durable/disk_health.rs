//! Detects that the storage engine rejects writes, and helps it to recover from a full disk.
//!
//! The *reserve* is disk space that the store holds in a file and releases when the disk is full.
//! The *write lock* belongs to the `DurableEngine` that owns the database.

use kvstore_storage::EngineError;

use super::{database::DatabaseGeneration, log_purge::PURGE_CHECK_INTERVAL_BYTES};
use crate::{
    disk::reserve,
    limits::RESERVE_GROWTH_FREE_BYTES_MIN,
    tables::{StorageEngine, write_set::WriteSet},
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Checks whether background work in the storage engine has failed. Only a write reveals such a
    /// failure, so this makes an empty one. The caller must hold the write lock.
    pub(crate) fn check_health(&self) -> Result<(), EngineError> {
        match self.storage.corruption() {
            Some(detail) => Err(EngineError::Corrupt(detail.to_owned())),
            None => self.storage.write(&WriteSet::default()),
        }
    }

    /// Records why the storage engine rejects writes.
    ///
    /// # Errors
    /// Fails if the storage engine cannot recover without being reopened.
    pub(crate) fn record_write_error(&self, error: &EngineError) -> Result<(), EngineError> {
        let reason = match error {
            EngineError::NoSpace(reason) => reason,
            EngineError::Write(_) => return Err(error.clone()),
            _ => return Ok(()),
        };

        self.full_disk.record_failure(reason);
        if self.is_stuck() {
            return Err(EngineError::Write(format!(
                "the storage engine could not write ({reason}) and must be reopened"
            )));
        }
        Ok(())
    }

    /// Returns whether the storage engine still rejects writes although the disk has had space for
    /// a long time.
    pub(crate) fn is_stuck(&self) -> bool {
        self.full_disk.detect_stuck(|| reserve::has_space(&self.root) && self.can_be_opened())
    }

    /// Returns whether all database files can be opened. If one cannot, reopening would fail, and
    /// the store would stop serving reads too.
    fn can_be_opened(&self) -> bool {
        let Ok(files) = std::fs::read_dir(self.path()) else { return false };

        files.flatten().all(|file| match std::fs::File::open(file.path()) {
            // The file was deleted concurrently.
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
            Ok(_) => true,
        })
    }

    /// Frees space on a full disk by deleting the reserve and the log files that are retained only
    /// for watchers.
    pub(crate) fn free_disk_space(&self) {
        if let Err(error) = reserve::release(&self.root) {
            tracing::warn!(%error, "could not release the reserved disk space; delete RESERVE and \
                RESERVED_INODES/ from the data directory, and free up some space");
        }
        self.purge_log(reserve::RUNNING_BYTES);
    }

    /// Clears the disk-full state if the disk has space again. The caller must hold the write lock.
    pub(crate) fn resume_if_space_available(&self) {
        if self.full_disk.rejection_reason().is_some() && self.log.has_space() {
            self.full_disk.record_success();
            reserve::ensure(&self.root, reserve::RUNNING_BYTES);
        }
    }

    /// Recreates the reserve if it was released and the disk has enough space. The reserve normally
    /// grows during commits. A cluster follower never commits, so its reserve grows here.
    ///
    /// The reserve must provide the space that a startup needs. `STARTUP_BYTES` is enough while
    /// little has been logged, and `RUNNING_BYTES` also covers a log of the maximum size.
    pub(crate) fn replenish_reserve(&self) {
        if self.space.free_bytes() > RESERVE_GROWTH_FREE_BYTES_MIN + reserve::STARTUP_BYTES {
            let has_logged_little = self.log.stats().written_bytes() < PURGE_CHECK_INTERVAL_BYTES;
            let bytes =
                if has_logged_little { reserve::STARTUP_BYTES } else { reserve::RUNNING_BYTES };
            reserve::ensure(&self.root, bytes);
        }
    }
}
