//! Backpressure for the Raft log. The log stops accepting entries if the disk or the state machine
//! falls behind.
//!
//! Raft appends every entry that it receives, so entries must be held back before they reach Raft.

use kvstore_embedded::replication::deliberate_bug;
use openraft::LogIdOptionExt as _;
use tokio::sync::watch;

use super::RaftLog;

/// The maximum memory used by unsynced entries. A single append may exceed this limit.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;

/// The reason why a follower is not accepting entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BacklogCause {
    #[error("the follower has no disk space for the log")]
    Full,
    #[error("the follower has not synced earlier entries yet")]
    Unsynced,
    #[error("the follower has not applied earlier entries yet")]
    Unapplied,
}

impl RaftLog {
    /// Returns the reason why a follower cannot accept more entries, if there is one. Indexes start
    /// at 0, so `first_unapplied` equals the number of entries that the follower has applied.
    pub(crate) fn backlog(&self, first_unapplied: u64) -> Option<BacklogCause> {
        let contents = self.contents();
        let committed_end = contents.committed.min(contents.last).next_index();
        let has_unapplied = committed_end > first_unapplied;

        if contents.is_full {
            Some(BacklogCause::Full)
        } else if contents.unsynced_bytes > UNSYNCED_BYTES_MAX {
            Some(BacklogCause::Unsynced)
        } else {
            // All unapplied entries must still be in the in-memory cache, which is bounded and
            // therefore limits their total size. Without this limit, a node that is catching up
            // would fill its disk with entries that it cannot delete yet, and openraft would load
            // them all at once to apply them.
            (has_unapplied && !contents.is_recent(first_unapplied))
                .then_some(BacklogCause::Unapplied)
        }
    }

    /// Returns a receiver that is notified when a record is written, a write fails or the vote
    /// changes.
    pub(crate) fn progress(&self) -> watch::Receiver<()> {
        self.0.state.progress.subscribe()
    }

    /// Waits until the leader of `term` may append. Returns `false` if it never can, because its
    /// term has ended or its log has failed.
    pub(crate) async fn wait_for_capacity(&self, term: u64) -> bool {
        // This injected fault turns the backpressure off, so that tests can detect its absence.
        if deliberate_bug::is_enabled("gathers-unsynced-entries") {
            return true;
        }

        let mut progress = self.progress();
        while self.contents().unsynced_bytes > UNSYNCED_BYTES_MAX {
            let has_ended = self.term() > term || self.failure().is_some();
            if has_ended {
                return false;
            }

            let Ok(()) = progress.changed().await else { return false };
        }
        true
    }
}
