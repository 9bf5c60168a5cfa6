//! A [`DatabaseGeneration`] is one open database. Installing a Raft snapshot replaces it atomically,
//! which starts a new *generation*.
//!
//! A log record passes through four stages:
//!
//! 1. *Logged*: the record is durable in the log.
//! 2. *Applied*: readers see its changes, which are held in memory as dirty data.
//! 3. *Written back*: the changes are in the storage engine, but a crash can still lose them there.
//! 4. *Flushed*: the storage engine has made the changes durable, so recovery does not need the
//!    record. The log may still retain the record for watchers and for the archive.
//!
//! `commit.rs` has the first two stages, and this file starts the other two on request. The flushed
//! data always equals the state after some log record. Later records are replayed at startup.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use kvstore_storage::EngineError;

use super::{
    applied_log::AppliedLog,
    disk_upkeep::DiskUpkeep,
    first_write::FirstWrite,
    idempotency::IdempotencyEviction,
    reads::cached_storage::CachedStorage,
    write_back::{DirtyData, WhenFull, WriteBackTarget, signal::WriteBackSignal},
};
use crate::{
    config::EmbeddedConfig,
    data_dir::data_directory::DataDirectory,
    disk::{free_space::FreeSpaceMonitor, full_disk::FullDisk},
    entry_cache::EntryCache,
    limits::FLUSHES_MAX,
    log::{CommitLog, archive_retention::ArchiveRetention},
    tables::{
        StorageEngine,
        applied_tip::AppliedLogTip,
        stored_meta::{last_flushed_record, stored_meta},
    },
};

/// The name of the log directory inside the database directory.
pub(crate) const WAL_DIR: &str = "wal";

/// State that survives the replacement of one database by another.
pub(crate) struct EngineContext {
    pub(crate) directory: DataDirectory,
    pub(crate) config: EmbeddedConfig,
    pub(crate) full_disk: Arc<FullDisk>,
    pub(crate) space: Arc<FreeSpaceMonitor>,
    /// Wakes the write-back thread.
    pub(crate) signal: Arc<WriteBackSignal>,
    pub(crate) archive: Option<Arc<ArchiveRetention>>,
}

/// The parts of an open database. Each part guards its own state.
pub(crate) struct DatabaseGeneration<T> {
    pub(super) cached: CachedStorage<T>,
    pub(super) log: Arc<dyn CommitLog>,
    pub(super) dirty: DirtyData,
    pub(super) applied: AppliedLog,
    pub(super) idempotency_eviction: IdempotencyEviction,
    pub(super) first_write: FirstWrite,
    pub(super) disk: DiskUpkeep,
    /// Must be dropped last, so that the storage engine is closed before its files are deleted.
    dir: DatabaseDir,
}

/// A database directory, which is deleted on drop if it has been marked obsolete.
struct DatabaseDir {
    path: PathBuf,
    is_obsolete: AtomicBool,
}

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Creates a database. `tip` identifies the last log record that `storage` contains, and `log`
    /// contains any later records.
    pub(crate) fn new(
        storage: T,
        path: PathBuf,
        tip: AppliedLogTip,
        log: Arc<dyn CommitLog>,
        context: &EngineContext,
    ) -> Self {
        let cache_bytes = context.config.memory.entry_cache;
        Self {
            cached: CachedStorage::new(storage, EntryCache::new(cache_bytes, tip.record.number)),
            log: Arc::clone(&log),
            dirty: DirtyData::new(tip.record.number, cache_bytes, Arc::clone(&context.signal)),
            applied: AppliedLog::new(tip),
            idempotency_eviction: IdempotencyEviction::default(),
            first_write: FirstWrite::default(),
            disk: DiskUpkeep::new(path.clone(), log, context),
            dir: DatabaseDir { path, is_obsolete: AtomicBool::new(false) },
        }
    }

    pub(crate) const fn storage(&self) -> &T {
        self.cached.storage()
    }

    pub(crate) fn meta(&self, name: &str) -> Result<Option<Bytes>, EngineError> {
        if let Some(value) = self.dirty.lock().meta(name) {
            return Ok(Some(Bytes::copy_from_slice(value)));
        }
        stored_meta(self.storage(), name)
    }

    /// Returns whether the next write is the [first ordinary one](super::first_write).
    pub(super) fn awaits_first_write(&self) -> Result<bool, EngineError> {
        self.first_write.follows(self.applied.position().revision, |name| self.meta(name))
    }

    /// Writes all dirty data to the storage engine.
    pub(crate) fn write_back(&self, when_full: WhenFull) -> Result<(), EngineError> {
        let until = self.applied.tip().record.number;
        self.dirty.write_back(&self.write_back_target(), until, when_full)
    }

    /// Like [`Self::write_back`], but does not wait on a full disk. Returns `false` if dirty data
    /// remains.
    pub(crate) fn try_write_back(&self) -> bool {
        if self.storage().corruption().is_some()
            || self.disk.full_disk().blocking_reason().is_some()
        {
            return false;
        }
        self.write_back(WhenFull::Fail).is_ok()
    }

    pub(super) fn write_back_target(&self) -> WriteBackTarget<'_, T> {
        WriteBackTarget {
            storage: self.storage(),
            cache: self.cached.cache(),
            log: &*self.log,
            disk: &self.disk,
        }
    }

    /// Flushes everything so that the next startup has nothing to replay. Succeeds without flushing
    /// if the disk is full or the data is corrupt.
    pub(crate) fn flush(&self) -> Result<(), EngineError> {
        if self.storage().corruption().is_some() {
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
        let applied = self.applied.tip().record;
        self.write_back(WhenFull::Wait)?;

        let mut flushes = 0;
        while last_flushed_record(self.storage())?.number < applied.number {
            if flushes == FLUSHES_MAX {
                return Err(EngineError::Write(
                    "the latest writes could not be flushed to SST files".into(),
                ));
            }
            self.flush_and_wait()?;
            flushes += 1;
        }

        self.storage().checkpoint(dir)
    }

    /// Flushes the data that has been written back, and waits until the flush has finished.
    pub(super) fn flush_and_wait(&self) -> Result<(), EngineError> {
        let wait = true;
        self.storage().flush(wait)
    }

    /// Schedules the database files for deletion when the last reader releases this generation.
    pub(crate) fn remove_when_dropped(&self) {
        self.dir.is_obsolete.store(true, Ordering::Relaxed);
    }
}

impl Drop for DatabaseDir {
    fn drop(&mut self) {
        if *self.is_obsolete.get_mut()
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "could not delete a replaced \
                database; it will be deleted at the next startup");
        }
    }
}
