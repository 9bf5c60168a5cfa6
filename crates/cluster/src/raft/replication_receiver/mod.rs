//! Passes entries and snapshots from the leader to this node's Raft instance. It applies
//! backpressure if the disk or the state machine falls behind.
//!
//! A *backlog* exists while the disk is full, or while too many earlier entries are not yet synced
//! or applied. Raft appends every entry that it receives, so entries and snapshots wait here until
//! the backlog clears, and are rejected after a timeout. Heartbeats skip that wait.
//!
//! Rejecting a request is always safe, because Raft treats it like a lost message. This module must
//! not depend on the network transport.

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::deliberate_bug;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::{
    sync::{RwLock, RwLockReadGuard, watch},
    time::{sleep, timeout},
};

use super::{
    raft_log::{BacklogCause, RaftLog},
    snapshot::RaftSnapshot,
    state_machine::Raft,
};
use crate::raft_types::{RaftVote, Types};

/// How long an append request waits for a backlog to clear before it is rejected. The leader cannot
/// purge entries that an in-flight request may need, so an unlimited wait could fill the leader's
/// disk.
const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a snapshot waits for a backlog to clear. This timeout is longer because a snapshot is
/// expensive to resend.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a heartbeat waits for Raft's own reply during an installation.
const EARLY_REPLY_DELAY: Duration = Duration::from_millis(20);

pub(crate) struct ReplicationReceiver {
    raft: Raft,
    log: RaftLog,
    /// The number of applied entries.
    applied: watch::Receiver<u64>,
    /// A snapshot installation holds this lock exclusively.
    snapshot_lock: Arc<RwLock<()>>,
}

impl ReplicationReceiver {
    pub(crate) fn new(raft: Raft, log: RaftLog, applied: watch::Receiver<u64>) -> Self {
        Self { raft, log, applied, snapshot_lock: Arc::default() }
    }

    /// Passes entries or a heartbeat to Raft, and returns its reply once the entries are on disk.
    pub(crate) async fn append(
        &self,
        mut request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, String> {
        // A commit index from a term after the sender's own does not prove that the entries from
        // the sender's term were committed, so ignore it.
        request.leader_commit.take_if(|commit| commit.leader_id.term > request.vote.leader_id.term);

        if deliberate_bug::is_enabled("waits-for-a-full-follower") {
            return self.pass_to_raft(request).await;
        }

        if request.entries.is_empty() {
            return timeout(BACKLOG_WAIT_MAX, self.heartbeat(request))
                .await
                .map_err(|_| self.rejection_message())?;
        }

        timeout(BACKLOG_WAIT_MAX, self.until_no_backlog())
            .await
            .map_err(|_| self.rejection_message())?;
        // The disk can still fill up while Raft writes the entries, which also rejects the request.
        tokio::select! {
            biased;
            reply = self.pass_to_raft(request) => reply,
            () = self.until_full() => Err(self.rejection_message()),
        }
    }

    /// Asks Raft to install a snapshot, and returns this node's vote. Raft ignores the snapshot if
    /// it is redundant or its sender is no longer the leader.
    pub(crate) async fn install(
        &self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
    ) -> Result<RaftVote, String> {
        let admitted = async {
            self.until_no_backlog().await;
            Arc::clone(&self.snapshot_lock).write_owned().await
        };
        let guard =
            timeout(SNAPSHOT_WAIT_MAX, admitted).await.map_err(|_| self.rejection_message())?;

        // Raft continues the installation if the connection closes, so a task must hold the lock.
        let raft = self.raft.clone();
        let installation = tokio::spawn(async move {
            let _guard = guard;
            raft.install_full_snapshot(vote, snapshot).await
        });

        let reply = installation.await.map_err(|error| error.to_string())?;
        reply.map(|reply| reply.vote).map_err(|error| error.to_string())
    }

    /// Returns a guard that blocks snapshot installation, or `None` if a snapshot is being
    /// installed.
    pub(crate) fn try_block_snapshot_install(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.snapshot_lock.try_read().ok()
    }

    /// Passes a heartbeat to Raft, but replies without Raft while a snapshot is being installed.
    ///
    /// Raft holds back its reply until the installation ends. If the quorum needs this node, the
    /// leader's lease would expire in the meantime, and the leader would start the transfer again.
    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, String> {
        let vote = request.vote;
        let previous = request.prev_log_id;

        tokio::select! {
            biased;
            reply = self.pass_to_raft(request) => reply,
            // Report success up to the entry that the heartbeat names.
            () = self.until_early_reply_allowed(vote) => Ok(Ok(previous)),
        }
    }

    /// Completes once a snapshot is being installed, provided that `leader` still has this node's
    /// vote. Otherwise, it never completes.
    async fn until_early_reply_allowed(&self, leader: RaftVote) {
        sleep(EARLY_REPLY_DELAY).await;
        while !self.is_installing_snapshot() {
            sleep(EARLY_REPLY_DELAY).await;
        }

        // The reply confirms the leadership for reads, so this node must not have voted again. It
        // does not tell the leader which entries this node has.
        let has_same_vote = self.raft.with_raft_state(move |raft| *raft.vote_ref() == leader);
        if !has_same_vote.await.unwrap_or(false) {
            std::future::pending::<()>().await;
        }
    }

    fn is_installing_snapshot(&self) -> bool {
        self.try_block_snapshot_install().is_none()
    }

    async fn pass_to_raft(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, String> {
        self.raft.append_entries(request).await.map_err(|error| error.to_string())
    }

    async fn until_no_backlog(&self) {
        let mut progress = self.log.progress();
        let mut applied = self.applied.clone();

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
        while !self.log.is_full() {
            let Ok(()) = progress.changed().await else { return };
        }
    }

    fn rejection_message(&self) -> String {
        let applied = *self.applied.borrow();
        match self.log.backlog(applied) {
            Some(backlog @ (BacklogCause::Full | BacklogCause::Unapplied)) => {
                format!("the node is not accepting entries: {backlog}")
            }
            Some(BacklogCause::Unsynced) | None => {
                format!("the node is busy; syncing its log takes {:.1?}", self.log.sync_delay())
            }
        }
    }
}
