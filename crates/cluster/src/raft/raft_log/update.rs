//! Updates to the Raft log, and the locations of the records that store them.

use kvstore_embedded::replication::LogOffset;
use openraft::storage::IOFlushed;

use crate::raft_types::{LogId, RaftLogEntry, Types};

/// The format version, which is the first byte of a record's headers.
pub(super) const FORMAT: u8 = 3;

/// A pending write for one append, truncation or vote.
pub(super) struct LogUpdate {
    pub(super) previous: Option<LogId>,
    pub(super) entries: Vec<RaftLogEntry>,
    pub(super) flushed: Option<IOFlushed<Types>>,
}

/// The location and number of a write-ahead log record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordLocation {
    pub(super) start: LogOffset,
    pub(super) number: u64,
}

/// A sequence of consecutive write-ahead log records.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordSpan {
    /// The offset of the first record.
    pub(super) start: LogOffset,
    /// The number of the record at which to stop, or `None` to continue to the end of the log.
    pub(super) before: Option<u64>,
}
