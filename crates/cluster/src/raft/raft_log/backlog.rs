//! Backpressure of the log: when it takes no more entries, because its disk or the state machine is behind.
//!
//! Raft appends whatever it is given, so entries have to wait before they get there.

use kvstore_embedded::replication::mutant;
use openraft::LogIdOptionExt as _;
use tokio::sync::watch;

use super::RaftLog;

/// Memory of entries that are not on disk yet. One more append may come on top.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;
/// Committed entries that wait to be applied. Each may be a command in the library's queue of 1,024, and Raft stands still once that is full.
const UNAPPLIED_ENTRIES_MAX: u64 = 512;

/// Why a follower takes no entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Backlog {
    #[error("its disk has no room for the log")]
    Full,
    #[error("earlier entries are not on its disk yet")]
    Unsynced,
    #[error("earlier entries are not applied yet")]
    Unapplied,
}

impl RaftLog {
    /// What keeps a follower that has applied so many entries from taking more.
    pub(crate) fn backlog(&self, applied: u64) -> Option<Backlog> {
        let contents = self.contents();
        let unapplied = contents.committed.min(contents.last).next_index().saturating_sub(applied);
        if contents.is_full {
            Some(Backlog::Full)
        } else if contents.unsynced_bytes > UNSYNCED_BYTES_MAX {
            Some(Backlog::Unsynced)
        } else {
            // What is in memory bounds their bytes: a node that catches up would fill its disk with log that it may not delete.
            (unapplied >= UNAPPLIED_ENTRIES_MAX || unapplied > 0 && !contents.is_recent(applied))
                .then_some(Backlog::Unapplied)
        }
    }

    /// Changes when a record was written or could not be, and with the vote.
    pub(crate) fn progress(&self) -> watch::Receiver<()> {
        self.0.state.progress.subscribe()
    }

    /// Waits until the leader of this term may append. `false` where it never may: its term is over, or its log has failed.
    pub(crate) async fn wait_for_capacity(&self, term: u64) -> bool {
        let mut progress = self.progress();
        while self.contents().unsynced_bytes > UNSYNCED_BYTES_MAX
            && !mutant::is("gathers-unsynced-entries")
        {
            if self.term() > term || self.failure().is_some() || progress.changed().await.is_err() {
                return false;
            }
        }
        true
    }
}
