//! [`StorageEngine`] is the only trait that a storage engine must implement. An engine stores five
//! sorted byte maps, called tables, in a directory, and does not interpret their contents (see
//! `layout.rs`).
//!
//! The layers above provide everything else for any engine: the directory lock and identity, the
//! write-ahead log and its replay, the entry cache and write-back, expiry, idempotency, the change
//! feed, backups and Raft snapshots. An engine therefore needs no log and no sync per write. It
//! must provide one guarantee: **after a crash, it contains the state after some complete
//! [`write`](StorageEngine::write)**, and that state is no older than the one that
//! [`get_flushed`](StorageEngine::get_flushed) last returned.
//!
//! `rocksdb/storage.rs` is the production engine. `tests/it/btree_storage.rs` is a small but
//! complete example that passes the conformance suite.

pub(crate) mod applied_tip;
pub(crate) mod entry_record;
pub(crate) mod layout;
pub(crate) mod stored_meta;
pub(crate) mod write_pressure;
pub(crate) mod write_set;

use std::{
    ops::{ControlFlow, Deref},
    path::Path,
};

use kvstore_storage::{CompactionReporter, EngineError, OpenError};

pub use self::layout::Table;
use self::{write_pressure::WritePressure, write_set::WriteSet};
use crate::{config::EmbeddedConfig, data_dir::data_directory::DataDirectory};

/// The current values of an engine's gauges, keyed by their documented metric names.
pub type EngineStats = Vec<(&'static str, f64)>;

/// How a read uses the disk and the engine's cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// For reads on an async worker. The engine returns [`EngineError::WouldBlock`] instead of
    /// waiting for the disk, and may always choose to return it.
    MemoryOnly,
    /// The read may block and should populate the cache.
    Cached,
    /// The read may block and must not evict cached data. This is used for long scans and large
    /// values.
    Uncached,
}

/// The key range and direction of a scan. Keys are compared as bytes.
#[derive(Debug, Default)]
pub struct ScanRange {
    /// The inclusive lower bound.
    pub lower: Vec<u8>,
    /// The exclusive upper bound. It may be less than or equal to `lower` (see
    /// [`ScanRange::is_empty`]).
    pub upper: Option<Vec<u8>>,
    pub reverse: bool,
}

impl ScanRange {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.upper.as_ref().is_some_and(|upper| *upper <= self.lower)
    }
}

