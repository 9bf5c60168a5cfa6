//! The [`Engine`] trait, which the committer and the readers call. Its methods block, and only one
//! thread at a time calls the methods that write.
//!
//! There are two implementations: `durable/` is used in production, and tests compare it with
//! `reference_model/`. To add a storage engine, implement [`StorageEngine`](crate::StorageEngine)
//! instead of this trait.
//!
//! A write reaches the engine in these steps:
//!
//! 1. The request calls `prefetch`, which reads the stored headers of the batch's keys.
//! 2. The batch and those headers are queued as a `PreparedWrite`.
//! 3. The [committer](crate::commit::committer) passes several prepared writes to `apply` as one
//!    group.
//!
//! A *stamp* is the timestamp of a write, and a [`Position`] combines it with the revision. A
//! `proposed_stamp` is the caller's current time. The engine assigns a later stamp if that is
//! needed to keep the stamps in order.

pub(crate) mod checkpoint;
pub(crate) mod durable;
mod prefetched;
pub(crate) mod reference_model;
pub(crate) mod replica;
pub(crate) mod revisions;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use kvstore_storage::{
    ArchiveRole, ArchiveSource, Budget, CacheRoom, CompactionReporter, DiskShortage, EngineError,
    Position, ReservedRead, ResponseReservation, SpaceClass, TimeLimits,
};
use kvstore_types::{
    Entry, Header, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Timestamp, Value, WriteBatch,
};

pub use self::prefetched::{PartialPrefetch, PrefetchedHeaders};
use crate::{
    disk::free_space::WriteAvailability,
    log::change_feed::ChangeFeed,
    read_tier::ReadTier,
    tables::{EngineStats, layout::ExpiredEntry, write_pressure::WritePressure},
};

/// A write batch that is submitted to an engine.
#[derive(Debug, Clone)]
pub struct PreparedWrite {
    pub batch: Arc<WriteBatch>,
    /// Headers that were read before the batch was queued, so that the committer does not have to
    /// wait for the disk.
    pub headers: Option<PrefetchedHeaders>,
    /// Determines the free disk space below which the batch is rejected.
    pub class: SpaceClass,
}

impl PreparedWrite {
    #[must_use]
    pub fn new(batch: Arc<WriteBatch>, headers: Option<PrefetchedHeaders>) -> Self {
        Self { class: SpaceClass::of(&batch), batch, headers }
    }

