//! `Database`: one set of open tables with its log, its cache, its position and what changed in it lately. Installing a snapshot swaps all
//! of it at once.
//!
//! The flushed tables are always the state after some record of the log; the later ones are replayed at a start.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use kvstore_storage::{EngineError, Position};
use parking_lot::{Mutex, RwLock};

use crate::{
    commit::recent_changes::RecentChanges,
    config::{ChangeRetention, EmbeddedConfig},
    data_dir::data_directory::DataDirectory,
    disk::{full_disk::FullDisk, reserve},
    log::{
        CommitLog,
        archive_retention::ArchiveRetention,
        commit_record::{CommitRecord, RequestChange},
        wal::{RecordId, mark::AppliedPosition},
    },
    storage_engine::{
        ReadMode, StorageEngine, Table,
        layout::{POSITION_KEY, Tip, meta_key},
    },
    write_back::{
        entry_cache::EntryCache,
        signal::WriteBackSignal,
        write_set::{DirtyQueue, WriteSet},
    },
};

/// The folder of the log within that of its database.
pub(crate) const WAL_DIR: &str = "wal";
/// Of what waits to be written to the tables.
const DIRTY_BYTES_MAX: usize = 16 << 20;
/// After so many bytes of log it is looked at which of it is needed still.
const PURGE_CHECK_INTERVAL_BYTES: u64 = 16 << 20;

/// Counts generations, so that what was read from one is not taken for another's.
static NEXT_GENERATION: AtomicU64 = AtomicU64::new(0);

/// What outlasts the swap of one database for another.
pub(crate) struct EngineContext {
    pub(crate) directory: DataDirectory,
    pub(crate) config: EmbeddedConfig,
    pub(crate) full_disk: Arc<FullDisk>,
    /// Wakes the write-back thread.
    pub(crate) signal: Arc<WriteBackSignal>,
    pub(crate) archive: Option<Arc<ArchiveRetention>>,
}

pub(crate) struct Database<T> {
    pub(crate) generation: u64,
    pub(crate) storage: T,
    pub(crate) log: Arc<dyn CommitLog>,
    root: PathBuf,
    change_retention: ChangeRetention,
    pub(crate) cache: EntryCache,
    /// The last record that the tables have.
    pub(crate) written_back: Arc<AtomicU64>,
    pub(crate) dirty: Mutex<DirtyQueue>,
    /// Held while what waits is written.
    pub(crate) write_back_lock: Mutex<()>,
    pub(crate) signal: Arc<WriteBackSignal>,
    /// When keys were last read in their order.
    pub(crate) last_scan_at: Mutex<Option<Instant>>,
    /// How much may wait before it is written at once.
    pub(crate) dirty_bytes_max: usize,
    pub(crate) recent: Mutex<RecentChanges>,
    tip: RwLock<Tip>,
    /// The stamp up to which idempotency records were forgotten since this was opened.
    pub(crate) requests_deleted_until: AtomicI64,
    pub(crate) full_disk: Arc<FullDisk>,
    /// How much had been written to the log when it was last looked at.
    last_purge_check_bytes: AtomicU64,
    /// Last: the tables are closed before their files go.
    dir: DatabaseDir,
}

/// The folder of a database, which is removed with this once it is obsolete.
struct DatabaseDir {
    path: PathBuf,
    is_obsolete: AtomicBool,
}

impl<T: StorageEngine> Database<T> {
    /// `tip` is that of the tables; the log goes on where they and the records after them end.
    pub(crate) fn new(
        storage: T,
        path: PathBuf,
        tip: Tip,
        log: Arc<dyn CommitLog>,
        context: &EngineContext,
    ) -> Self {
        let written_back = Arc::new(AtomicU64::new(tip.record.number));
        Self {
            generation: NEXT_GENERATION.fetch_add(1, Ordering::Relaxed),
            storage,
            log,
            root: context.directory.root().to_owned(),
            change_retention: context.config.change_retention,
            cache: EntryCache::new(context.config.memory.entry_cache, Arc::clone(&written_back)),
            written_back,
            dirty: Mutex::default(),
            write_back_lock: Mutex::default(),
            signal: Arc::clone(&context.signal),
            last_scan_at: Mutex::default(),
            dirty_bytes_max: usize::try_from(context.config.memory.entry_cache / 4)
                .unwrap_or(usize::MAX)
                .min(DIRTY_BYTES_MAX),
            recent: Mutex::new(RecentChanges::new()),
            tip: RwLock::new(tip),
            requests_deleted_until: AtomicI64::new(0),
            full_disk: Arc::clone(&context.full_disk),
            last_purge_check_bytes: AtomicU64::new(0),
            dir: DatabaseDir { path, is_obsolete: AtomicBool::new(false) },
        }
    }

    pub(crate) fn position(&self) -> Position {
        self.tip.read().position
    }

    pub(crate) fn request_bytes(&self) -> u64 {
        self.tip.read().request_bytes
    }

    pub(crate) fn tip(&self) -> Tip {
        *self.tip.read()
    }

    /// Where the data end.
    pub(crate) fn applied_position(&self) -> AppliedPosition {
        let tip = self.tip.read();
        AppliedPosition { record: tip.record.number, position: tip.position }
    }

    /// A record that changes nothing where it is applied next.
    pub(crate) fn empty_record(&self) -> CommitRecord {
        let Tip { position, request_bytes, .. } = self.tip();
        CommitRecord { position, request_bytes, ..CommitRecord::default() }
    }