/// The sorted tables of one database. Methods may block and are called concurrently from many
/// threads.
///
/// A read that finds corrupt data must return [`EngineError::Corrupt`] instead of reporting a
/// missing key.
pub trait StorageEngine: Sized + Send + Sync + 'static {
    /// A consistent point-in-time view of all tables.
    type Snapshot<'a>: Send + Sync;
    /// A stored value, which may borrow from the engine's cache.
    type Value<'a>: Deref<Target = [u8]>;

    /// Opens the database at `path`, with a cache of at most `config.memory.block_cache`. The
    /// engine may create a database only if [`DataDirectory::is_new`] returns `true`. Otherwise,
    /// missing files are corruption. The engine must not touch the `wal/` subdirectory.
    ///
    /// If `predecessor` is set, `path` is a checkpoint that will replace that database. Both are
    /// open for a while, so they should share their caches.
    fn open(
        path: &Path,
        directory: &DataDirectory,
        config: &EmbeddedConfig,
        predecessor: Option<&Self>,
    ) -> Result<Self, OpenError>;

    /// Opens a database or a checkpoint without changing any of its files.
    fn open_read_only(path: &Path, memory_mb: u64) -> Result<Self, OpenError>;

    /// Creates a snapshot. This must be cheap, because every page read creates one.
    fn snapshot(&self) -> Self::Snapshot<'_>;

    /// Reads a key from `snapshot`, or from the latest state if there is no snapshot.
    fn get(
        &self,
        table: Table,
        key: &[u8],
        snapshot: Option<&Self::Snapshot<'_>>,
        mode: ReadMode,
    ) -> Result<Option<Self::Value<'_>>, EngineError>;

    /// Returns `true` if the engine knows without a lookup that [`Table::Entries`] lacks the key
    /// after all completed writes. Must not block.
    fn lacks_entry(&self, _key: &[u8]) -> bool {
        false
    }

    /// Like [`Self::get`] for several keys, which may be in any order and may repeat. An engine
    /// overrides this if it can share work between the lookups.
    fn get_many(
        &self,
        table: Table,
        keys: &[&[u8]],
        snapshot: Option<&Self::Snapshot<'_>>,
        mode: ReadMode,
    ) -> Result<Vec<Option<Self::Value<'_>>>, EngineError> {
        keys.iter().map(|key| self.get(table, key, snapshot, mode)).collect()
    }

    /// Calls `visit` for each key and value in `span` until it returns `Break`, and returns the
    /// break value.
    fn scan<B>(
        &self,
        table: Table,
        span: ScanRange,
        snapshot: Option<&Self::Snapshot<'_>>,
        mode: ReadMode,
        visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<B>, EngineError>,
    ) -> Result<Option<B>, EngineError>;

    /// Applies [the rows](WriteSet::for_each_row) in order, atomically across all tables. An empty
    /// set tests whether the engine accepts writes.
    ///
    /// # Errors
    /// Returns [`EngineError::NoSpace`] for a transient failure, such as a full disk. The caller
    /// then retries the same set later.
    fn write(&self, changes: &WriteSet) -> Result<(), EngineError>;

    /// Makes all earlier writes durable. If `wait` is false, it only has to start the flush. The
    /// engine must also flush automatically as writes accumulate, because the log is retained from
    /// the last flushed write onward.
    fn flush(&self, wait: bool) -> Result<(), EngineError>;

    /// Reads a key from the flushed state, which is the state that would survive a crash.
    fn get_flushed(&self, table: Table, key: &[u8])
    -> Result<Option<Self::Value<'_>>, EngineError>;

    /// Writes a database that contains all flushed writes to a new directory, using only regular
    /// files and no subdirectories. Fails if `path` exists.
    fn checkpoint(&self, path: &Path) -> Result<(), EngineError>;

    /// Returns the approximate size of the engine's files. Must not block.
    fn used_bytes(&self) -> u64;

    /// Returns the memory that the engine needs now for its write buffers, indexes and filters. The
    /// entry cache borrows the rest of `config.memory.block_cache`.
    fn required_memory(&self) -> u64 {
        u64::MAX
    }

    /// Sets the memory that the engine may use, including [`Self::required_memory`]. This is called
    /// many times per second.
    fn limit_memory(&self, _bytes: u64) {}

    /// Returns the free disk space that the engine's background work needs. Must not block.
    fn working_bytes(&self) -> u64 {
        0
    }

    /// Returns an upper bound on the disk space that the next flush needs.
    fn unflushed_bytes(&self) -> u64 {
        0
    }

    /// Makes the engine reclaim garbage as if the disk were nearly full. Cache writes keep the disk from
    /// getting that full, because they wait much earlier.
    fn set_cache_needs_room(&self, _needs_room: bool) {}

    /// Counts the times that the engine has searched for garbage and found nothing to reclaim.
    fn clean_rounds(&self) -> u64 {
        0
    }

    /// Starts reclaiming the space of all deleted rows, if the engine does not free it at once.
    fn compact(&self, reporter: CompactionReporter) {
        reporter.finish(Ok(()));
    }

    /// Returns how a bulk write should be delayed if `bytes` are about to be written. Must not
    /// block.
    fn write_pressure(&self, _bytes: u64) -> WritePressure {
        WritePressure::None
    }

    /// Delays the next commit, for a second or two at most, if background work is behind although
    /// bulk writes were delayed.
    fn wait_for_capacity(&self) {}

    /// Returns a short description of any corruption that background work found. The store is then
    /// read-only.
    fn corruption(&self) -> Option<&str> {
        None
    }

    /// Describes corrupt data that does not stop writes, and what to do about it.
    fn damage(&self) -> Option<String> {
        None
    }

    /// Records corruption that was found in a checkpoint, so that
    /// [`corruption`](StorageEngine::corruption) reports it. This applies to engines whose
    /// checkpoints share files with the database.
    fn record_corruption(&self, _error: &str) {}

    /// Returns engine-specific metrics, named without the `kvstore_` prefix.
    fn stats(&self) -> EngineStats {
        EngineStats::new()
    }
}

/// Starts a flush, so that more of the log can be deleted. If the flush fails, the next write
/// reports the error.
pub(crate) fn start_flush(storage: &impl StorageEngine) {
    let wait = false;
    let _ = storage.flush(wait);
}
