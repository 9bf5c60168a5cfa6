//! `DurableEngine`: the [`Engine`] that is served, over any [`Tables`]. A write is evaluated, logged, put into the entry cache, and written
//! back to the tables later.
//!
//! It orders nothing: the committer does. It must not know which engine keeps the tables.

mod archive_source;
mod commit;
pub(crate) mod database;
mod delete_expired;
mod flush;
mod idempotency;
mod read;
pub(crate) mod read_only;
mod recover;
mod replica;
mod start;
#[cfg(test)]
mod tests;
mod verify;
mod write_back;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use kvstore_storage::{ArchiveSource, EngineError, Held, OpenError, Position, Shortage};
use kvstore_types::{
    Entry, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome, Timestamp,
    WriteBatch,
};
use parking_lot::{Mutex, MutexGuard};

use self::{
    archive_source::EngineSource,
    database::{Database, EngineContext, stored_tip},
    write_back::WriteBack,
};
use crate::{
    commit::{
        evaluate_group::{GroupEvaluation, evaluate_group},
        restore::restore,
    },
    config::EmbeddedConfig,
    data_dir::{data_directory::DataDirectory, identity::Owner, open_errors::start_error},
    disk::{free_space::Space, reserve},
    engine::{
        Disk, Engine, EngineStats, ExpiredEntry, PrefetchedHeaders, Proposal, ReadTier,
        ReclaimCounts, RoleOfNode, WriteAvailability,
    },
    log::{
        CommitLog,
        archive_hold::{self, ArchiveHold},
        change_feed::ChangeFeed,
        wal::RecordId,
    },
    tables::Tables,
};

/// A cluster's data directory whose log is to be opened.
pub struct LogOf<'a> {
    pub root: &'a Path,
    pub identity: &'a str,
    /// The state has all up to this record.
    pub applied: RecordId,
    /// The cluster begins with what is in the state: there is no log yet.
    pub begins: bool,
}

pub(crate) type OpenLog<'a> = dyn FnMut(LogOf<'_>) -> Result<Arc<dyn CommitLog>, OpenError> + 'a;

/// Makes a database of the tables that a start has opened.
type Start<'a, T> = dyn FnMut(T, &EngineContext) -> Result<Database<T>, OpenError> + 'a;

pub struct DurableEngine<T: Tables> {
    // First: it ends before the data directory can be opened again.
    _write_back: WriteBack,
    pub(crate) database: Arc<ArcSwap<Database<T>>>,
    /// Held by each call that writes.
    writing: Mutex<()>,
    context: EngineContext,
    space: Space,
}

impl<T: Tables> DurableEngine<T> {
    /// Opens the data directory, or makes it. Damage in the log's tail is cut and logged, any other damage refused.
    pub fn open(config: &EmbeddedConfig) -> Result<Self, OpenError> {
        Self::open_as(config, Owner::Node, &mut start::start)
    }

    /// Opens the data directory of a node of a cluster, or makes it. Its log is opened by `log`.
    pub fn open_member(config: &EmbeddedConfig, log: &mut OpenLog<'_>) -> Result<Self, OpenError> {
        Self::open_as(config, Owner::Cluster, &mut |tables, context| {
            let (directory, tip) = (&context.directory, stored_tip(&tables).map_err(start_error)?);
            let (begins, applied) =
                (directory.begins_with(tip.record), directory.as_entry(tip.record));
            let log = log(LogOf {
                root: directory.root(),
                identity: directory.identity(),
                applied,
                begins,
            })?;
            directory.opened().map_err(|error| OpenError::Unusable {
                path: config.data_dir.clone(),
                reason: error.to_string(),
            })?;
            Ok(Database::new(tables, directory.current(), tip, log, context))
        })
    }

    fn open_as(
        config: &EmbeddedConfig,
        owner: Owner,
        start: &mut Start<'_, T>,
    ) -> Result<Self, OpenError> {
        let directory = DataDirectory::open(&config.data_dir, owner)?;
        let archive = ArchiveHold::open(config).map(Arc::new);
        let context = EngineContext {
            directory,
            config: config.clone(),
            full_disk: Arc::default(),
            signal: Arc::default(),
            archive,
        };
        let unusable = |error: std::io::Error| OpenError::Unusable {
            path: config.data_dir.clone(),
            reason: error.to_string(),
        };
        reserve::release_if_full(&config.data_dir).map_err(unusable)?;
        let mut open = || {
            start(
                T::open(&context.directory.current(), &context.directory, config, None)?,
                &context,
            )
        };
        let database = match open() {
            Err(OpenError::Full(reason))
                if reserve::release(&config.data_dir).map_err(unusable)? =>
            {
                tracing::warn!(
                    reason,
                    "the disk is full: the room that was kept for this start is used. Free some space"
                );
                open()?
            }
            opened => opened?,
        };
        if context.archive.is_none() {
            archive_hold::forget(&config.data_dir);
        }
        reserve::keep(&config.data_dir, reserve::START_BYTES);
        let space = Space::new(config.data_dir.clone(), config.free_space_floor_bytes);
        let database = Arc::new(ArcSwap::from_pointee(database));
        let write_back = WriteBack::start(&database, &context.signal).map_err(unusable)?;
        Ok(Self { _write_back: write_back, database, writing: Mutex::new(()), context, space })
    }

    /// Takes the writer's lock, and waits while the tables apply backpressure.
    fn lock_writer(&self) -> MutexGuard<'_, ()> {
        let writer = self.writing.lock();
        self.database.load().tables.wait_for_room();
        writer
    }
}

impl<T: Tables> Drop for DurableEngine<T> {
    fn drop(&mut self) {
        // The thread that writes back may wait for room on the disk, and is waited for.
        self.context.full_disk.stop();
    }
}

