//! `Database`: one opened database with its log, its cache, its position and what changed in it lately. `replace` swaps all of it at once.
//!
//! RocksDB keeps the state without a log of its own. All column families are flushed together, so what is in tables is always the state after
//! some record of ours; the later ones are replayed at a start.

use std::{
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use kvstore_storage::{EngineError, Position};
use parking_lot::{Mutex, RwLock};
use rocksdb::{ColumnFamily, DB, FlushOptions, ReadOptions, ReadTier, WriteBatch};

use crate::{
    commit::recent_changes::RecentChanges,
    config::ChangesKept,
    data_dir::data_directory::DataDirectory,
    disk::{full_disk::FullDisk, reserve},
    log::{
        CommitLog,
        wal::{RecordId, mark::AppliedPosition},
    },
    rocksdb::{
        backpressure::CompactionDebt,
        damage::Damage,
        errors::{read_error, write_error},
        layout::{FAMILIES, META, META_PREFIX, POSITION, Tip, VALUES},
        options::{Shared, unlogged},
    },
    write_back::{dirty::DirtyQueue, entry_cache::EntryCache, signal::Signal},
};

/// The folder of the log within that of its database.
pub(crate) const LOG: &str = "wal";
/// The size of all files of large values.
pub(crate) const BLOB_BYTES: &str = "rocksdb.total-blob-file-size";
/// Of what waits to be written to RocksDB.
const DIRTY_BYTES_MAX: usize = 16 << 20;
/// After so many bytes of log it is looked at which of it is needed still.
const LOOK_EVERY_BYTES: u64 = 16 << 20;

/// Counts generations, so that what was read from one is not taken for another's.
static OPENED: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Database {
    pub(crate) number: u64,
    pub(crate) db: DB,
    pub(crate) log: Arc<dyn CommitLog>,
    /// The data directory.
    root: PathBuf,
    changes_kept: ChangesKept,
    pub(crate) cache: EntryCache,
    /// The last record that RocksDB has.
    pub(crate) written: Arc<AtomicU64>,
    pub(crate) dirty: Mutex<DirtyQueue>,
    /// Held while what waits is written.
    pub(crate) writing_back: Mutex<()>,
    pub(crate) signal: Arc<Signal>,
    /// When keys were last read in their order.
    pub(crate) page_at: Mutex<Option<Instant>>,
    /// How much may wait before it is written at once.
    pub(crate) dirty_bytes_max: usize,
    pub(crate) recent: Mutex<RecentChanges>,
    tip: RwLock<Tip>,
    /// The stamp up to which idempotency records were forgotten since this was opened.
    pub(crate) forgotten: AtomicI64,
    pub(crate) damage: Damage,
    pub(crate) full_disk: Arc<FullDisk>,
    pub(crate) compaction_debt: CompactionDebt,
    /// How much had been written to the log when it was last looked at.
    looked_at: AtomicU64,
    /// Set once another generation took its place: where its files lie.
    obsolete: OnceLock<PathBuf>,
}

impl Database {
    /// What was opened, with a log that goes on where the state and the records after it end.
    pub(crate) fn new(db: DB, tip: Tip, log: Arc<dyn CommitLog>, damage: Damage, directory: &DataDirectory, shared: &Shared) -> Self {
        let written = Arc::new(AtomicU64::new(tip.record.number));
        Self {
            number: OPENED.fetch_add(1, Ordering::Relaxed),
            db,
            log,
            root: directory.root().to_owned(),
            changes_kept: shared.changes_kept,
            cache: EntryCache::new(shared.plan.entry_cache, Arc::clone(&written)),
            written,
            dirty: Mutex::default(),
            writing_back: Mutex::default(),
            signal: Arc::clone(&shared.signal),
            page_at: Mutex::default(),
            dirty_bytes_max: usize::try_from(shared.plan.entry_cache / 4).unwrap_or(usize::MAX).min(DIRTY_BYTES_MAX),
            recent: Mutex::new(RecentChanges::new()),
            tip: RwLock::new(tip),
            forgotten: AtomicI64::new(0),
            damage,
            full_disk: Arc::clone(&shared.full_disk),
            compaction_debt: CompactionDebt::default(),
            looked_at: AtomicU64::new(0),
            obsolete: OnceLock::new(),
        }
    }

    pub(crate) fn position(&self) -> Position {
        self.tip.read().position
    }

    /// Bytes of idempotency records.
    pub(crate) fn request_bytes(&self) -> u64 {
        self.tip.read().request_bytes
    }

    /// Where it stands.
    pub(crate) fn tip(&self) -> Tip {
        *self.tip.read()
    }

    /// Where the data end.
    pub(crate) fn reached(&self) -> AppliedPosition {
        let tip = self.tip.read();
        AppliedPosition { record: tip.record.number, position: tip.position }
    }

    /// The write that the position comes from must be readable already.
    pub(crate) fn publish(&self, tip: Tip) {
        let before = std::mem::replace(&mut *self.tip.write(), tip);
        if tip.position.stamp < before.position.stamp {
            // Time was set back: idempotency records that come now have their places before those that were forgotten.
            self.forgotten.store(0, Ordering::Relaxed);
        }
    }

    /// Writes to RocksDB alone.
    pub(crate) fn put(&self, batch: WriteBatch) -> Result<(), EngineError> {
        self.compaction_debt.add(batch.size_in_bytes() as u64);
        self.db.write_opt(batch, &unlogged()).map_err(|error| self.damage.write_error(&error))
    }

    /// Finds out whether background work has failed: RocksDB tells it only to who writes. The caller has the only right to write.
    pub(crate) fn check_health(&self) -> Result<(), EngineError> {
        match self.damage.found() {
            Some(what) => Err(EngineError::Damaged(what.to_owned())),
            None => self.put(WriteBatch::default()),
        }
    }

    /// Deletes log files that nobody needs, from time to time.
    pub(crate) fn bound_log(&self) {
        let written = self.log.figures().written_bytes();
        if written < self.looked_at.load(Ordering::Relaxed) + LOOK_EVERY_BYTES {
            return;
        }
        self.looked_at.store(written, Ordering::Relaxed);
        self.purge_log(0);
        reserve::keep(&self.root, reserve::RUNNING_BYTES);
    }

    /// Deletes log files with nothing but records that are in tables: those beyond what is kept for listeners, and of the others as many as the
    /// disk is missing bytes. Says whether there are later ones.
    pub(crate) fn purge_log(&self, missing_bytes: u64) -> bool {
        let flushed = self.persisted().map(|record| record.number);
        let flushed = flushed.inspect_err(|error| tracing::warn!(%error, "log files stay: it can't be read how much of them is in tables"));
        let Ok(flushed) = flushed else { return false };
        self.log.purge(flushed, &self.changes_kept, missing_bytes)
    }

    /// Whether RocksDB refuses writes though the disk has had room for long.
    pub(crate) fn is_stuck(&self) -> bool {
        self.full_disk.find_stuck(|| reserve::has_room(&self.root) && self.can_be_opened())
    }

    /// Whether all files can be opened: where one can't, a start would fail, and reads would end with it.
    fn can_be_opened(&self) -> bool {
        let is_open = |file: std::fs::DirEntry| match std::fs::File::open(file.path()) {
            // It was deleted meanwhile.
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
            Ok(_) => true,
        };
        std::fs::read_dir(self.db.path()).is_ok_and(|files| files.flatten().all(is_open))
    }

    /// Notes why RocksDB takes no writes.
    ///
    /// # Errors
    /// It never will, until it is opened again.
    pub(crate) fn refuse(&self, error: &EngineError) -> Result<(), EngineError> {
        let EngineError::NoSpace(reason) = error else { return Ok(()) };
        self.full_disk.refuse(reason);
        if self.is_stuck() {
            return Err(EngineError::Write(format!("tables could not be written ({reason}), and RocksDB has to be opened again")));
        }
        Ok(())
    }

    /// Finds out whether a disk that had no room for the last write has some again. The caller has the only right to write.
    pub(crate) fn accept_if_there_is_room(&self) {
        if self.full_disk.refusal().is_some() && self.log.has_room() {
            self.full_disk.accept();
            reserve::keep(&self.root, reserve::RUNNING_BYTES);
        }
    }

    /// Gives back the room that was kept for a full disk.
    pub(crate) fn release_reserve(&self) {
        if let Err(error) = reserve::release(&self.root) {
            tracing::warn!(%error, "the room that was kept for a full disk can't be given back");
        }
    }

    /// A column family by its name. All of them are there since opening.
    pub(crate) fn family(&self, name: &'static str) -> Result<&ColumnFamily, EngineError> {
        family(&self.db, name)
    }

    pub(crate) fn meta(&self, key: &str) -> Result<Option<Bytes>, EngineError> {
        if let Some(carried) = self.dirty.lock().meta(key) {
            return Ok(Some(Bytes::copy_from_slice(carried)));
        }
        let stored = self.db.get_cf(self.family(META)?, [META_PREFIX, key].concat()).map_err(read_error)?;
        Ok(stored.map(Bytes::from))
    }

    /// The last record that is in tables.
    pub(crate) fn persisted(&self) -> Result<RecordId, EngineError> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);
        Ok(stored_tip(&self.db, &options)?.record)
    }

    /// Bytes of table files and of the log, about.
    pub(crate) fn used_bytes(&self) -> u64 {
        let tables: u64 = FAMILIES.into_iter().map(|name| property(&self.db, name, "rocksdb.total-sst-files-size")).sum();
        tables + property(&self.db, VALUES, BLOB_BYTES) + self.log.figures().bytes()
    }

    /// Has the files removed when the last reader lets go of this generation.
    pub(crate) fn remove_when_dropped(&self, path: PathBuf) {
        // It becomes obsolete once.
        let _ = self.obsolete.set(path);
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let Some(path) = self.obsolete.get() else { return };
        self.db.cancel_all_background_work(true);
        if let Err(error) = std::fs::remove_dir_all(path) {
            tracing::warn!(path = %path.display(), %error, "a replaced database could not be removed; the next start will");
        }
    }
}

