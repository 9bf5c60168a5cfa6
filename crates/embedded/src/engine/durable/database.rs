//! A `DatabaseGeneration` combines an open storage engine with its log, entry cache, recent changes
//! and *position*, which is the revision and timestamp that the store has reached. Installing a
//! Raft snapshot replaces all of them atomically, which starts a new *generation*.
//!
//! A log record passes through four stages:
//!
//! 1. *Logged*: the record is durable in the log.
//! 2. *Applied*: readers see its changes, which are held in memory as *dirty* data. The last
//!    applied record is the *tip*.
//! 3. *Written back*: the changes are in the storage engine, but a crash can still lose them there.
//! 4. *Flushed*: the storage engine has made the changes durable, so recovery does not need the
//!    record. The log may still retain the record for watchers and for the archive.
//!
//! The flushed data always equals the state after some log record. Later records are replayed at
//! startup.
//!
//! The *reserve* is disk space that the store holds in a file and releases when the disk is full.
//! The *write lock* belongs to the `DurableEngine` that owns this database.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use kvstore_storage::{EngineError, Position};
use kvstore_types::Revision;
use parking_lot::{Mutex, RwLock};

use super::shared_reservations::SharedReservations;
use crate::{
    commit::recent_changes::RecentChanges,
    config::{ChangeRetention, EmbeddedConfig},
    data_dir::data_directory::DataDirectory,
    disk::{free_space::FreeSpaceMonitor, full_disk::FullDisk, reserve},
    entry_cache::EntryCache,
    limits::{
        DIRTY_BYTES_MAX, RESERVE_GROWTH_FREE_BYTES_MIN, SHORT_SEGMENT_BYTES,
        SHORT_SEGMENT_FREE_BYTES,
    },
    log::{
        CommitLog,
        archive_retention::ArchiveRetention,
        commit_record::{CommitRecord, IdempotencyChange},
        wal::{RecordId, mark::AppliedPosition},
    },
    tables::{
        ReadMode, StorageEngine, Table,
        layout::{AppliedLogTip, POSITION_KEY, meta_key},
    },
    write_back::{
        replay_window::ReplayWindow,
        signal::WriteBackSignal,
        write_set::{DirtyQueue, WriteSet},
    },
};

/// The name of the log directory inside the database directory.
pub(crate) const WAL_DIR: &str = "wal";
/// Check for obsolete log files each time this many bytes have been logged.
const PURGE_CHECK_INTERVAL_BYTES: u64 = 16 << 20;

/// Numbers database generations, so that data read from one generation is never mistaken for data
/// of another.
static NEXT_GENERATION: AtomicU64 = AtomicU64::new(0);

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

