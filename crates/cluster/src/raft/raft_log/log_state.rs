//! The state shared between the log's handles and its writer thread.

use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use super::contents::LogContents;
use crate::raft_types::RaftVote;

#[derive(Default)]
pub(super) struct LogState {
    /// This lock is never held during I/O.
    pub(super) contents: Mutex<LogContents>,
    /// Wakes the writer thread.
    pub(super) changed: Condvar,
    /// Wakes async tasks when a record is written, a write fails or the vote changes.
    pub(super) progress: watch::Sender<()>,
    pub(super) vote: watch::Sender<Option<RaftVote>>,
    /// Writes block while a test holds this lock. If it contains an error, writes fail with that
    /// error.
    #[cfg(test)]
    pub(super) disk_fault: tokio::sync::Mutex<Option<std::io::ErrorKind>>,
}
