//! `Engine`: what the committer and the readers call. Its calls block, and those that write come
//! from one thread at a time.
//!
//! There are two: `durable/`, which is served, and `memory.rs`, the specification. A new storage
//! engine is no third one: it implements [`StorageEngine`](crate::StorageEngine).

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_storage::{ArchiveRole, ArchiveSource, DiskShortage, EngineError, Position, Reserved};
use kvstore_types::{
    Entry, Header, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Revision, Timestamp, Value, WriteBatch,
};

use crate::log::change_feed::ChangeFeed;
pub use crate::read_tier::ReadTier;

/// A batch on its way into an engine.
#[derive(Debug, Clone)]
pub struct Proposal {
    pub batch: Arc<WriteBatch>,
    /// Headers loaded before it queued, so that ordering writes does not wait for the disk.
    pub headers: Option<PrefetchedHeaders>,
}

/// Stored headers of a batch's keys as they were at a revision.
#[derive(Debug, Clone)]
pub struct PrefetchedHeaders {
    /// The contents that they were read from: installing a snapshot makes others.
    pub generation: u64,
    /// All changes up to this revision are in `headers`; later ones may be.
    pub as_of: Revision,
    /// What is stored under each item's key, expired entries included.
    pub headers: Vec<Option<Header>>,
    /// The values under the keys that the batch patches. They hold the memory that making the new ones takes.
    pub values: HashMap<Key, Value>,
}

impl Proposal {
    /// Bytes that it takes in a group, about: a patched value is written whole.
    pub(crate) fn weight(&self) -> usize {
        let values = self.headers.iter().flat_map(|prefetched| prefetched.values.values());
        self.batch.weight() + values.map(Value::len).sum::<usize>()
    }
}