    /// Moves on to the tip after a record, which must be readable already.
    pub(crate) fn publish(&self, tip: Tip, record: &CommitRecord) {
        let before = std::mem::replace(&mut *self.tip.write(), tip);
        if tip.position.stamp < before.position.stamp {
            // Time was set back: idempotency records that come now have their places before those that were forgotten.
            self.requests_deleted_until.store(0, Ordering::Relaxed);
        } else if let Some(RequestChange::Evicted { stamp, .. }) = record.requests.last() {
            self.requests_deleted_until.store(stamp.as_micros(), Ordering::Relaxed);
        }
    }

    /// Finds out whether background work has failed, which only a write shows. The caller has the only right to write.
    pub(crate) fn check_health(&self) -> Result<(), EngineError> {
        match self.storage.corruption() {
            Some(detail) => Err(EngineError::Corrupt(detail.to_owned())),
            None => self.storage.write(&WriteSet::default()),
        }
    }

    /// Deletes obsolete log files, from time to time.
    pub(crate) fn maybe_purge_log(&self) {
        let written_back = self.log.stats().written_bytes();
        if written_back
            < self.last_purge_check_bytes.load(Ordering::Relaxed) + PURGE_CHECK_INTERVAL_BYTES
        {
            return;
        }
        self.last_purge_check_bytes.store(written_back, Ordering::Relaxed);
        self.purge_log(0);
        reserve::ensure(&self.root, reserve::RUNNING_BYTES);
    }

    /// Deletes log files with nothing but records that are in tables: those beyond what is kept for listeners, and of the others as many as the
    /// disk is missing bytes. Says whether there are later ones.
    pub(crate) fn purge_log(&self, missing_bytes: u64) -> bool {
        let flushed = self.persisted().map(|record| record.number);
        let flushed = flushed.inspect_err(|error| tracing::warn!(%error, "log files stay: it can't be read how much of them is in tables"));
        let Ok(flushed) = flushed else { return false };
        self.log.purge(flushed, &self.change_retention, missing_bytes)
    }

    /// Whether the tables refuse writes though the disk has had room for long.
    pub(crate) fn is_stuck(&self) -> bool {
        self.full_disk.detect_stuck(|| reserve::has_space(&self.root) && self.can_be_opened())
    }

    /// Whether all files can be opened: where one can't, a start would fail, and reads would end with it.
    fn can_be_opened(&self) -> bool {
        let is_open = |file: std::fs::DirEntry| match std::fs::File::open(file.path()) {
            // It was deleted meanwhile.
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
            Ok(_) => true,
        };
        std::fs::read_dir(&self.dir.path).is_ok_and(|files| files.flatten().all(is_open))
    }

    /// Notes why the tables take no writes.
    ///
    /// # Errors
    /// They never will, until they are opened again.
    pub(crate) fn record_write_error(&self, error: &EngineError) -> Result<(), EngineError> {
        let EngineError::NoSpace(reason) = error else { return Ok(()) };
        self.full_disk.record_failure(reason);
        if self.is_stuck() {
            return Err(EngineError::Write(format!(
                "tables could not be written ({reason}), and have to be opened again"
            )));
        }
        Ok(())
    }

    /// Finds out whether a disk that had no room for the last write has some again. The caller has the only right to write.
    pub(crate) fn resume_if_space_available(&self) {
        if self.full_disk.rejection_reason().is_some() && self.log.has_space() {
            self.full_disk.record_success();
            reserve::ensure(&self.root, reserve::RUNNING_BYTES);
        }
    }

    /// Makes room on a full disk: the reserve goes, and log that is kept for listeners alone.
    pub(crate) fn free_disk_space(&self) {
        if let Err(error) = reserve::release(&self.root) {
            tracing::warn!(%error, "the room that was kept for a full disk can't be given back");
        }
        self.purge_log(reserve::RUNNING_BYTES);
    }

    pub(crate) fn meta(&self, name: &str) -> Result<Option<Bytes>, EngineError> {
        if let Some(value) = self.dirty.lock().meta(name) {
            return Ok(Some(Bytes::copy_from_slice(value)));
        }
        stored_meta(&self.storage, name)
    }

    /// The last record that the flushed tables have.
    pub(crate) fn persisted(&self) -> Result<RecordId, EngineError> {
        Ok(decode_tip(self.storage.get_flushed(Table::Meta, POSITION_KEY)?.as_deref())?.record)
    }

    /// Has the files removed when the last reader lets go of this generation.
    pub(crate) fn remove_when_dropped(&self) {
        self.dir.is_obsolete.store(true, Ordering::Relaxed);
    }
}

impl Drop for DatabaseDir {
    fn drop(&mut self) {
        if *self.is_obsolete.get_mut()
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "a replaced database could not be removed; the next start will");
        }
    }
}

/// The tip as of the last write to the tables.
pub(crate) fn stored_tip(storage: &impl StorageEngine) -> Result<Tip, EngineError> {
    decode_tip(storage.get(Table::Meta, POSITION_KEY, None, ReadMode::Cached)?.as_deref())
}

pub(crate) fn stored_meta(
    storage: &impl StorageEngine,
    name: &str,
) -> Result<Option<Bytes>, EngineError> {
    Ok(storage
        .get(Table::Meta, &meta_key(name), None, ReadMode::Cached)?
        .as_deref()
        .map(Bytes::copy_from_slice))
}

/// Tables that were never written have no tip.
pub(crate) fn decode_tip(stored: Option<&[u8]>) -> Result<Tip, EngineError> {
    Ok(stored.map(Tip::decode).transpose()?.unwrap_or_default())
}
