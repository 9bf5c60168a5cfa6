//! The embedded engine on RocksDB.
//!
//! It orders nothing: whoever calls `apply` does that. What it serves from is one `Database`, swapped as a whole by `replace`.

mod commit;
pub(crate) mod database;
mod delete_expired;
mod flush;
mod forget_access;
mod idempotency;
mod read;
pub(crate) mod recover;
mod replica;
mod start;
#[cfg(test)]
mod tests;
mod write_back;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use kvstore_storage::{Budget, EngineError, Held, OpenError, Position, Shortage};
use kvstore_types::{Entry, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome, Timestamp, WriteBatch};
use parking_lot::{Mutex, MutexGuard};

use self::{
    database::{Database, flush},
    recover::{Expected, Opened},
};
use crate::{
    commit::{
        evaluate_group::{Evaluated, evaluate_group},
        restore::restore,
    },
    config::EmbeddedConfig,
    data_dir::{data_directory::DataDirectory, identity::Owner},
    disk::{file_system::keeps_preallocated, free_space::Space, reserve},
    durable::write_back::WriteBack,
    engine::{Disk, Engine, EngineStats, PrefetchedHeaders, Proposal, ReadTier, Reclaimable, Reclaimed, WriteAvailability},
    log::{CommitLog, change_feed::ChangeFeed, wal::RecordId},
    rocksdb::{
        backpressure,
        options::{Shared, TableFiles},
        stats,
    },
};

/// A cluster's data directory whose log is to be opened.
pub(crate) struct LogOf<'a> {
    pub(crate) root: &'a Path,
    pub(crate) identity: &'a str,
    /// The state has all up to this record.
    pub(crate) applied: RecordId,
    /// The cluster begins with what is in the state: there is no log yet.
    pub(crate) begins: bool,
}

/// Opens a log.
pub(crate) type OpenLog<'a> = dyn FnMut(LogOf<'_>) -> Result<Arc<dyn CommitLog>, OpenError> + 'a;

/// The engine.
pub(crate) struct RocksEngine {
    // First: it ends before the data directory can be opened again.
    _write_back: WriteBack,
    pub(crate) database: Arc<ArcSwap<Database>>,
    /// Held by `apply`, `reclaim`, `restore` and `replace`: contents are not swapped under a write.
    writing: Mutex<()>,
    directory: DataDirectory,
    shared: Shared,
    space: Space,
    budget: Budget,
}

impl RocksEngine {
    /// Opens the data directory, or makes it. Damage in the log's tail is cut and logged, any other damage refused.
    pub(crate) fn open(config: &EmbeddedConfig) -> Result<Self, OpenError> {
        Self::open_as(config, Owner::Node, &mut start::open)
    }

    /// Opens the data directory of a node of a cluster, or makes it. `log` is given the directory's path, its identity, and the last record that
    /// the state has.
    pub(crate) fn open_member(config: &EmbeddedConfig, log: &mut OpenLog<'_>) -> Result<Self, OpenError> {
        Self::open_as(config, Owner::Cluster, &mut |directory, shared| {
            let of_record = |record| {
                let (begins, applied) = (directory.begins_with(record), directory.as_entry(record));
                log(LogOf { root: directory.root(), identity: directory.identity(), applied, begins })
            };
            let database = recover::open_tables(&directory.current(), directory, shared, of_record)?;
            directory.opened().map_err(|error| OpenError::Unusable { path: config.data_dir.clone(), reason: error.to_string() })?;
            Ok(database)
        })
    }