/// An expired entry that may be deleted, if the key still holds this revision. Ordered as they expire.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpiredEntry {
    pub expires_at: Timestamp,
    pub revision: Revision,
    pub key: Key,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReclaimCounts {
    pub entries: usize,
    /// Idempotency records that had ended, a thousand at most.
    pub requests: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteAvailability {
    Available,
    /// Hardly any room is left: deletes are taken, nothing else.
    Low(DiskShortage),
    /// A write that is in the log waits for room on the disk: until it is applied, nothing is taken.
    Full(DiskShortage),
    /// Damage was found in the background: nothing is written until the engine is opened again. See [`Engine::damage`].
    Corrupt,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    /// Bytes that are free to this process.
    pub free_bytes: u64,
    pub used_bytes: u64,
}

/// Gauges of an engine, for metrics: names as in the documentation, values as they are now.
pub type EngineStats = Vec<(&'static str, f64)>;

/// Says whether this node is the one that archives.
pub type ArchiveRoleFn = Box<dyn Fn() -> ArchiveRole + Send + Sync>;

/// A storage engine that keeps clauses E1 to E3 of the [`contract`](kvstore_storage::contract), and under a committer all others.
pub trait Engine: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    /// Evaluates the batches in order, each against what the ones before it left, and applies those that pass in one atomic
    /// write. An answer for each batch, in order.
    ///
    /// # Errors
    /// An outer [`EngineError::Write`] means that the write or sync failed: whether any of the group will be found after a restart is
    /// unknown. After any other outer error nothing was written. An inner error is that batch's alone, and it was not applied.
    fn apply(
        &self,
        group: &[Proposal],
        proposed: Timestamp,
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError>;

    /// Deletes entries that are still the expired ones named, and idempotency records that had ended at `certain`, in one atomic write with
    /// its own stamp. Errors are as for `apply`.
    fn reclaim(
        &self,
        expired: &[ExpiredEntry],
        confirmed: Timestamp,
        proposed: Timestamp,
    ) -> Result<ReclaimCounts, EngineError>;

    /// Restores entries as [`kvstore_types::evaluate_restore`] decides, in one atomic write. Errors are as for `apply`.
    fn restore(
        &self,
        batch: &RestoreBatch,
        proposed: Timestamp,
    ) -> Result<RestoreOutcome, EngineError>;

    /// Expired entries at this store time in their order, from the first `after` one that was seen before. What was deleted before that one is
    /// not gone through again.
    fn expired_entries(
        &self,
        after: Option<&ExpiredEntry>,
        now: Timestamp,
        limit: usize,
    ) -> Result<Vec<ExpiredEntry>, EngineError>;

    /// Sets the last stamp, also back, in one synced write with `meta`: for a clock that turned out to be wrong.
    fn set_stamp(&self, stamp: Timestamp, meta: &[(&str, &[u8])]) -> Result<(), EngineError>;

    /// Reads a key as it is at this store time. A value over 4 KiB holds its share of the memory budget.
    ///
    /// # Errors
    /// A read failed, or would block, or the budget is used up.
    fn get(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<Option<Entry>, EngineError>;

    /// Shows the small values that the entry cache has, up to the first key that needs [`Self::get`], and counts them. `None` where `show`
    /// wants no more.
    fn visit_cached(
        &self,
        _keys: &[&str],
        _now: Timestamp,
        _show: &mut kvstore_storage::ValueVisitor<'_>,
    ) -> Option<usize> {
        Some(0)
    }

    /// Loads what `apply` would otherwise read for this batch.
    fn prefetch(
        &self,
        batch: &WriteBatch,
        tier: ReadTier,
    ) -> Result<PrefetchedHeaders, EngineError>;

    /// Reads many keys from one snapshot, at this store time or at that of the last write in the snapshot, whichever is later: the write may
    /// rest on one of the entries having expired.
    ///
    /// # Errors
    /// A read failed, the values are more than an answer may hold, or the budget is used up.
    fn get_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<Reserved<Vec<Option<Entry>>>, EngineError>;

    /// The same from what this tier has.
    ///
    /// # Errors
    /// As for [`Self::get_many`], or it would block.
    fn get_many_from_memory(
        &self,
        _keys: &[Key],
        _now: Timestamp,
        _tier: ReadTier,
    ) -> Result<Reserved<Vec<Option<Entry>>>, EngineError> {
        Err(EngineError::WouldBlock)
    }

    /// Reads a page from one snapshot, within the limits of a page, at the same time as `get_many`.
    ///
    /// # Errors
    /// A read failed, or would block, or the budget has no room for the first entry.
    fn read_range(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<Reserved<Page>, EngineError>;

    /// The position after the last applied group.
    fn position(&self) -> Position;

    /// A value that was stored beside the data, as by `set_stamp`.
    fn meta(&self, key: &str) -> Result<Option<Bytes>, EngineError>;

    /// The feed of its changes; `None` for an engine that keeps no log.
    fn change_feed(&self) -> Option<Arc<ChangeFeed>> {
        None
    }

    /// Makes all that was applied durable in its final place.
    fn flush(&self) -> Result<(), EngineError>;

    /// Writes a consistent copy to a directory that does not exist yet.
    fn checkpoint(&self, _dir: &Path) -> Result<(), EngineError> {
        Err(EngineError::Write("this engine has no files to copy".into()))
    }

    /// Where checkpoints that are not kept can be made; `None` for an engine without a disk.
    fn checkpoint_dir(&self) -> Option<PathBuf> {
        None
    }

    /// What a continuous archive reads; `None` for an engine that was opened without one.
    fn archive_source(self: Arc<Self>, _role: ArchiveRoleFn) -> Option<Arc<dyn ArchiveSource>> {
        None
    }

    /// What tells these data from all others, if they have a place of their own.
    fn identity(&self) -> Option<String> {
        None
    }

    /// Whether the disk has room for writes; cheap.
    fn write_availability(&self) -> WriteAvailability {
        WriteAvailability::Available
    }

    /// Why the last write was refused, if the disk had no room for it.
    fn last_write_shortage(&self) -> Option<DiskShortage> {
        None
    }

    /// To be called about once a second. Finds out whether a full disk takes writes again, and has what is kept for listeners give way to
    /// writes.
    ///
    /// # Errors
    /// It takes none any more until it is opened again.
    fn maintain_disk(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Whether it refuses writes for good, and would take them if it were opened again.
    fn is_stuck(&self) -> bool {
        false
    }

    /// Ends a wait for room on the disk: the store is to stop.
    fn stop_waiting(&self) {}

    /// What the engine found damaged in the background, in a few words: a file, if it is one.
    fn corruption(&self) -> Option<String> {
        None
    }

    /// What the disk that holds the data has and gives, if there is one.
    fn disk_usage(&self) -> Option<DiskUsage> {
        None
    }

    fn stats(&self) -> EngineStats;
}
