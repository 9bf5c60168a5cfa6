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

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use kvstore_storage::{EngineError, Position};
use kvstore_types::Revision;
use parking_lot::{Mutex, RwLock};

use super::{
    reads::shared_reservations::SharedReservations,
    write_back::{dirty_queue::DirtyQueue, replay_window::ReplayWindow, signal::WriteBackSignal},
};
use crate::{
    config::{ChangeRetention, EmbeddedConfig},
    data_dir::data_directory::DataDirectory,
    disk::{free_space::FreeSpaceMonitor, full_disk::FullDisk},
    entry_cache::EntryCache,
    limits::DIRTY_BYTES_MAX,
    log::{
        CommitLog,
        archive_retention::ArchiveRetention,
        commit_record::{CommitRecord, IdempotencyChange},
        recent_changes::RecentChanges,
        wal::{RecordId, mark::AppliedPosition},
    },
    tables::{
        StorageEngine, Table,
        applied_tip::AppliedLogTip,
        layout::POSITION_KEY,
        stored_meta::{decode_tip, stored_meta},
    },
};

/// The name of the log directory inside the database directory.
pub(crate) const WAL_DIR: &str = "wal";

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
    /// The data directory.
    pub(super) root: PathBuf,
    pub(super) change_retention: ChangeRetention,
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
    pub(super) last_purge_check_bytes: AtomicU64,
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

    /// Returns the directory of this database.
    pub(super) fn path(&self) -> &Path {
        &self.dir.path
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