    fn open_as(
        config: &EmbeddedConfig,
        owner: Owner,
        open: &mut dyn FnMut(&DataDirectory, &Shared) -> Result<Database, OpenError>,
    ) -> Result<Self, OpenError> {
        let directory = DataDirectory::open(&config.data_dir, owner)?;
        let files = TableFiles { are_direct: directory.takes_direct_writes(), keep_preallocated: keeps_preallocated(&config.data_dir) };
        if !files.are_direct {
            tracing::warn!("the file system takes no direct writes (O_DIRECT): writes wait longer while tables are compacted");
        }
        let unusable = |error: std::io::Error| OpenError::Unusable { path: config.data_dir.clone(), reason: error.to_string() };
        reserve::release_if_full(&config.data_dir).map_err(unusable)?;
        let shared = Shared::new(config.memory, files, config.budget.clone(), config.changes_kept)
            .map_err(|error| OpenError::Other(error.to_string()))?;
        let database = match open(&directory, &shared) {
            Err(OpenError::Full(reason)) if reserve::release(&config.data_dir).map_err(unusable)? => {
                tracing::warn!(reason, "the disk is full: the room that was kept for this start is used. Free some space");
                open(&directory, &shared)?
            }
            opened => opened?,
        };
        reserve::keep(&config.data_dir, reserve::START_BYTES);
        let space = Space::new(config.data_dir.clone(), config.free_space_floor_bytes);
        let database = Arc::new(ArcSwap::from_pointee(database));
        Ok(Self {
            _write_back: WriteBack::start(&database, &shared.signal).map_err(unusable)?,
            database,
            writing: Mutex::new(()),
            directory,
            shared,
            space,
            budget: config.budget.clone(),
        })
    }

    /// Waits for room in the write buffers, then takes the writer's lock.
    fn lock_writer(&self) -> MutexGuard<'_, ()> {
        let writer = self.writing.lock();
        let database = self.database.load();
        if database.damage.found().is_none() {
            backpressure::wait_for_room(&self.shared.write_buffers, &database.db);
            database.compaction_debt.wait(&database.db);
        }
        writer
    }
}

impl Drop for RocksEngine {
    fn drop(&mut self) {
        // The thread that writes back may wait for room on the disk, and is waited for.
        self.shared.full_disk.stop();
    }
}

