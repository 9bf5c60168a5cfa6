//! `ReplicationReceiver`: the way of a leader's entries and copies into this node's Raft, with
//! backpressure, and with guards against faults of the library.
//!
//! A refusal is a lost message to Raft, so it is always safe. It must not know how messages travel.

#[cfg(test)]
mod tests;

use std::time::Duration;

use kvstore_embedded::replication::mutant;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::{
    sync::{RwLock, RwLockReadGuard, watch},
    time::timeout,
};

use super::{
    raft_log::{Backlog, RaftLog},
    raft_types::{Types, Vote},
    state_machine::Raft,
};
use crate::snapshot::Snapshot;

/// How long a call waits for a backlog. Then it is refused, so that the leader need not keep its log for it.
const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a copy waits for the log. It was expensive to send.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(30);

pub(crate) struct ReplicationReceiver {
    raft: Raft,
    log: RaftLog,
    /// How many entries are applied.
    applied: watch::Receiver<u64>,
    /// Shared by appends of entries, and held alone by a copy.
    snapshot_lock: RwLock<()>,
}

impl ReplicationReceiver {
    pub(crate) fn new(raft: Raft, log: RaftLog, applied: watch::Receiver<u64>) -> Self {
        Self { raft, log, applied, snapshot_lock: RwLock::new(()) }
    }

    /// Hands entries or a heartbeat to Raft, and gives its answer once they are on disk. The error says why not.
    pub(crate) async fn append(
        &self,
        mut request: AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<Types>, String> {
        // An older version may join its term to the commit index of a later one, which says nothing of this term's entries.
        request.leader_commit.take_if(|commit| commit.leader_id.term > request.vote.leader_id.term);
        if mutant::is("waits-for-a-full-follower") {
            return self.pass_to_raft(request).await;
        }
        if request.entries.is_empty() {
            return timeout(BACKLOG_WAIT_MAX, self.pass_to_raft(request))
                .await
                .map_err(|_| self.rejection_message())?;
        }
        let admitted = async {
            self.until_no_backlog().await;
            self.snapshot_lock.read().await
        };
        let _guard =
            timeout(BACKLOG_WAIT_MAX, admitted).await.map_err(|_| self.rejection_message())?;
        tokio::select! {
            biased;
            reply = self.pass_to_raft(request) => reply,
            () = self.until_full() => Err(self.rejection_message()),
        }
    }

    /// Has Raft install a copy, unless it is needless or its sender is deposed. Gives this node's vote.
    ///
    /// All earlier entries are on disk first. The library would acknowledge a needless copy while the entries that make it so are in memory
    /// alone; and with a copy queued behind log writes, it would apply entries that were never committed.
    pub(crate) async fn install(&self, vote: Vote, snapshot: Snapshot) -> Result<Vote, String> {
        let synced = async {
            let guard = self.snapshot_lock.write().await;
            // Raft answers a heartbeat once it knows that all which it accepted before is on disk.
            let heartbeat = AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            };
            self.pass_to_raft(heartbeat).await.map(|_| guard)
        };
        let _guard =
            timeout(SNAPSHOT_WAIT_MAX, synced).await.map_err(|_| self.rejection_message())??;
        self.raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map(|reply| reply.vote)
            .map_err(|error| error.to_string())
    }

    /// Returns `None` while a snapshot is installed, and otherwise keeps an installation from starting.
    pub(crate) fn try_block_snapshot_install(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.snapshot_lock.try_read().ok()
    }

    async fn pass_to_raft(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<Types>, String> {
        self.raft.append_entries(request).await.map_err(|error| error.to_string())
    }

    async fn until_no_backlog(&self) {
        let (mut progress, mut applied) = (self.log.progress(), self.applied.clone());
        while self.log.backlog(*applied.borrow_and_update()).is_some() {
            tokio::select! {
                Ok(()) = progress.changed() => {}
                Ok(()) = applied.changed() => {}
                else => return,
            }
        }
    }

    async fn until_full(&self) {
        let mut progress = self.log.progress();
        while !self.log.is_full() && progress.changed().await.is_ok() {}
    }

    fn rejection_message(&self) -> String {
        let applied = *self.applied.borrow();
        match self.log.backlog(applied) {
            Some(backlog @ (Backlog::Full | Backlog::Unapplied)) => {
                format!("the node takes no entries: {backlog}")
            }
            Some(Backlog::Unsynced) | None => {
                format!("the node is busy; a sync of its log takes {:.1?}", self.log.sync_delay())
            }
        }
    }
}
