//! Defines `Maintenance`, the operations on the files of a store that keeps its own data.

use std::sync::Arc;

use async_trait::async_trait;

use crate::{ArchiveSource, CacheRoom, Checkpoint, CompactionReporter, StoreError};

/// The result of [`Store::maintenance`](crate::Store::maintenance).
#[async_trait]
pub trait Maintenance: Send + Sync {
    /// Creates a consistent checkpoint of all data (C26), which can be read while writes continue.
    ///
    /// # Errors
    /// Returns [`StoreError::NotSupported`] if the store has no files, and
    /// [`StoreError::Checkpoint`] if the checkpoint fails.
    async fn checkpoint(&self) -> Result<Checkpoint, StoreError>;

    /// Starts reclaiming the disk space of deleted data.
    async fn compact(&self, reporter: CompactionReporter);

    /// Returns the disk space, if the store was opened with a cache. This is cheap.
    fn cache_room(&self) -> Option<CacheRoom>;

    /// Returns the source for continuous archiving, if the store was opened with an archive.
    fn archive_source(&self) -> Option<Arc<dyn ArchiveSource>>;

    /// Returns the unique identity of the store, if it has a data directory.
    fn identity(&self) -> Option<String>;

    /// Returns whether the store can be reopened in the same process after a failure. This requires
    /// that the failure left no unknown state behind.
    fn can_be_reopened(&self) -> bool;
}