impl Engine for RocksEngine {
    fn name(&self) -> &'static str {
        "embedded"
    }

    fn apply(
        &self,
        group: &[Proposal],
        proposed: Timestamp,
        meta: &[(&str, &[u8])],
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError> {
        let _writer = self.lock_writer();
        let database = self.database.load();
        let Evaluated { outcomes, mut record, decided_at } = evaluate_group(&**database, group, proposed, meta);
        let keeps_refusals = database.log.keeps_refusals();
        if keeps_refusals {
            record.position.stamp = record.position.stamp.max(decided_at);
        }
        if keeps_refusals || !record.is_empty() {
            database.commit(record)?;
        }
        Ok(outcomes)
    }

    fn reclaim(
        &self,
        due: &[Reclaimable],
        certain: Timestamp,
        proposed: Timestamp,
        meta: &[(&str, &[u8])],
    ) -> Result<Reclaimed, EngineError> {
        let _writer = self.lock_writer();
        delete_expired::reclaim(&self.database.load(), due, certain, proposed, meta)
    }

    fn restore(&self, batch: &RestoreBatch, proposed: Timestamp, meta: &[(&str, &[u8])]) -> Result<RestoreOutcome, EngineError> {
        let _writer = self.lock_writer();
        let database = self.database.load();
        let (outcome, record) = restore(&**database, batch, proposed, meta)?;
        if database.log.keeps_refusals() || !record.is_empty() {
            database.commit(record)?;
        }
        Ok(outcome)
    }

    fn due(&self, after: Option<&Reclaimable>, now: Timestamp, limit: usize) -> Result<Vec<Reclaimable>, EngineError> {
        delete_expired::due(&self.database.load(), after, now, limit)
    }

    fn set_stamp(&self, stamp: Timestamp, meta: &[(&str, &[u8])]) -> Result<(), EngineError> {
        let _turn = self.writing.lock();
        self.database.load().set_stamp(stamp, meta)
    }

    fn get(&self, key: &Key, projection: Projection, now: Timestamp, tier: ReadTier) -> Result<Option<Entry>, EngineError> {
        self.database.load().get(key, projection, now, tier, &self.budget)
    }

    fn prefetch(&self, batch: &WriteBatch, tier: ReadTier) -> Result<PrefetchedHeaders, EngineError> {
        self.database.load().prefetch(batch, tier, &self.budget)
    }

    fn get_many(&self, keys: &[Key], now: Timestamp) -> Result<Held<Vec<Option<Entry>>>, EngineError> {
        self.database.load().get_many(keys, now, &self.budget)
    }

    fn read_range(&self, scan: &RangeQuery, now: Timestamp, tier: ReadTier) -> Result<Held<Page>, EngineError> {
        self.database.load().read_range(scan, now, tier, &self.budget)
    }

    fn change_feed(&self) -> Option<Arc<ChangeFeed>> {
        Some(Arc::clone(self.database.load().log.change_feed()))
    }

    fn position(&self) -> Position {
        self.database.load().position()
    }

    fn meta(&self, key: &str) -> Result<Option<Bytes>, EngineError> {
        self.database.load().meta(key)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.database.load().flush()
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        self.database.load_full().checkpoint(dir)
    }

    fn checkpoints(&self) -> Option<PathBuf> {
        Some(self.directory.checkpoints())
    }

    fn identity(&self) -> Option<String> {
        Some(self.directory.identity().to_owned())
    }

    fn replace(&self, dir: &Path) -> Result<(), EngineError> {
        let _turn = self.writing.lock();
        let next = self.directory.adopt(dir).map_err(|error| EngineError::Write(error.to_string()))?;
        let Opened { database, log, .. } = recover::open(&next, &self.directory, &self.shared, &Expected::All(None)).map_err(|error| {
            self.directory.discard(&next);
            EngineError::Damaged(error.to_string())
        })?;
        let before = self.directory.current();
        self.directory.switch_to(&next).map_err(|error| EngineError::Write(error.to_string()))?;
        start::begin_mark(&self.directory, &database, &log);
        let old = self.database.swap(Arc::new(database));
        old.log.change_feed().close();
        // Readers may still hold the old contents: the last of them removes the files.
        old.remove_when_dropped(before);
        Ok(())
    }

    fn room(&self) -> WriteAvailability {
        if self.database.load().damage.found().is_some() {
            return WriteAvailability::Damaged;
        }
        match self.shared.full_disk.blocks() {
            Some(reason) => WriteAvailability::Full(Shortage::Refused(reason)),
            None => self.space.room(),
        }
    }

    fn refusal(&self) -> Option<Shortage> {
        self.shared.full_disk.refusal().map(Shortage::Refused)
    }

    fn look_after_disk(&self) -> Result<(), EngineError> {
        // A write that is under way finds out by itself.
        let Some(turn) = self.writing.try_lock() else { return Ok(()) };
        let database = self.database.load();
        // A quota has no number that could be asked for.
        let is_refusing = self.shared.full_disk.refusal().is_some();
        let missing_bytes = if is_refusing { reserve::RUNNING_BYTES } else { self.space.missing_bytes() };
        let has_later = missing_bytes > 0 && database.purge_log(missing_bytes);
        if let Err(error) = database.check_health() {
            return database.refuse(&error);
        }
        database.accept_if_there_is_room();
        if has_later {
            drop(turn);
            // So that more of the log can go. One that fails is told to the next write.
            let _ = flush(&database.db, false);
        }
        Ok(())
    }

    fn is_stuck(&self) -> bool {
        self.shared.full_disk.is_stuck()
    }

    fn stop_waiting(&self) {
        self.shared.full_disk.stop();
    }

    fn damage(&self) -> Option<String> {
        self.database.load().damage.found().map(str::to_owned)
    }

    fn disk(&self) -> Option<Disk> {
        Some(Disk { free_bytes: self.space.free_bytes(), used_bytes: self.database.load().used_bytes() })
    }

    fn stats(&self) -> EngineStats {
        stats::collect(&self.database.load(), &self.shared, &self.space)
    }
}
