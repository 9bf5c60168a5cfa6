//! `QuorumLog`: the commit log of a cluster. A record is committed once a majority has it on disk, and every node applies it.
//!
//! The leader alone commits here, one record at a time, in the term for which [`QuorumLog::lead`] was called.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use kvstore_embedded::{
    ChangeFeed, ChangeRetention,
    replication::{CommitLog, CommitRecord, LogStats, NewState, State},
};
use kvstore_storage::EngineError;
use openraft::{errors::ClientWriteError, impls::ProgressResponder};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::{
    proposals::{ProposalOutcome, Proposals},
    raft_log::RaftLog,
    raft_types::{Proposal, committed_leader},
    state_machine::Raft,
};

/// The log of one node's engine.
pub(crate) struct QuorumLog {
    pub(crate) feed: Arc<ChangeFeed>,
    pub(crate) raft_log: RaftLog,
    pub(crate) proposals: Arc<Proposals>,
    raft: OnceLock<(Raft, Handle)>,
    /// The term in which this node leads, if it does.
    term: AtomicU64,
    stop: CancellationToken,
}

impl QuorumLog {
    pub(crate) fn new(feed: Arc<ChangeFeed>, raft_log: RaftLog, proposals: Arc<Proposals>) -> Self {
        Self {
            feed,
            raft_log,
            proposals,
            raft: OnceLock::new(),
            term: AtomicU64::new(0),
            stop: CancellationToken::new(),
        }
    }

    /// Proposes to this node's Raft from now on.
    pub(crate) fn connect(&self, raft: Raft, runtime: Handle) {
        // It is done once.
        let _ = self.raft.set((raft, runtime));
    }

    /// What is committed from now on counts in this term alone.
    pub(crate) fn set_leader_term(&self, term: u64) {
        self.term.store(term, Ordering::Release);
    }

    /// Ends a wait for a quorum.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }

    async fn propose(
        &self,
        raft: &Raft,
        term: u64,
        proposal: Proposal,
    ) -> Result<ProposalOutcome, EngineError> {
        // The others commit without this node's disk, so nothing else slows it down where its sync stands still.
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
        proposed.map_err(|error| EngineError::Write(format!("the cluster's log: {error}")))?;
        // These two alone say that it was not appended. Of any other error the state tells more.
        let rejected = async {
            let response = response.await;
            if !matches!(
                response,
                Ok(Err(
                    ClientWriteError::ForwardToLeader(_) | ClientWriteError::PreconditionFailed(_)
                ))
            ) {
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
    fn commit(&self, mut record: CommitRecord, state: &dyn State) -> Result<(), EngineError> {
        let (raft, runtime) = self.raft.get().ok_or(EngineError::NotLeader)?;
        let evaluated_on = state.position();
        if record.position == evaluated_on {
            // So that each record is proposed on a position of its own.
            record.position.stamp = record.position.stamp.next();
        }
        // The log keeps entries for nodes that are behind. They must not keep request bodies alive, and the memory that these have reserved.
        for change in &mut record.keys {
            if let NewState::Put(_, value) = &mut change.after {
                *value = kvstore_types::Value::from_stored(
                    Bytes::copy_from_slice(&value.bytes),
                    value.media_type.clone(),
                );
            }
        }
        let proposal = Proposal::new(evaluated_on, record);
        match runtime.block_on(self.propose(raft, self.term.load(Ordering::Acquire), proposal))? {
            ProposalOutcome::Applied => Ok(()),
            ProposalOutcome::Discarded => Err(EngineError::NotLeader),
            ProposalOutcome::Unknown => {
                Err(EngineError::Write("the cluster did not say in time what became of it".into()))
            }
        }
    }

    fn logs_rejections(&self) -> bool {
        true
    }

    fn change_feed(&self) -> &Arc<ChangeFeed> {
        &self.feed
    }

    fn stats(&self) -> &LogStats {
        self.raft_log.stats()
    }

    fn purge(&self, persisted: u64, _: &ChangeRetention, missing_bytes: u64) -> bool {
        // `log_retention.rs` deletes. A flush lets it delete more only where a closed file has what
        // tables lack.
        missing_bytes > 0 && self.raft_log.has_closed_file_from(persisted)
    }

    fn has_space(&self) -> bool {
        !self.raft_log.is_full()
    }
}