    /// Returns the approximate size of the batch in a commit group. A patched value counts in full
    /// because it is rewritten.
    pub(crate) fn weight(&self) -> usize {
        let values = self.headers.iter().flat_map(|prefetched| prefetched.values.values());
        self.batch.weight() + values.map(Value::len).sum::<usize>()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReclaimCounts {
    pub entries: usize,
    /// The number of expired idempotency records that were deleted, at most 1,000.
    pub idempotency_records: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    /// The free space available to this process.
    pub free_bytes: u64,
    /// The size of all files in the data directory.
    pub used_bytes: u64,
    /// The size of the storage engine's files, which is also the size of a snapshot.
    pub data_bytes: u64,
    /// How much of the retained log must be deleted so that new writes fit.
    pub shortfall_bytes: u64,
}

/// A callback that reports whether this node is responsible for archiving.
pub type ArchiveRoleFn = Box<dyn Fn() -> ArchiveRole + Send + Sync>;

/// One state of an engine. Its methods block, and fail like those of [`Engine`].
pub trait EngineSnapshot: Send + Sync {
    /// Returns the time by which all reads judge expiry.
    fn time(&self) -> Timestamp;

    fn get_many(
        &self,
        keys: &[Key],
        value_count: usize,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError>;

    fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, EngineError>;
}

/// An engine that satisfies clauses E1 to E3 of the [`contract`](kvstore_storage::contract).
/// Combined with a committer, it satisfies all other clauses too.
pub trait Engine: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    /// Evaluates the batches in order, so that each one sees the effects of the earlier ones.
    /// Applies the batches that pass in one atomic write, and returns one result per batch in the
    /// same order.
    ///
    /// # Errors
    /// An outer [`EngineError::Write`] means that the write or sync failed, and it is unknown
    /// whether the group will be present after a restart. Any other outer error means that nothing
    /// was written. An inner error affects only its batch, which was not applied.
    fn apply(
        &self,
        group: &[PreparedWrite],
        proposed_stamp: Timestamp,
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError>;

    /// Deletes the given entries unless they have been overwritten. Also deletes the idempotency
    /// records that had expired by `confirmed`, which is the latest time that is known to have
    /// really passed. All deletions form one atomic write with a new timestamp. Fails like `apply`.
    fn reclaim(
        &self,
        expired: &[ExpiredEntry],
        confirmed: Timestamp,
        proposed_stamp: Timestamp,
    ) -> Result<ReclaimCounts, EngineError>;

    /// Restores entries in one atomic write, following [`kvstore_types::evaluate_restore`]. Fails
    /// like `apply`.
    fn restore(
        &self,
        batch: &RestoreBatch,
        proposed_stamp: Timestamp,
    ) -> Result<RestoreOutcome, EngineError>;

    /// Returns entries that have expired at `now`, in order of expiry. The scan starts after the
    /// entry `after`, so that it does not revisit entries that were already deleted.
    fn expired_entries(
        &self,
        after: Option<&ExpiredEntry>,
        now: Timestamp,
        limit: usize,
    ) -> Result<Vec<ExpiredEntry>, EngineError>;

    /// Sets the timestamp of the last write, even to an earlier time, and stores `meta` in the same
    /// synced write. This is used when the clock turns out to have been wrong.
    fn set_stamp(&self, stamp: Timestamp, meta: &[(&str, &[u8])]) -> Result<(), EngineError>;

    /// Reads a key as of `now` on the store clock. A value over 4 KiB holds a reservation in the
    /// memory budget.
    ///
    /// # Errors
    /// Fails if the read fails or would block, or if the budget is exhausted.
    fn get(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<Option<Entry>, EngineError>;

    /// Passes small cached values to the visitor, stopping at the first key that requires
    /// [`Self::get`]. Returns the number of keys handled, or `None` if the visitor asked to stop.
    fn visit_cached(
        &self,
        _keys: &[&str],
        _now: Timestamp,
        _visit: &mut kvstore_storage::ValueVisitor<'_>,
    ) -> Option<usize> {
        Some(0)
    }

    /// Returns the keys that [`Self::warm_cache`] would have to look up. Does not block.
    fn uncached_keys(&self, _keys: &[Key]) -> Vec<Key> {
        Vec::new()
    }

    /// Loads keys into the entry cache, if the engine has one. With [`Projection::Header`], it
    /// leaves out the values over 4 KiB. May block.
    fn warm_cache(&self, _keys: &[Key], _projection: Projection) -> Result<(), EngineError> {
        Ok(())
    }

    /// Reads in advance the data that `apply` needs for this batch.
    fn prefetch(
        &self,
        batch: &WriteBatch,
        tier: ReadTier,
    ) -> Result<PrefetchedHeaders, EngineError> {
        let mut partial = self.start_prefetch(batch, tier)?;
        let keys = partial.take_missing_keys();
        let found = if keys.is_empty() { Vec::new() } else { self.stored_headers(&keys, tier)? };
        Ok(partial.complete(found))
    }

    /// The first step of [`Self::prefetch`], which leaves out the headers that are not cached.
    fn start_prefetch(
        &self,
        batch: &WriteBatch,
        tier: ReadTier,
    ) -> Result<PartialPrefetch, EngineError>;

    /// The second step of [`Self::prefetch`], which a caller may divide among threads. It returns
    /// the header of each key in the storage engine, even if the entry has expired.
    fn stored_headers(
        &self,
        keys: &[Key],
        tier: ReadTier,
    ) -> Result<Vec<Option<Header>>, EngineError>;

    /// Reads several keys from one snapshot. Expiry is evaluated at `now` or at the time of the
    /// snapshot's last write, whichever is later, because that write may depend on an entry having
    /// expired.
    ///
    /// # Errors
    /// Fails if a read fails, the values exceed the response size limit, or the budget is
    /// exhausted.
    fn get_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError>;

    /// Like [`Self::get_many`], but may omit the values over 4 KiB of the keys that follow the first
    /// `value_count`.
    ///
    /// # Errors
    /// Fails like [`Self::get_many`].
    fn get_values_and_headers(
        &self,
        keys: &[Key],
        _value_count: usize,
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        self.get_many(keys, now)
    }

    /// Reads keys without adding them to any cache, and may omit the values over 4 KiB. Expiry is
    /// evaluated at `now`, even if the last write is later.
    ///
    /// # Errors
    /// Fails like [`Self::get_many`].
    fn peek_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let entries = keys.iter().map(|key| self.get(key, Projection::Full, now, ReadTier::Disk));
        let entries = entries.collect::<Result<_, _>>()?;
        Ok(ResponseReservation::new(&Budget::default()).attach(entries))
    }

    /// Like [`Self::get_many`], but never reads from disk. `tier` is either [`ReadTier::Cache`] or
    /// [`ReadTier::Memory`].
    ///
    /// # Errors
    /// Fails like [`Self::get_many`], or if the read would block.
    fn get_many_from_memory(
        &self,
        _keys: &[Key],
        _now: Timestamp,
        _tier: ReadTier,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        Err(EngineError::WouldBlock)
    }

    /// Reads a page from one snapshot, subject to the page limits. Expiry is evaluated as in
    /// `get_many`.
    ///
    /// # Errors
    /// Fails if the read fails or would block, or if the first entry does not fit in the budget.
    fn read_range(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<ReservedRead<Page>, EngineError>;

    /// Takes a snapshot, if the engine supports it. Expiry is evaluated as in `get_many`.
    fn snapshot(&self, _now: Timestamp) -> Result<Option<Arc<dyn EngineSnapshot>>, EngineError> {
        Ok(None)
    }

    /// Returns the time limits with which the engine was opened.
    fn time_limits(&self) -> &'static TimeLimits {
        TimeLimits::PRODUCTION
    }

    /// Returns the position after the last applied group.
    fn position(&self) -> Position;

    /// Returns a metadata value, such as one stored by `set_stamp`.
    fn meta(&self, key: &str) -> Result<Option<Bytes>, EngineError>;

    /// Returns the change feed, or `None` if the engine has no log.
    fn change_feed(&self) -> Option<Arc<ChangeFeed>> {
        None
    }

    /// Flushes all applied writes to permanent storage, so that they no longer depend on the log.
    fn flush(&self) -> Result<(), EngineError>;

    /// Starts reclaiming the disk space of deleted data.
    fn compact(&self, reporter: CompactionReporter) {
        reporter.finish(Ok(()));
    }

    /// Writes a consistent checkpoint to a directory that does not exist yet.
    fn checkpoint(&self, _dir: &Path) -> Result<(), EngineError> {
        Err(EngineError::Write("this engine has no files to copy".into()))
    }

    /// Returns the directory for temporary checkpoints, or `None` if the engine does not use a
    /// disk.
    fn checkpoint_dir(&self) -> Option<PathBuf> {
        None
    }

    /// Returns the source for continuous archiving, or `None` if the engine was opened without an
    /// archive.
    fn archive_source(self: Arc<Self>, _role: ArchiveRoleFn) -> Option<Arc<dyn ArchiveSource>> {
        None
    }

    /// Returns the unique ID of the store, if it has a data directory.
    fn identity(&self) -> Option<String> {
        None
    }

    /// Returns which writes the engine can currently accept. This call is cheap.
    fn write_availability(&self) -> WriteAvailability {
        WriteAvailability::Available
    }

    /// Returns how a bulk write that needs `bytes` of memory should be delayed. This call is cheap.
    fn write_pressure(&self, _bytes: u64) -> WritePressure {
        WritePressure::None
    }

    /// Returns the reason if the last write failed for lack of disk space.
    fn last_write_shortage(&self) -> Option<DiskShortage> {
        None
    }

    /// Measures the data directory, deletes old log files, and checks whether a full disk accepts
    /// writes again. Call this about once per second.
    ///
    /// # Errors
    /// Fails if the engine cannot accept writes until it is reopened.
    fn maintain_disk(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Returns whether the engine will keep rejecting writes until it is reopened.
    fn is_stuck(&self) -> bool {
        false
    }

    /// Cancels any wait for disk space, because the store is shutting down.
    fn stop_waiting(&self) {}

    /// Returns a short description of any corruption that background work found, such as the name
    /// of the file.
    fn corruption(&self) -> Option<String> {
        None
    }

    /// Describes corrupt data that does not stop writes, and what to do about it.
    fn damage(&self) -> Option<String> {
        None
    }

    /// Returns the free and used disk space, or `None` if the engine does not use a disk.
    fn disk_usage(&self) -> Option<DiskUsage> {
        None
    }

    /// See [`Maintenance::cache_room`](kvstore_storage::Maintenance::cache_room).
    fn cache_room(&self) -> Option<CacheRoom> {
        None
    }

    fn stats(&self) -> EngineStats;
}