pub(crate) struct DatabaseGeneration<T> {
    pub(crate) generation: u64,
    /// The highest revision that an earlier generation may have had. Only a read at a later
    /// revision is known to come from this generation.
    pub(crate) inherited_revision: Revision,
    pub(crate) storage: T,
    pub(crate) log: Arc<dyn CommitLog>,
    root: PathBuf,
    change_retention: ChangeRetention,
    pub(crate) cache: EntryCache,
    /// Charges the memory budget for the cached values that readers hold.
    pub(super) reservations: SharedReservations,
    /// The number of the last record that was written back to the storage engine.
    pub(crate) written_back: AtomicU64,
    /// The changes that are logged, but have not been written back to the storage engine yet.
    pub(crate) dirty: Mutex<DirtyQueue>,
    /// The size of `dirty`, for readers that must not wait for its lock.
    pub(crate) dirty_bytes: AtomicU64,
    /// Held during write-back. The window inside measures the log that a restart would replay.
    pub(crate) write_back_lock: Mutex<ReplayWindow>,
    pub(crate) signal: Arc<WriteBackSignal>,
    /// The amount of dirty data that triggers an immediate write-back.
    pub(crate) dirty_bytes_max: usize,
    /// The recently changed keys, which tell the committer whether a prefetched header is stale.
    pub(crate) recent: Mutex<RecentChanges>,
    /// The last applied log record, and the store's counters after that record.
    tip: RwLock<AppliedLogTip>,
    /// The timestamp up to which idempotency records have been deleted since the database was
    /// opened. These records remember the outcomes of writes for retries, and are deleted in
    /// timestamp order, so the next search for expired records can start here.
    pub(crate) idempotency_deleted_until: AtomicI64,
    pub(crate) full_disk: Arc<FullDisk>,
    pub(crate) space: Arc<FreeSpaceMonitor>,
    /// The total bytes written to the log at the last check for obsolete files.
    last_purge_check_bytes: AtomicU64,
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
        let dirty_bytes_max = (context.config.memory.entry_cache / 8).min(DIRTY_BYTES_MAX);
        Self {
            generation: NEXT_GENERATION.fetch_add(1, Ordering::Relaxed),
            inherited_revision: tip.position.revision,
            storage,
            log,
            root: context.directory.root().to_owned(),
            change_retention: context.config.change_retention,
            cache: EntryCache::new(context.config.memory.entry_cache, tip.record.number),
            written_back: AtomicU64::new(tip.record.number),
            reservations: SharedReservations::default(),
            dirty: Mutex::default(),
            dirty_bytes: AtomicU64::new(0),
            write_back_lock: Mutex::default(),
            signal: Arc::clone(&context.signal),
            dirty_bytes_max: usize::try_from(dirty_bytes_max).unwrap_or(usize::MAX),
            recent: Mutex::new(RecentChanges::new()),
            tip: RwLock::new(tip),
            idempotency_deleted_until: AtomicI64::new(0),
            full_disk: Arc::clone(&context.full_disk),
            space: Arc::clone(&context.space),
            last_purge_check_bytes: AtomicU64::new(0),
            dir: DatabaseDir { path, is_obsolete: AtomicBool::new(false) },
        }
    }

    pub(crate) fn position(&self) -> Position {
        self.tip.read().position
    }

    pub(crate) fn idempotency_bytes(&self) -> u64 {
        self.tip.read().idempotency_bytes
    }

    pub(crate) fn tip(&self) -> AppliedLogTip {
        *self.tip.read()
    }

    /// Returns the position of the last applied record.
    pub(crate) fn applied_position(&self) -> AppliedPosition {
        let tip = self.tip.read();
        AppliedPosition { record: tip.record.number, position: tip.position }
    }

    /// Returns a record that changes nothing if it is applied next.
    pub(crate) fn empty_record(&self) -> CommitRecord {
        let AppliedLogTip { position, idempotency_bytes, .. } = self.tip();
        CommitRecord { position, idempotency_bytes, ..CommitRecord::default() }
    }

    /// Makes `record` the last applied record. Its changes must already be readable.
    pub(crate) fn publish(&self, tip: AppliedLogTip, record: &CommitRecord) {
        let before = std::mem::replace(&mut *self.tip.write(), tip);
        if tip.position.stamp < before.position.stamp {
            // The clock moved back, so new idempotency records may sort before the ones that were
            // already deleted. The next search for expired records must start from the beginning to
            // find them.
            self.idempotency_deleted_until.store(0, Ordering::Relaxed);
        } else if let Some(IdempotencyChange::Evicted { stamp, .. }) =
            record.idempotency_changes.last()
        {
            self.idempotency_deleted_until.store(stamp.as_micros(), Ordering::Relaxed);
        }
    }

    /// Checks whether background work in the storage engine has failed. Only a write reveals such a
    /// failure, so this makes an empty one. The caller must hold the write lock.
    pub(crate) fn check_health(&self) -> Result<(), EngineError> {
        match self.storage.corruption() {
            Some(detail) => Err(EngineError::Corrupt(detail.to_owned())),
            None => self.storage.write(&WriteSet::default()),
        }
    }

    /// Periodically deletes obsolete log files.
    pub(crate) fn maybe_purge_log(&self) {
        let logged_bytes = self.log.stats().written_bytes();
        let unchecked_bytes =
            logged_bytes.saturating_sub(self.last_purge_check_bytes.load(Ordering::Relaxed));
        if !self.is_purge_check_due(unchecked_bytes) {
            return;
        }
        self.last_purge_check_bytes.store(logged_bytes, Ordering::Relaxed);

        let needs_flush = self.purge_log(self.shortfall_bytes());
        if needs_flush {
            self.start_flush();
        }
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

    /// Returns how much of the retained log must be deleted so that new writes fit.
    pub(crate) fn shortfall_bytes(&self) -> u64 {
        self.space.shortfall_bytes(self.storage.working_bytes())
    }

    /// Deletes log files whose records have all been flushed. It deletes the files outside the
    /// change retention limits, plus as many others as are needed to free `shortfall_bytes`. Returns
    /// whether a flush would allow more files to be deleted.
    pub(crate) fn purge_log(&self, shortfall_bytes: u64) -> bool {
        let flushed = self.last_flushed_record().map(|record| record.number);
        kvstore_storage::job_health::record("delete old log files", &flushed);

        let Ok(flushed) = flushed else { return false };
        self.log.purge(flushed, &self.change_retention, shortfall_bytes)
    }

    /// Returns whether the storage engine still rejects writes although the disk has had space for
    /// a long time.
    pub(crate) fn is_stuck(&self) -> bool {
        self.full_disk.detect_stuck(|| reserve::has_space(&self.root) && self.can_be_opened())
    }

    /// Returns whether all database files can be opened. If one cannot, reopening would fail, and
    /// the store would stop serving reads too.
    fn can_be_opened(&self) -> bool {
        let Ok(files) = std::fs::read_dir(&self.dir.path) else { return false };

        files.flatten().all(|file| match std::fs::File::open(file.path()) {
            // The file was deleted concurrently.
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
            Ok(_) => true,
        })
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

    /// Frees space on a full disk by deleting the reserve and the log files that are retained only
    /// for watchers.
    pub(crate) fn free_disk_space(&self) {
        if let Err(error) = reserve::release(&self.root) {
            tracing::warn!(%error, "could not release the reserved disk space; delete RESERVE and \
                RESERVED_INODES/ from the data directory, and free up some space");
        }
        self.purge_log(reserve::RUNNING_BYTES);
    }

    pub(crate) fn meta(&self, name: &str) -> Result<Option<Bytes>, EngineError> {
        if let Some(value) = self.dirty.lock().meta(name) {
            return Ok(Some(Bytes::copy_from_slice(value)));
        }
        stored_meta(&self.storage, name)
    }

    /// Returns the last record that the storage engine has flushed.
    pub(crate) fn last_flushed_record(&self) -> Result<RecordId, EngineError> {
        let stored = self.storage.get_flushed(Table::Meta, POSITION_KEY)?;
        Ok(decode_tip(stored.as_deref())?.record)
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

/// Returns the ID of the last log record that was written to the storage engine, and the store's
/// counters after that record.
pub(crate) fn stored_tip(storage: &impl StorageEngine) -> Result<AppliedLogTip, EngineError> {
    let stored = storage.get(Table::Meta, POSITION_KEY, None, ReadMode::Cached)?;
    decode_tip(stored.as_deref())
}

pub(crate) fn stored_meta(
    storage: &impl StorageEngine,
    name: &str,
) -> Result<Option<Bytes>, EngineError> {
    let stored = storage.get(Table::Meta, &meta_key(name), None, ReadMode::Cached)?;
    Ok(stored.as_deref().map(Bytes::copy_from_slice))
}

/// Decodes a stored [`AppliedLogTip`]. A storage engine that was never written to has none, which
/// yields the default.
pub(crate) fn decode_tip(stored: Option<&[u8]>) -> Result<AppliedLogTip, EngineError> {
    Ok(stored.map(AppliedLogTip::decode).transpose()?.unwrap_or_default())
}