impl<T: Tables> Engine for DurableEngine<T> {
    fn name(&self) -> &'static str {
        "embedded"
    }

    fn apply(
        &self,
        group: &[Proposal],
        proposed: Timestamp,
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError> {
        let _writer = self.lock_writer();
        let database = self.database.load();
        let GroupEvaluation { outcomes, mut record, decided_at } =
            evaluate_group(&**database, group, proposed);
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
        due: &[ExpiredEntry],
        certain: Timestamp,
        proposed: Timestamp,
    ) -> Result<ReclaimCounts, EngineError> {
        let _writer = self.lock_writer();
        self.database.load().reclaim(due, certain, proposed)
    }

    fn restore(
        &self,
        batch: &RestoreBatch,
        proposed: Timestamp,
    ) -> Result<RestoreOutcome, EngineError> {
        let _writer = self.lock_writer();
        let database = self.database.load();
        let (outcome, record) = restore(&**database, batch, proposed)?;
        if database.log.keeps_refusals() || !record.is_empty() {
            database.commit(record)?;
        }
        Ok(outcome)
    }

    fn due(
        &self,
        after: Option<&ExpiredEntry>,
        now: Timestamp,
        limit: usize,
    ) -> Result<Vec<ExpiredEntry>, EngineError> {
        self.database.load().due(after, now, limit)
    }

    fn set_stamp(&self, stamp: Timestamp, meta: &[(&str, &[u8])]) -> Result<(), EngineError> {
        let _turn = self.writing.lock();
        self.database.load().set_stamp(stamp, meta)
    }

    fn get(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<Option<Entry>, EngineError> {
        self.database.load().get(key, projection, now, tier, &self.context.config.budget)
    }

    fn show_cached(
        &self,
        keys: &[&str],
        now: Timestamp,
        show: &mut kvstore_storage::ShowValue<'_>,
    ) -> Option<usize> {
        self.database.load().show_cached(keys, now, show)
    }

    fn prefetch(
        &self,
        batch: &WriteBatch,
        tier: ReadTier,
    ) -> Result<PrefetchedHeaders, EngineError> {
        self.database.load().prefetch(batch, tier, &self.context.config.budget)
    }

    fn get_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<Held<Vec<Option<Entry>>>, EngineError> {
        self.database.load().get_many(keys, now, &self.context.config.budget)
    }

    fn get_many_from_memory(
        &self,
        keys: &[Key],
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<Held<Vec<Option<Entry>>>, EngineError> {
        self.database.load().get_many_from_memory(keys, now, tier, &self.context.config.budget)
    }

    fn read_range(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<Held<Page>, EngineError> {
        self.database.load().read_range(scan, now, tier, &self.context.config.budget)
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
        Some(self.context.directory.checkpoints())
    }

    fn archive_source(self: Arc<Self>, role: RoleOfNode) -> Option<Arc<dyn ArchiveSource>> {
        Some(Arc::new(EngineSource::new(&self, &self.database, &self.context, role)?))
    }

    fn identity(&self) -> Option<String> {
        Some(self.context.directory.identity().to_owned())
    }

    fn room(&self) -> WriteAvailability {
        if self.database.load().tables.damage().is_some() {
            return WriteAvailability::Damaged;
        }
        match self.context.full_disk.blocks() {
            Some(reason) => WriteAvailability::Full(Shortage::Refused(reason)),
            None => self.space.room(),
        }
    }

    fn refusal(&self) -> Option<Shortage> {
        self.context.full_disk.refusal().map(Shortage::Refused)
    }

    fn look_after_disk(&self) -> Result<(), EngineError> {
        // A write that is under way finds out by itself.
        let Some(turn) = self.writing.try_lock() else { return Ok(()) };
        let database = self.database.load();
        // A quota has no number that could be asked for.
        let is_refusing = self.context.full_disk.refusal().is_some();
        let missing_bytes =
            if is_refusing { reserve::RUNNING_BYTES } else { self.space.missing_bytes() };
        let has_later = missing_bytes > 0 && database.purge_log(missing_bytes);
        if let Err(error) = database.check_health() {
            return database.refuse(&error);
        }
        database.accept_if_there_is_room();
        if has_later {
            drop(turn);
            // So that more of the log can go. A failure shows at the next write.
            let _ = database.tables.flush(false);
        }
        Ok(())
    }

    fn is_stuck(&self) -> bool {
        self.context.full_disk.is_stuck()
    }

    fn stop_waiting(&self) {
        self.context.full_disk.stop();
    }

    fn damage(&self) -> Option<String> {
        self.database.load().tables.damage().map(str::to_owned)
    }

    fn disk(&self) -> Option<Disk> {
        let database = self.database.load();
        Some(Disk {
            free_bytes: self.space.free_bytes(),
            used_bytes: database.tables.used_bytes() + database.log.figures().bytes(),
        })
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "gauges are floating point; bytes below 2^53 are exact"
    )]
    fn stats(&self) -> EngineStats {
        let database = self.database.load();
        let (mut stats, log) = (database.tables.stats(), database.log.figures());
        stats.extend([
            ("engine_wal_size_bytes", log.bytes() as f64),
            ("engine_wal_bytes_total", log.written_bytes() as f64),
            ("engine_wal_syncs_total", log.synced() as f64),
            ("changes_kept_seconds", log.reaches_back().as_secs_f64()),
            ("entry_cache_bytes", database.cache.weight() as f64),
            ("idempotency_bytes", database.request_bytes() as f64),
            ("disk_free_bytes", self.space.free_bytes() as f64),
            ("applied_revision", database.position().revision.0 as f64),
        ]);
        stats
    }
}
