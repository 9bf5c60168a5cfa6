//! Keeps disk space available for an open database, and helps it to recover from a full disk.
//!
//! A log file is purged once the storage engine has flushed its records. The file is still retained
//! for watchers within the configured limits, unless its space is needed to cover a
//! [shortfall](crate::disk::free_space). On a full disk, the [`reserve`] is released as well.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use kvstore_storage::EngineError;

use super::database::EngineContext;
use crate::{
    config::ChangeRetention,
    disk::{free_space::FreeSpaceMonitor, full_disk::FullDisk, reserve},
    limits::{RESERVE_GROWTH_FREE_BYTES_MIN, SHORT_SEGMENT_BYTES, SHORT_SEGMENT_FREE_BYTES},
    log::CommitLog,
    tables::{StorageEngine, start_flush, stored_meta::last_flushed_record, write_set::WriteSet},
};

/// Check for obsolete log files each time this many bytes have been logged.
const PURGE_CHECK_INTERVAL_BYTES: u64 = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PurgeOutcome {
    Done,
    /// A flush would allow more files to be deleted.
    NeedsFlush,
}

pub(super) struct DiskUpkeep {
    log: Arc<dyn CommitLog>,
    /// The data directory.
    root: PathBuf,
    database_dir: PathBuf,
    change_retention: ChangeRetention,
    full_disk: Arc<FullDisk>,
    space: Arc<FreeSpaceMonitor>,
    /// The total bytes written to the log at the last check for obsolete files.
    last_purge_check_bytes: AtomicU64,
}

impl DiskUpkeep {
    pub(super) fn new(
        database_dir: PathBuf,
        log: Arc<dyn CommitLog>,
        context: &EngineContext,
    ) -> Self {
        Self {
            log,
            root: context.directory.root().to_owned(),
            database_dir,
            change_retention: context.config.change_retention,
            full_disk: Arc::clone(&context.full_disk),
            space: Arc::clone(&context.space),
            last_purge_check_bytes: AtomicU64::new(0),
        }
    }

    pub(super) fn full_disk(&self) -> &FullDisk {
        &self.full_disk
    }

    pub(super) fn space(&self) -> &FreeSpaceMonitor {
        &self.space
    }

    /// Periodically deletes obsolete log files.
    pub(super) fn maybe_purge_log(&self, storage: &impl StorageEngine) {
        let logged_bytes = self.log.stats().written_bytes();
        let unchecked_bytes =
            logged_bytes.saturating_sub(self.last_purge_check_bytes.load(Ordering::Relaxed));
        if !self.is_purge_check_due(unchecked_bytes) {
            return;
        }
        self.last_purge_check_bytes.store(logged_bytes, Ordering::Relaxed);

        if self.purge_log(storage, self.shortfall_bytes(storage)) == PurgeOutcome::NeedsFlush {
            start_flush(storage);
        }

        // The space that is reserved for replaying the log at startup grows with the log.
        reserve::ensure(&self.root, reserve::RUNNING_BYTES);
    }

    /// Returns whether enough has been logged since the last check for obsolete log files.
    fn is_purge_check_due(&self, unchecked_bytes: u64) -> bool {
        if unchecked_bytes < SHORT_SEGMENT_BYTES {
            return false;
        }
        if unchecked_bytes >= PURGE_CHECK_INTERVAL_BYTES {
            return true;
        }

        // If disk space is low, log segments are short, so files become obsolete more often.
        self.space.free_bytes() < SHORT_SEGMENT_FREE_BYTES
    }

    /// Returns how much of the retained log must be deleted so that new writes fit.
    pub(super) fn shortfall_bytes(&self, storage: &impl StorageEngine) -> u64 {
        self.space.shortfall_bytes(storage.working_bytes())
    }

    /// Deletes log files whose records have all been flushed. It deletes the files outside the
    /// change retention limits, plus as many others as are needed to free `shortfall_bytes`.
    pub(super) fn purge_log(
        &self,
        storage: &impl StorageEngine,
        shortfall_bytes: u64,
    ) -> PurgeOutcome {
        let flushed = last_flushed_record(storage).map(|record| record.number);
        kvstore_storage::job_health::record("delete old log files", &flushed);

        let Ok(flushed) = flushed else { return PurgeOutcome::Done };
        let needs_flush = self.log.purge(flushed, &self.change_retention, shortfall_bytes);
        if needs_flush { PurgeOutcome::NeedsFlush } else { PurgeOutcome::Done }
    }

    /// Fails if the storage engine is known to reject writes. The caller must hold the write lock.
    pub(super) fn check_writable(&self, storage: &impl StorageEngine) -> Result<(), EngineError> {
        let needs_health_check =
            storage.corruption().is_some() || self.full_disk.rejection_reason().is_some();
        if needs_health_check {
            check_health(storage).map_err(|error| self.record_if_disk_full(error))?;
        }
        Ok(())
    }

    /// Enters the disk-full state if `error` reports a lack of space, and returns `error`.
    pub(super) fn record_if_disk_full(&self, error: EngineError) -> EngineError {
        if let EngineError::NoSpace(reason) = &error {
            self.full_disk.record_failure(reason);
        }
        error
    }

    /// Records why the storage engine rejects writes.
    ///
    /// # Errors
    /// Fails if the storage engine cannot recover without being reopened.
    pub(super) fn record_write_error(&self, error: &EngineError) -> Result<(), EngineError> {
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
    pub(super) fn is_stuck(&self) -> bool {
        self.full_disk.detect_stuck(|| reserve::has_space(&self.root) && self.can_be_opened())
    }

    /// Returns whether all database files can be opened. If one cannot, reopening would fail, and
    /// the store would stop serving reads too.
    fn can_be_opened(&self) -> bool {
        let Ok(files) = std::fs::read_dir(&self.database_dir) else { return false };

        files.flatten().all(|file| match std::fs::File::open(file.path()) {
            // The file was deleted concurrently.
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
            Ok(_) => true,
        })
    }

    /// Frees space on a full disk by deleting the reserve and the log files that are retained only
    /// for watchers.
    pub(super) fn free_disk_space(&self, storage: &impl StorageEngine) {
        if let Err(error) = reserve::release(&self.root) {
            tracing::warn!(%error, "could not release the reserved disk space; delete RESERVE and \
                RESERVED_INODES/ from the data directory, and free up some space");
        }
        self.purge_log(storage, reserve::RUNNING_BYTES);
    }

    /// Clears the disk-full state if the disk has space again. The caller must hold the write lock.
    pub(super) fn resume_if_space_available(&self) {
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
    pub(super) fn replenish_reserve(&self) {
        if self.space.free_bytes() > RESERVE_GROWTH_FREE_BYTES_MIN + reserve::STARTUP_BYTES {
            let has_logged_little = self.log.stats().written_bytes() < PURGE_CHECK_INTERVAL_BYTES;
            let bytes =
                if has_logged_little { reserve::STARTUP_BYTES } else { reserve::RUNNING_BYTES };
            reserve::ensure(&self.root, bytes);
        }
    }
}

/// Checks whether background work in the storage engine has failed. Only a write reveals such a
/// failure, so this makes an empty one. The caller must hold the write lock.
pub(super) fn check_health(storage: &impl StorageEngine) -> Result<(), EngineError> {
    match storage.corruption() {
        Some(detail) => Err(EngineError::Corrupt(detail.to_owned())),
        None => storage.write(&WriteSet::default()),
    }
}
