//! The production [`Engine`], which works with any [`StorageEngine`]. Each write is evaluated,
//! logged and added to the entry cache (`commit.rs`). It is written back to the storage engine
//! later.
//!
//! The committer, which calls this engine, is responsible for ordering writes. This module must not
//! depend on a specific storage engine.
//!
//! The engine passes each call to its current [`DatabaseGeneration`], which consists of these
//! parts:
//!
//! | Part | State |
//! |---|---|
//! | `CachedStorage` | The storage engine and the entry cache |
//! | `CommitLog` | The write-ahead log or the Raft log |
//! | `DirtyData` | The changes that await write-back |
//! | `AppliedLog` | The last applied record and the recently changed keys |
//! | `IdempotencyEviction` | How far idempotency records are deleted |
//! | `DiskUpkeep` | When to delete log files and to release the reserve |

mod admission;
mod applied_log;
mod archive;
mod commit;
mod database;
mod delete_expired;
mod disk_upkeep;
mod first_write;
mod idempotency;
mod internal_writes;
mod memory_sharing;
pub(crate) mod read_only;
mod reads;
mod replica;
mod restore;
pub(crate) mod startup;
#[cfg(test)]
mod tests;
mod verify;
mod write_back;

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use kvstore_storage::{
    ArchiveSource, CacheRoom, CompactionReporter, DiskShortage, EngineError, Position,
    ReservedRead, TimeLimits,
};
use kvstore_types::{
    Entry, Header, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Timestamp, WriteBatch,
};
use parking_lot::{Mutex, MutexGuard};

pub use self::startup::OpenLogParams;
use self::{
    archive::EngineArchiveSource,
    database::{DatabaseGeneration, EngineContext},
    disk_upkeep::{PurgeOutcome, check_health},
    memory_sharing::MemorySharing,
    reads::{
        owned_snapshot::{SnapshotSource, owned_snapshot},
        snapshot::{AppliedView, ViewScope},
    },
    restore::restore,
    write_back::thread::WriteBackThread,
};
use super::{
    ArchiveRoleFn, DiskUsage, Engine, EngineSnapshot, PartialPrefetch, PreparedWrite, ReclaimCounts,
};
use crate::{
    disk::{
        cache_plan::{CachePlan, DiskReading},
        free_space::{WriteAvailability, threshold_bytes},
        reserve,
        usage::used_bytes_at,
    },
    log::change_feed::ChangeFeed,
    read_tier::ReadTier,
    tables::{
        EngineStats, StorageEngine, layout::ExpiredEntry, start_flush,
        write_pressure::WritePressure,
    },
};

pub struct DurableEngine<T: StorageEngine> {
    // These must be dropped first, so that their threads exit before the directory is unlocked.
    _write_back: WriteBackThread,
    _memory_sharing: MemorySharing,
    pub(crate) database: Arc<ArcSwap<DatabaseGeneration<T>>>,
    /// Held by every call that writes.
    write_lock: Mutex<()>,
    context: EngineContext,
    /// The size of the data directory when it was last measured.
    used_bytes: AtomicU64,
    /// That size plus the space that was free at the same time.
    capacity_bytes: AtomicU64,
    cache_plan: Option<CachePlan>,
}

impl<T: StorageEngine> DurableEngine<T> {
    /// Acquires the write lock, and then waits while the storage engine applies backpressure.
    fn lock_writer(&self) -> MutexGuard<'_, ()> {
        let writer = self.write_lock.lock();
        self.database.load().storage().wait_for_capacity();
        writer
    }
}

impl<T: StorageEngine> Drop for DurableEngine<T> {
    fn drop(&mut self) {
        // The write-back thread is about to be joined, and it may be waiting for disk space.
        self.context.full_disk.stop();
    }
}

