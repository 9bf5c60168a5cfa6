//! `Replica`: an engine whose log other nodes share.

use std::path::Path;

use bytes::Bytes;
use kvstore_storage::EngineError;
use kvstore_types::Timestamp;
use tokio_util::sync::CancellationToken;

use crate::{
    engine::Engine,
    log::{archive_retention::RetainedLog, commit_record::CommitRecord, wal::RecordId},
};

/// The node that a copy was made by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotOrigin {
    /// Its files are this node's tables: damage in them is damage here.
    ThisNode,
    OtherNode,
}

/// An engine that applies what a quorum has committed.
pub trait Replica: Engine {
    /// The last record that was applied.
    fn applied(&self) -> RecordId;

    /// A record that changes nothing where it is applied next.
    fn noop_record(&self) -> CommitRecord;

    /// Applies the next record. Where the disk has no room for it, it waits.
    ///
    /// # Errors
    /// [`EngineError::Write`]: only another start can apply it.
    fn apply_next(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError>;

    /// When the next entry expires after this time, if one does.
    ///
    /// # Errors
    /// A read failed.
    fn next_expiry(&self, after: Timestamp) -> Result<Option<Timestamp>, EngineError>;

    /// The last record that no restart needs from the log: it is in tables.
    ///
    /// # Errors
    /// A read failed.
    fn persisted(&self) -> Result<RecordId, EngineError>;

    /// The last record that a copy of the contents has, and a value that a group carried.
    ///
    /// # Errors
    /// It can't be opened.
    fn inspect_snapshot(
        &self,
        snapshot: &Path,
        name: &str,
    ) -> Result<(RecordId, Option<Bytes>), EngineError>;

    /// Reads all of a copy, and compares its checksums. Blocks until that is done or cancelled.
    ///
    /// # Errors
    /// It is damaged or can't be read, or the check was cancelled.
    fn verify(
        &self,
        snapshot: &Path,
        origin: SnapshotOrigin,
        cancel: &CancellationToken,
    ) -> Result<(), EngineError>;

    /// The free space below which only deletes are taken.
    fn min_free_bytes(&self) -> u64;

    /// The log that the archive lacks, where there is one.
    fn retained_for_archive(&self) -> Option<RetainedLog>;

    /// Takes over a copy of another node's contents, which lies in the data directory.
    ///
    /// # Errors
    /// It can't be opened, or the switch can't be saved.
    fn install(&self, snapshot: &Path) -> Result<(), EngineError>;
}
