//! The operations that an [`Engine`] must provide to act as a Raft replica.

use std::path::Path;

use bytes::Bytes;
use kvstore_storage::EngineError;
use kvstore_types::Timestamp;
use tokio_util::sync::CancellationToken;

use crate::{
    engine::Engine,
    log::{archive_retention::RetainedLog, commit_record::CommitRecord, wal::RecordId},
};

/// The node that created a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotOrigin {
    /// The snapshot shares its SST files with this node, so any corruption in them also affects
    /// this node.
    ThisNode,
    OtherNode,
}

/// An engine that applies the entries that a quorum has committed.
pub trait Replica: Engine {
    /// Returns the last applied record.
    fn applied(&self) -> RecordId;

    /// Returns a record that changes nothing if it is applied next.
    fn noop_record(&self) -> CommitRecord;

    /// Applies the next record. If the disk is full, waits for space.
    ///
    /// # Errors
    /// Returns [`EngineError::Write`] if the record can only be applied after a restart.
    fn apply_next(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError>;

    /// Returns the earliest expiration time that is later than `after`, if any.
    ///
    /// # Errors
    /// Fails if the engine cannot be read.
    fn next_expiry(&self, after: Timestamp) -> Result<Option<Timestamp>, EngineError>;

    /// Returns the last record that was flushed to SST files. A restart does not need the log up to
    /// this record.
    ///
    /// # Errors
    /// Fails if the engine cannot be read.
    fn persisted(&self) -> Result<RecordId, EngineError>;

    /// Returns the last record that a snapshot contains and the snapshot's metadata value called
    /// `name`.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be opened.
    fn inspect_snapshot(
        &self,
        snapshot: &Path,
        name: &str,
    ) -> Result<(RecordId, Option<Bytes>), EngineError>;

    /// Reads a whole snapshot and verifies its checksums. Blocks until it finishes or is canceled.
    ///
    /// # Errors
    /// Fails if the snapshot is corrupt or unreadable, or if the check is canceled.
    fn verify(
        &self,
        snapshot: &Path,
        origin: SnapshotOrigin,
        cancel: &CancellationToken,
    ) -> Result<(), EngineError>;

    /// Returns the free-space threshold below which only deletes are accepted.
    fn min_free_bytes(&self) -> u64;

    /// Returns the free disk space, without waiting for the storage engine.
    fn free_bytes(&self) -> u64;

    /// Deletes the file that reserves disk space, so that the log can grow again.
    fn release_reserve(&self);

    /// Returns the limits that determine which unarchived log records must be kept, or `None` if no
    /// archive is configured.
    fn retained_for_archive(&self) -> Option<RetainedLog>;

    /// Replaces this node's data with another node's snapshot, which must be inside the data
    /// directory.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be opened or the switch to it cannot be persisted.
    fn install(&self, snapshot: &Path) -> Result<(), EngineError>;
}
