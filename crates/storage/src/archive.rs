//! The contract between a store and its continuous archive: what is read from a running store, and what a restore writes to.
//!
//! It knows neither object storage nor what a record holds.

use std::{io, path::PathBuf, time::Duration};

use bytes::Bytes;
use kvstore_types::{Revision, Timestamp};

use crate::{
    backup::checkpoint::Checkpoint,
    error::{EngineError, StoreError},
    position::Position,
};

/// The name of a record of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RecordId {
    /// One more than its predecessor's. The first record has 1.
    pub number: u64,
    /// A random number for each opening of the log, which tells apart two records with one number: on two copies of a data directory, or
    /// where one was never acknowledged.
    pub incarnation: u64,
}

/// One commit group, as an archive keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    pub id: RecordId,
    /// The position after it. `None` from a source where `heads` is empty: it is the position before.
    pub position: Option<Position>,
    /// All but the values. Empty for an entry of a cluster's log that changed no data.
    pub headers: Bytes,
    pub values: Bytes,
}

/// Whether a node is the one that archives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveRole {
    /// A single node, or the leader of a cluster.
    Leader,
    /// Another node archives.
    Follower,
    /// No leader is known, or the node stops: it goes on as before.
    Unknown,
}

/// A running store, as its archive reads it. Calls may wait for the disk, and take no lock that a write needs for long.
///
/// A [`RecordId`] names the same state in all stores that share a history, and no state in any other.
pub trait ArchiveSource: Send + Sync {
    /// The name of the store in an archive. A cluster has none until it has formed.
    fn name(&self) -> Option<String>;

    /// The names of the stores that it was made from.
    fn origins(&self) -> Vec<String>;

    /// The number of the last record that this store inherited from one of its origins, if that is known.
    fn inherited_until(&self, origin: &str) -> Option<u64>;

    /// The end of the history that the operator deliberately left by restoring this store to an earlier point in time.
    fn abandoned(&self) -> Option<RecordId>;

    fn role(&self) -> ArchiveRole;

    /// The last applied record, and a position that is not before it.
    fn last_applied(&self) -> (RecordId, Position);

    /// Bytes that were appended to the log since it was opened.
    fn written_bytes(&self) -> u64;

    /// Records of this store that an archive may have: first the last one noted, then those that a start or a restore went on from.
    fn resume_points(&self) -> Vec<RecordId>;

    /// The applied records of one run that follow a record, until they have `bytes_max`. None at the end of the log.
    ///
    /// # Errors
    /// [`EngineError::Purged`] where the log has no successor of this record, or not any more; [`EngineError::Damaged`] where it is damaged.
    fn read_after(&self, after: RecordId, bytes_max: u64) -> Result<Vec<LogRecord>, EngineError>;

    /// A copy of the tables, with its last record and its position.
    ///
    /// # Errors
    /// The disk is full, the tables are damaged, or the copy failed.
    fn checkpoint(&self) -> Result<(Checkpoint, RecordId, Position), StoreError>;

    /// Whether the disk is down to its floor.
    fn is_low_on_space(&self) -> bool;

    /// The place that was last noted.
    fn saved_location(&self) -> Option<String>;

    /// Notes the place and the last archived record for the next start, which holds the log from there on.
    ///
    /// # Errors
    /// The note can't be written; the one before stays.
    fn save_progress(&self, location: &str, archived: Option<RecordId>) -> io::Result<()>;

    /// Holds the log after this record, within limits, and releases the rest.
    fn retain_after(&self, record: u64);
}

/// A data directory that a restore fills: first the files of a snapshot, then the log after it.
pub trait RestoreSink {
    /// An empty directory for the files. What an earlier attempt wrote is removed.
    ///
    /// # Errors
    /// It can't be made.
    fn begin(&mut self) -> io::Result<PathBuf>;

    /// Applies the next record.
    ///
    /// # Errors
    /// It can't be written, or does not follow the files or the record before.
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
    /// The end of the restored history, if the restore stopped before it.
    pub abandoned: Option<RecordId>,
}

/// The state of the archive of a running server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveHealth {
    /// For how long a restore has lacked writes. Zero where it would have all.
    pub lag: Duration,
    /// The earliest time from which on every moment can be restored; `None` without a snapshot that the log goes on from.
    pub restorable_since: Option<Timestamp>,
    /// When the newest usable snapshot was taken.
    pub last_snapshot_at: Option<Timestamp>,
    /// Whether an operator has requested a snapshot that is not complete yet.
    pub snapshot_requested: bool,
    /// What is wrong, and what to do.
    pub problem: Option<String>,
    /// A stable name for each problem that `problem` describes.
    pub problem_kinds: Vec<&'static str>,
}

/// The interface through which the service observes and controls the archiver of a running server.
pub trait ArchiveControl: Send + Sync {
    /// Returns `None` while another node writes the archive, and after shutdown.
    fn health(&self) -> Option<ArchiveHealth>;

    /// Starts a snapshot in the background. Returns `false` if this node does not write the archive.
    fn request_snapshot(&self) -> bool;
}
