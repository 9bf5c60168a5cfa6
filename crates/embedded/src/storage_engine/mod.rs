//! `StorageEngine`: the one trait that a storage engine implements. It keeps five sorted maps of
//! bytes in a directory, and knows nothing of what the bytes mean (`layout.rs`).
//!
//! Everything else comes from `durable/`, for any engine: the directory's lock and identity, the
//! write-ahead log and its replay, the entry cache and write-back, expiry, idempotency, the change
//! feed, backups and a cluster's snapshots. So an engine needs no log and no sync per write. It
//! must keep one promise: **after a crash it holds the state after some whole
//! [`write`](StorageEngine::write)**, no earlier than what
//! [`get_flushed`](StorageEngine::get_flushed) showed.
//!
//! `tests/it/btree_storage.rs` is a complete small engine, and runs the conformance suite;
//! `rocksdb/tables.rs` is the one that is served.

pub(crate) mod layout;

use std::{
    ops::{ControlFlow, Deref},
    path::Path,
};

use kvstore_storage::{EngineError, OpenError};

pub use self::layout::Table;
use crate::{
    config::EmbeddedConfig, data_dir::data_directory::DataDirectory, engine::EngineStats,
    write_back::write_set::WriteSet,
};

/// How a read uses the disk and the engine's cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// On an async worker: [`EngineError::WouldBlock`] in place of a wait for the disk. That answer is always allowed.
    MemoryOnly,
    /// It may block, and what it reads is worth caching.
    Cached,
    /// It may block, and must not evict what others read: a long scan, or a large value.
    Uncached,
}

/// The keys of a scan, in byte order.
#[derive(Debug, Default)]
pub struct Span {
    /// Inclusive.
    pub lower: Vec<u8>,
    /// Exclusive. It may be at or before `lower`: see [`Span::is_empty`].
    pub upper: Option<Vec<u8>>,
    pub reverse: bool,
}

impl Span {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.upper.as_ref().is_some_and(|upper| *upper <= self.lower)
    }
}

/// The sorted tables of one database. Calls block, and come from many threads at once.
///
/// A read that finds wrong bytes is [`EngineError::Damaged`], never an absent key.
pub trait StorageEngine: Sized + Send + Sync + 'static {
    /// All tables as of one moment.
    type Snapshot<'a>;
    /// A stored value, which may borrow from the engine's cache.
    type Value<'a>: Deref<Target = [u8]>;

    /// Opens the database at `path`, within `config.memory.block_cache`. It may make one only where [`DataDirectory::is_new`]: elsewhere
    /// missing files are damage. The subfolder `wal/` is not the engine's.
    ///
    /// With a `predecessor`, `path` is a checkpoint that is to replace that database; both are open for a while, and should share caches.
    fn open(
        path: &Path,
        directory: &DataDirectory,
        config: &EmbeddedConfig,
        predecessor: Option<&Self>,
    ) -> Result<Self, OpenError>;

    /// Opens a database or a checkpoint without changing any of its files.
    fn open_read_only(path: &Path, memory_mb: u64) -> Result<Self, OpenError>;

    /// Takes a snapshot. Each page does, so it has to be cheap.
    fn snapshot(&self) -> Self::Snapshot<'_>;

    /// Reads a key from a snapshot, or as of the last write.
    fn get(
        &self,
        table: Table,
        key: &[u8],
        snapshot: Option<&Self::Snapshot<'_>>,
        mode: ReadMode,
    ) -> Result<Option<Self::Value<'_>>, EngineError>;

    /// Gives `visit` each key and value of a span, until it breaks. Returns what it broke with.
    fn scan<B>(
        &self,
        table: Table,
        span: Span,
        snapshot: Option<&Self::Snapshot<'_>>,
        mode: ReadMode,
        visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<B>, EngineError>,
    ) -> Result<Option<B>, EngineError>;

    /// Applies [the rows](WriteSet::for_each_row) in their order, atomically across tables. An empty set asks whether writes are taken.
    ///
    /// # Errors
    /// [`EngineError::NoSpace`] for what may pass, such as a full disk: the same set is written again later.
    fn write(&self, changes: &WriteSet) -> Result<(), EngineError>;

    /// Makes all earlier writes durable; without `waits` it only has to begin. The engine also flushes by itself as writes pile up, since
    /// the log is kept from the last flushed write on.
    fn flush(&self, wait: bool) -> Result<(), EngineError>;

    /// Reads a key as a crash at this moment would leave it.
    fn get_flushed(&self, table: Table, key: &[u8])
    -> Result<Option<Self::Value<'_>>, EngineError>;

    /// Writes a database with all flushed writes into a new directory, as plain files without subfolders. Fails where `path` exists.
    fn checkpoint(&self, path: &Path) -> Result<(), EngineError>;

    /// Bytes of its files, about. It must not block.
    fn used_bytes(&self) -> u64;

    /// Backpressure: delays the next commit, for a second or two at most, while background work is behind.
    fn wait_for_capacity(&self) {}

    /// What background work found damaged, in a few words. From then on the store only reads.
    fn corruption(&self) -> Option<&str> {
        None
    }

    /// Has [`damage`](StorageEngine::damage) report what a read of its checkpoint found, where the
    /// two share their files.
    fn record_corruption(&self, _error: &str) {}

    /// Metrics of its own, named without `kvstore_`.
    fn stats(&self) -> EngineStats {
        EngineStats::new()
    }
}
