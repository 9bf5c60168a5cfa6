//! The commit log of a cluster. A record is committed once a majority of the voters has it on disk,
//! and every node then applies it.
//!
//! Only the leader commits through this log. It commits one record at a time, in the term that was
//! passed to [`QuorumLog::set_leader_term`].

mod revocations;

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use kvstore_embedded::{
    ChangeFeed, ChangeRetention,
    replication::{AppliedState, CommitLog, CommitRecord, LogStats, NewState},
};
use kvstore_storage::EngineError;
use kvstore_types::{ForwardId, Outcome, WriteBatch};
use openraft::{errors::ClientWriteError, impls::ProgressResponder};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use self::revocations::Revocations;
use super::{
    proposals::{ProposalOutcome, ProposalTracker},
    raft_log::RaftLog,
    receipts::add_receipts,
    state_machine::Raft,
};
use crate::raft_types::{RaftProposal, committed_leader};

/// The least free space among the followers that a commit needs, as of the last poll.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaSpace {
    pub(crate) free_bytes: u64,
    /// The amount that this node's log had written by then.
    pub(crate) logged_bytes: u64,
}

/// The commit log used by the engine of one cluster node.
pub(crate) struct QuorumLog {
    pub(crate) feed: Arc<ChangeFeed>,
    pub(crate) raft_log: RaftLog,
    pub(crate) proposals: Arc<ProposalTracker>,
    replica_space: Mutex<Option<ReplicaSpace>>,
    raft: OnceLock<(Raft, Handle)>,
    /// The term of this node's current or most recent writer, or 0 before the first one.
    term: AtomicU64,
    revocations: Revocations,
    stop: CancellationToken,
}

impl QuorumLog {
    pub(crate) fn new(
        feed: Arc<ChangeFeed>,
        raft_log: RaftLog,
        proposals: Arc<ProposalTracker>,
    ) -> Self {
        Self {
            feed,
            raft_log,
            proposals,
            replica_space: Mutex::default(),
            raft: OnceLock::new(),
            term: AtomicU64::new(0),
            revocations: Revocations::default(),
            stop: CancellationToken::new(),
        }
    }

    /// Sets the Raft instance to which records are proposed.
    pub(crate) fn connect(&self, raft: Raft, runtime: Handle) {
        // This is only called once.
        let _ = self.raft.set((raft, runtime));
    }

    /// Returns the number that identifies this node's cluster, or 0 until it has joined one.
    pub(crate) fn cluster_number(&self) -> u32 {
        self.feed.end().store
    }

    pub(crate) fn set_replica_space(&self, space: Option<ReplicaSpace>) {
        *self.replica_space.lock() = space;
    }

    /// Restricts later commits to this term.
    pub(crate) fn set_leader_term(&self, term: u64) {
        self.term.store(term, Ordering::Release);
    }

    /// Returns the term of the current writer. It cannot change while that writer is in use.
    pub(crate) fn leader_term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// Rejects the requests that another node has forwarded, up to its request `last`, in every
    /// commit group that is evaluated from now on.
    pub(crate) fn revoke(&self, last: ForwardId) {
        self.revocations.add(last);
    }

    /// Returns whether a forwarded request names the current term and has not been revoked.
    fn may_commit(&self, id: &ForwardId) -> bool {
        !self.revocations.contains(id) && id.term == self.leader_term()
    }

    /// Cancels any wait for a quorum.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }

    /// Proposes an entry as the leader of `term`, and waits for its outcome.
    async fn propose(
        &self,
        raft: &Raft,
        term: u64,
        proposal: RaftProposal,
    ) -> Result<ProposalOutcome, EngineError> {
        // The followers can commit without this node's disk, so this is the only backpressure on a
        // leader whose disk sync has stalled.
        let has_capacity = tokio::select! {
            biased;
            has_capacity = self.raft_log.wait_for_capacity(term) => has_capacity,
            () = self.stop.cancelled() => false,
        };
        if !has_capacity {
            return Ok(ProposalOutcome::Discarded);
        }

        let outcome = self.proposals.register(term);
        let (responder, response) = ProgressResponder::complete_only();
        let proposed =
            raft.write(proposal).with_leader(committed_leader(term)).responder(responder).await;
        proposed.map_err(|error| {
            EngineError::Write(format!("cannot propose to the Raft log: {error}"))
        })?;

        // This future completes only if Raft has rejected the entry. Only these two errors prove
        // that the entry was not appended. After any other response, the future stays pending, so
        // that the state machine determines the outcome.
        let rejected = async {
            let was_not_appended = matches!(
                response.await,
                Ok(Err(
                    ClientWriteError::ForwardToLeader(_) | ClientWriteError::PreconditionFailed(_)
                ))
            );
            if !was_not_appended {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            outcome = outcome => Ok(outcome.unwrap_or(ProposalOutcome::Unknown)),
            () = rejected => Ok(ProposalOutcome::Discarded),
            () = self.stop.cancelled() => Ok(ProposalOutcome::Unknown),
        }
    }
}

impl CommitLog for QuorumLog {
    fn commit(
        &self,
        mut record: CommitRecord,
        state: &dyn AppliedState,
    ) -> Result<(), EngineError> {
        let (raft, runtime) = self.raft.get().ok_or(EngineError::NotLeader)?;

        let evaluated_on = state.position();
        if record.position == evaluated_on {
            // A position is the store's revision and timestamp. Each proposal carries the position
            // on which its record was evaluated, and nodes detect divergence by comparing that
            // position with their own. Every record must therefore change the position.
            record.position.stamp = record.position.stamp.next();
        }
        copy_values(&mut record);

        let proposal = RaftProposal::new(evaluated_on, record);
        match runtime.block_on(self.propose(raft, self.leader_term(), proposal))? {
            ProposalOutcome::Applied => Ok(()),
            ProposalOutcome::Discarded => Err(EngineError::NotLeader),
            ProposalOutcome::Unknown => Err(EngineError::Write(
                "the cluster did not report the outcome of the write in time".into(),
            )),
        }
    }

    /// A failed condition reveals the leader's state and time, so it is logged too. A later read on
    /// another node then cannot see an older state.
    fn logs_rejections(&self) -> bool {
        true
    }

    /// Fails if the batch has a forwarded request that may no longer be committed. Each forwarded
    /// request in the batch has a [receipt](super::receipts).
    fn check_receipts(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        if batch.receipts().iter().all(|(id, _)| self.may_commit(id)) {
            Ok(())
        } else {
            Err(EngineError::NotLeader)
        }
    }

    fn add_receipts(&self, record: &mut CommitRecord, batch: &WriteBatch, outcome: &Outcome) {
        add_receipts(record, batch, outcome);
    }

    fn change_feed(&self) -> &Arc<ChangeFeed> {
        &self.feed
    }

    fn stats(&self) -> &LogStats {
        self.raft_log.stats()
    }

    /// Returns whether the storage engine should flush. `persisted` is the number of entries that
    /// the engine has flushed, and `shortfall_bytes` is the disk space that must be freed.
    fn purge(&self, persisted: u64, retention: &ChangeRetention, shortfall_bytes: u64) -> bool {
        // Nothing is deleted here, because `log_retention/mod.rs` deletes the log files. Retention
        // keeps the newest bytes, so a file is unwanted if the later files have that many.
        let last_unwanted_file = self
            .raft_log
            .oldest_files_while(|file| shortfall_bytes > 0 || file.later_bytes >= retention.bytes);

        // A file can only be deleted after all of its entries have been flushed.
        last_unwanted_file.is_some_and(|file| file.end > persisted)
    }

    fn replica_free_bytes(&self) -> u64 {
        let Some(polled) = *self.replica_space.lock() else { return u64::MAX };

        // A follower stores each new byte twice: in its log, and again when it flushes.
        let logged_since_poll = self.stats().written_bytes().saturating_sub(polled.logged_bytes);
        polled.free_bytes.saturating_sub(2 * logged_since_poll)
    }

    fn has_space(&self) -> bool {
        !self.raft_log.is_full()
    }
}

/// Gives each value its own allocation. The log keeps entries in memory for lagging followers, and
/// those entries must not keep request bodies and their memory reservations alive.
fn copy_values(record: &mut CommitRecord) {
    for change in &mut record.keys {
        if let NewState::Put(_, value) = &mut change.after {
            *value = kvstore_types::Value::from_stored(
                Bytes::copy_from_slice(&value.bytes),
                value.media_type.clone(),
            );
        }
    }
}
