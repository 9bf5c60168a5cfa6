//! `LogState`: what the handles of a log and its thread have in common.

use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use super::contents::LogContents;
use crate::raft::raft_types::Vote;

#[derive(Default)]
pub(super) struct LogState {
    /// Never held during I/O.
    pub(super) contents: Mutex<LogContents>,
    /// Wakes the log's thread.
    pub(super) changed: Condvar,
    /// Wakes tasks: a record was written or could not be, or the vote changed.
    pub(super) progress: watch::Sender<()>,
    pub(super) vote: watch::Sender<Option<Vote>>,
    /// Writes wait while a test holds it, and fail with the error in it.
    #[cfg(test)]
    pub(super) disk_fault: tokio::sync::Mutex<Option<std::io::ErrorKind>>,
}
