//! `LogUpdate`: a change of the log, as its records hold it, and where they are.

use kvstore_embedded::replication::LogOffset;
use openraft::storage::IOFlushed;

use crate::raft::raft_types::{Entry, LogId, Types};

/// The first byte of a record's heads.
pub(super) const FORMAT: u8 = 3;

/// What one append, truncation or vote asks to be written.
pub(super) struct LogUpdate {
    pub(super) previous: Option<LogId>,
    pub(super) entries: Vec<Entry>,
    pub(super) flushed: Option<IOFlushed<Types>>,
}

/// Where a record of the write-ahead log begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordLocation {
    pub(super) start: LogOffset,
    pub(super) number: u64,
}
