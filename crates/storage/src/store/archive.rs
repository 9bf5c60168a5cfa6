//! The interface between a store and its continuous archive. It defines what the archiver reads
//! from a running store and what a restore writes to.
//!
//! This module is independent of object storage and of the contents of log records.

use std::{io, path::PathBuf, time::Duration};

use bytes::Bytes;
use kvstore_types::{Revision, Timestamp};

use crate::{
    backup::checkpoint::Checkpoint,
    error::{EngineError, StoreError},
    position::Position,
};

/// Identifies a log record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RecordId {
    /// The sequence number. Records are numbered consecutively from 1.
    pub number: u64,
    /// A random number chosen each time the log is opened. It distinguishes records with the same
    /// sequence number. A number is used twice if two copies of a data directory both receive
    /// writes, or if a crash discards an unacknowledged record and a new record takes its place.
    pub incarnation: u64,
}

/// One commit group, as stored in an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    pub id: RecordId,
    /// The store's position after this record. An [`ArchiveSource`] sets this to `None` if
    /// `headers` is empty, because such a record leaves the position unchanged.
    pub position: Option<Position>,
    /// Everything in the record except the values. Empty for a Raft log entry that changed no data.
    pub headers: Bytes,
    pub values: Bytes,
}

/// Indicates whether this node is responsible for archiving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveRole {
    /// This node archives, because it is a single node or the cluster leader.
    Leader,
    /// Another node archives.
    Follower,
    /// No leader is known, or the node is shutting down. The archiver keeps its previous role.
    Unknown,
}

/// A checkpoint, and the place in the log at which it was taken.
#[derive(Debug)]
pub struct LogCheckpoint {
    pub checkpoint: Checkpoint,
    /// The last record that the checkpoint contains.
    pub last: RecordId,
    pub position: Position,
}

/// The archiver's view of a running store. Methods may block on disk I/O, but they hold locks that
/// block writes only briefly.
///
/// A [`RecordId`] identifies the same state in all stores that share a history, and never matches a
/// state in any other store.
pub trait ArchiveSource: Send + Sync {
    /// Returns the name of the store in an archive. A cluster has no name until it has been
    /// bootstrapped.
    fn name(&self) -> Option<String>;

    /// Returns the names of the stores from which this store was created.
    fn origins(&self) -> Vec<String>;

    /// Returns the number of the last record that this store inherited from `origin`, if it is
    /// known.
    fn inherited_until(&self, origin: &str) -> Option<u64>;

    /// If the operator restored this store to an earlier point in time, returns the last record of
    /// the later history that the restore deliberately discarded.
    fn abandoned(&self) -> Option<RecordId>;

    fn role(&self) -> ArchiveRole;

    /// Returns the last applied record and a position at or after it.
    fn last_applied(&self) -> (RecordId, Position);

    /// Returns the number of bytes appended to the log since it was opened.
    fn written_bytes(&self) -> u64;

    /// Returns the records of this store that an archive may already contain, so that archiving can
    /// resume after one of them. They are, in this order: the record last saved with
    /// `save_progress`, the last record at startup, and the record from which the store continued
    /// after a restore.
    fn resume_points(&self) -> Vec<RecordId>;

    /// Reads the applied records that follow `after`, until their size reaches `bytes_max` or the
    /// incarnation changes. Returns an empty list at the end of the log.
    ///
    /// # Errors
    /// Returns [`EngineError::Purged`] if the successor of `after` has been purged or was never in
    /// this log. Returns [`EngineError::Corrupt`] if the log is corrupt.
    fn read_after(&self, after: RecordId, bytes_max: u64) -> Result<Vec<LogRecord>, EngineError>;

    /// Creates a checkpoint of the storage engine.
    ///
    /// # Errors
    /// Fails if the disk is full, the storage engine is corrupt, or the checkpoint cannot be
    /// written.
    fn checkpoint(&self) -> Result<LogCheckpoint, StoreError>;

    /// Returns whether free disk space has dropped to the free-space threshold.
    fn is_low_on_space(&self) -> bool;

    /// Returns the archive location that was last saved with `save_progress`.
    fn saved_location(&self) -> Option<String>;

    /// Persists the archive location and the last archived record, so that the store retains the
    /// log from that record onward after a restart.
    ///
    /// # Errors
    /// Fails if the progress cannot be written. The previously saved progress then remains in
    /// effect.
    fn save_progress(&self, location: &str, archived: Option<RecordId>) -> io::Result<()>;

    /// Retains the log after `record`, up to the retention limit, and releases the log before it.
    fn retain_after(&self, record: u64);
}

/// The data directory that a restore writes to. It receives the files of a snapshot first, and then
/// the log records that follow the snapshot.
pub trait RestoreSink {
    /// Returns an empty directory for the snapshot files, removing anything that an earlier attempt
    /// wrote.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    fn begin(&mut self) -> io::Result<PathBuf>;

    /// Applies the next record.
    ///
    /// # Errors
    /// Fails if the record cannot be written, or does not directly follow the snapshot or the
    /// previous record.
    fn append(&mut self, record: &LogRecord) -> io::Result<()>;
}

/// Describes the point in an archive from which a data directory was restored.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RestorePoint {
    /// The store that wrote the last restored record.
    pub store: String,
    pub record: RecordId,
    pub position: Position,
    /// The highest revision in any history of the archive. The restored store continues above it.
    pub highest_revision: Revision,
    /// The last record of the archived history, if the restore stopped at an earlier point and
    /// therefore discarded the records up to this one.
    pub abandoned: Option<RecordId>,
}

/// The state of the archive of a running server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveHealth {
    /// How long writes have been waiting to be archived. Zero if the archive contains all writes.
    pub lag: Duration,
    /// The start of the continuous point-in-time restore window, or `None` if the archived log does
    /// not continue from any snapshot.
    pub restorable_since: Option<Timestamp>,
    /// When the newest usable snapshot was taken.
    pub last_snapshot_at: Option<Timestamp>,
    /// Whether an operator has requested a snapshot that is not complete yet.
    pub snapshot_requested: bool,
    /// A description of the current problems and how to fix them.
    pub problem: Option<String>,
    /// A stable name for each problem that `problem` describes.
    pub problem_kinds: Vec<&'static str>,
}

/// The interface through which the service observes and controls the archiver of a running server.
pub trait ArchiveControl: Send + Sync {
    /// Returns `None` while another node writes the archive, and after shutdown.
    fn health(&self) -> Option<ArchiveHealth>;

    /// Starts a snapshot in the background. Returns `false` if this node does not write the
    /// archive.
    fn request_snapshot(&self) -> bool;
}