impl<T: StorageEngine> Engine for DurableEngine<T> {
    fn name(&self) -> &'static str {
        "embedded"
    }

    fn apply(
        &self,
        group: &[PreparedWrite],
        proposed_stamp: Timestamp,
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError> {
        self.lock_and_commit(group, proposed_stamp)
    }

    fn reclaim(
        &self,
        expired: &[ExpiredEntry],
        confirmed: Timestamp,
        proposed_stamp: Timestamp,
    ) -> Result<ReclaimCounts, EngineError> {
        let _writer = self.lock_writer();
        self.database.load().reclaim(expired, confirmed, proposed_stamp)
    }

    fn restore(
        &self,
        batch: &RestoreBatch,
        proposed_stamp: Timestamp,
    ) -> Result<RestoreOutcome, EngineError> {
        let _writer = self.lock_writer();
        let database = self.database.load();

        let (outcome, record) = restore(&**database, batch, proposed_stamp)?;
        // A cluster logs even a restore that changed nothing. The rejection reveals the leader's
        // state, and a later read on another node must not see an older state.
        if database.log.logs_rejections() || !record.is_empty() {
            database.commit(record)?;
        }
        Ok(outcome)
    }

    fn expired_entries(
        &self,
        after: Option<&ExpiredEntry>,
        now: Timestamp,
        limit: usize,
    ) -> Result<Vec<ExpiredEntry>, EngineError> {
        self.database.load().expired_entries(after, now, limit)
    }

    fn set_stamp(&self, stamp: Timestamp, meta: &[(&str, &[u8])]) -> Result<(), EngineError> {
        let _writer = self.write_lock.lock();
        self.database.load().set_stamp(stamp, meta)
    }

    fn get(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<Option<Entry>, EngineError> {
        self.database.load().cached.get(key, projection, now, tier, &self.context.config.budget)
    }

    fn visit_cached(
        &self,
        keys: &[&str],
        now: Timestamp,
        visit: &mut kvstore_storage::ValueVisitor<'_>,
    ) -> Option<usize> {
        self.database.load().cached.visit_cached(keys, now, visit)
    }

    fn uncached_keys(&self, keys: &[Key]) -> Vec<Key> {
        self.database.load().cached.uncached_keys(keys)
    }

    fn warm_cache(&self, keys: &[Key], projection: Projection) -> Result<(), EngineError> {
        self.database.load().cached.warm_cache(keys, projection)
    }

    fn start_prefetch(
        &self,
        batch: &WriteBatch,
        tier: ReadTier,
    ) -> Result<PartialPrefetch, EngineError> {
        let database = self.database.load();
        database.cached.start_prefetch(&database.applied, batch, tier, &self.context.config.budget)
    }

    fn stored_headers(
        &self,
        keys: &[Key],
        tier: ReadTier,
    ) -> Result<Vec<Option<Header>>, EngineError> {
        self.database.load().cached.stored_headers(keys, tier)
    }

    fn get_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        self.get_values_and_headers(keys, keys.len(), now)
    }

    fn get_values_and_headers(
        &self,
        keys: &[Key],
        value_count: usize,
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let database = self.database.load();
        database.cached.get_many(
            &database.applied,
            keys,
            value_count,
            now,
            &self.context.config.budget,
        )
    }

    fn peek_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        self.database.load().cached.peek_many(keys, now, &self.context.config.budget)
    }

    fn snapshot(&self, now: Timestamp) -> Result<Option<Arc<dyn EngineSnapshot>>, EngineError> {
        let source = SnapshotSource {
            database: self.database.load_full(),
            budget: self.context.config.budget.clone(),
            scan_time: self.time_limits().scan,
        };
        owned_snapshot(source, now).map(Some)
    }

    fn time_limits(&self) -> &'static TimeLimits {
        self.context.config.time_limits
    }

    fn get_many_from_memory(
        &self,
        keys: &[Key],
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let database = self.database.load();
        database.cached.get_many_from_memory(
            &database.applied,
            keys,
            now,
            tier,
            &self.context.config.budget,
        )
    }

    fn read_range(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<ReservedRead<Page>, EngineError> {
        let budget = &self.context.config.budget;
        let scan_time = self.time_limits().scan;
        let database = self.database.load();
        let view =
            AppliedView::new(&database, ViewScope::Scan(scan), now, tier, budget, scan_time)?;
        view.read_range(scan)
    }

    fn change_feed(&self) -> Option<Arc<ChangeFeed>> {
        Some(Arc::clone(self.database.load().log.change_feed()))
    }

    fn position(&self) -> Position {
        self.database.load().applied.position()
    }

    fn meta(&self, key: &str) -> Result<Option<Bytes>, EngineError> {
        self.database.load().meta(key)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.database.load().flush()
    }

    fn compact(&self, reporter: CompactionReporter) {
        let database = self.database.load();
        // If the storage engine rejects writes, the compaction fails with the same error.
        let _ = database.flush();
        database.storage().compact(reporter);
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        self.database.load_full().checkpoint(dir)
    }

    fn checkpoint_dir(&self) -> Option<PathBuf> {
        Some(self.context.directory.checkpoints())
    }

    fn archive_source(self: Arc<Self>, role: ArchiveRoleFn) -> Option<Arc<dyn ArchiveSource>> {
        Some(Arc::new(EngineArchiveSource::new(&self, &self.database, &self.context, role)?))
    }

    fn identity(&self) -> Option<String> {
        Some(self.context.directory.identity().to_owned())
    }

    fn write_availability(&self) -> WriteAvailability {
        let database = self.database.load();
        let storage = database.storage();
        if storage.corruption().is_some() {
            return WriteAvailability::Corrupt;
        }

        match self.context.full_disk.blocking_reason() {
            Some(reason) => WriteAvailability::Full(DiskShortage::WriteDenied(reason)),
            None => self.context.space.write_availability(storage.working_bytes()),
        }
    }

    fn write_pressure(&self, bytes: u64) -> WritePressure {
        let database = self.database.load();
        database.dirty.write_pressure(database.storage(), bytes)
    }

    fn last_write_shortage(&self) -> Option<DiskShortage> {
        self.context.full_disk.rejection_reason().map(DiskShortage::WriteDenied)
    }

    fn maintain_disk(&self) -> Result<(), EngineError> {
        let used_bytes = used_bytes_at(self.context.directory.root());
        let capacity_bytes = used_bytes.saturating_add(self.context.space.measure());
        self.used_bytes.store(used_bytes, Ordering::Relaxed);
        self.capacity_bytes.store(capacity_bytes, Ordering::Relaxed);

        if let Some(room) = self.cache_room() {
            let needs_room = room.cache_free_bytes <= room.live_bytes_max / 2;
            self.database.load().storage().set_cache_needs_room(needs_room);
        }

        // A write that is in progress detects disk problems on its own.
        let Some(writer) = self.write_lock.try_lock() else { return Ok(()) };
        let database = self.database.load();

        // Delete old log files. After a failed write, try to free the full size of the reserve,
        // because the measured free space does not reflect quotas and may show no shortfall.
        let is_rejecting = self.context.full_disk.rejection_reason().is_some();
        let shortfall_bytes = if is_rejecting {
            reserve::RUNNING_BYTES
        } else {
            database.disk.shortfall_bytes(database.storage())
        };
        let purge = database.disk.purge_log(database.storage(), shortfall_bytes);

        if let Err(error) = check_health(database.storage()) {
            return database.disk.record_write_error(&error);
        }
        database.disk.resume_if_space_available();
        drop(writer);

        database.disk.replenish_reserve();
        if purge == PurgeOutcome::NeedsFlush {
            start_flush(database.storage());
        }
        Ok(())
    }

    fn is_stuck(&self) -> bool {
        self.context.full_disk.is_stuck()
    }

    fn stop_waiting(&self) {
        self.context.full_disk.stop();
    }

    fn corruption(&self) -> Option<String> {
        self.database.load().storage().corruption().map(str::to_owned)
    }

    fn damage(&self) -> Option<String> {
        self.database.load().storage().damage()
    }

    fn disk_usage(&self) -> Option<DiskUsage> {
        let database = self.database.load();
        Some(DiskUsage {
            free_bytes: self.context.space.free_bytes(),
            used_bytes: self.used_bytes.load(Ordering::Relaxed),
            data_bytes: database.storage().used_bytes(),
            shortfall_bytes: database.disk.shortfall_bytes(database.storage()),
        })
    }

    fn cache_room(&self) -> Option<CacheRoom> {
        let plan = self.cache_plan.as_ref()?;
        let database = self.database.load();
        let storage = database.storage();

        // In a cluster, the data must also fit on the other nodes that a commit needs.
        let unflushed_bytes = database.unflushed_bytes();
        let local_free_bytes = self.context.space.measure();
        let free_bytes = local_free_bytes.min(database.log.replica_free_bytes());
        let capacity_bytes = self.capacity_bytes.load(Ordering::Relaxed);

        Some(plan.room(DiskReading {
            capacity_bytes: capacity_bytes.saturating_sub(local_free_bytes - free_bytes),
            free_bytes,
            file_bytes: storage.used_bytes(),
            unflushed_bytes,
            log_bytes: database.log.stats().bytes(),
            working_bytes: storage.working_bytes(),
            clean_rounds: storage.clean_rounds(),
        }))
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "gauges are floating point, and byte counts below 2^53 are exact"
    )]
    fn stats(&self) -> EngineStats {
        let database = self.database.load();
        let mut stats = database.storage().stats();
        let log = database.log.stats();
        let threshold =
            threshold_bytes(self.context.space.floor_bytes(), database.storage().working_bytes());

        stats.extend([
            ("engine_wal_size_bytes", log.bytes() as f64),
            ("engine_wal_bytes_total", log.written_bytes() as f64),
            ("engine_wal_syncs_total", log.syncs() as f64),
            ("changes_kept_seconds", log.retained_duration().as_secs_f64()),
            ("entry_cache_bytes", database.cached.cache().bytes() as f64),
            ("idempotency_bytes", database.applied.idempotency_bytes() as f64),
            ("disk_free_bytes", self.context.space.free_bytes() as f64),
            ("disk_used_bytes", self.used_bytes.load(Ordering::Relaxed) as f64),
            ("disk_threshold_bytes", threshold as f64),
            ("applied_revision", database.applied.position().revision.0 as f64),
        ]);
        stats
    }
}