pub(crate) fn family<'a>(db: &'a DB, name: &'static str) -> Result<&'a ColumnFamily, EngineError> {
    db.cf_handle(name).ok_or_else(|| EngineError::Damaged(format!("the column family {name} is missing")))
}

/// Where a state stands, as it is stored.
pub(crate) fn stored_tip(db: &DB, options: &ReadOptions) -> Result<Tip, EngineError> {
    let stored = db.get_cf_opt(family(db, META)?, POSITION, options).map_err(read_error)?;
    Ok(stored.map(|bytes| Tip::decode(&bytes)).transpose()?.unwrap_or_default())
}

/// All families at once: tables that hold a part of a write would never be whole again.
pub(crate) fn flush(db: &DB, waits: bool) -> Result<(), EngineError> {
    let families = FAMILIES.map(|name| family(db, name)).into_iter().collect::<Result<Vec<_>, _>>()?;
    let mut options = FlushOptions::default();
    options.set_wait(waits);
    db.flush_cfs_opt(&families.iter().collect::<Vec<_>>(), &options).map_err(write_error)
}

/// A number that RocksDB tells of a column family.
pub(crate) fn property(db: &DB, family: &str, name: &str) -> u64 {
    db.cf_handle(family).and_then(|family| db.property_int_value_cf(family, name).ok()?).unwrap_or_default()
}
