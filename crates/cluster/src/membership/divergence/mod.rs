//! Detects that a node's disk was restored to an earlier state, which Raft assumes never happens.
//! The request handler runs these checks, and the one in `fork.rs`, before it passes a message to
//! Raft.
//!
//! `check_log_end` finds a rollback of this node, and raises the alarm in `exclusion.rs`. The
//! cluster never chooses between two histories, because either one may contain acknowledged writes.
//! `check_candidate` and `check_entries` find a rollback of the sender, and only reject its
//! request.
//!
//! In a `LogId`, `leader_id` holds the term, and `next_index()` is the length of a log that ends at
//! that ID.

pub(super) mod fork;

use std::sync::Arc;

use kvstore_embedded::replication::{Replica, deliberate_bug};
use openraft::{
    LogIdOptionExt as _,
    raft::{AppendEntriesRequest, VoteRequest},
};

use crate::{
    raft::{log_ends::LogEnds, quorum_log::QuorumLog, replication_receiver::ReplicationReceiver},
    raft_types::{LogId, Types, entry_id},
    resources::Resources,
    role::lifecycle::Lifecycle,
};

/// Compares a Raft message with what this node knows to be committed.
pub(crate) struct RollbackChecks<E: Replica> {
    id: u64,
    engine: Arc<E>,
    log: Arc<QuorumLog>,
    receiver: Arc<ReplicationReceiver>,
    log_ends: Arc<LogEnds>,
    lifecycle: Arc<Lifecycle>,
}

impl<E: Replica> RollbackChecks<E> {
    pub(crate) fn new(resources: &Resources<E>, lifecycle: &Arc<Lifecycle>) -> Self {
        Self {
            id: resources.id,
            engine: Arc::clone(&resources.engine),
            log: Arc::clone(&resources.log),
            receiver: Arc::clone(&resources.receiver),
            log_ends: Arc::clone(&resources.log_ends),
            lifecycle: Arc::clone(lifecycle),
        }
    }

    /// Raises the alarm if this node's log ends before `known`, an entry that it once had on disk.
    pub(crate) fn check_log_end(&self, known: Option<LogId>) -> Result<(), String> {
        // Raft may truncate the log just before it installs a snapshot. That would look like a
        // rollback, so the check is skipped during an installation.
        let Some(_guard) = self.receiver.try_block_snapshot_install() else { return Ok(()) };

        let end = self.log.raft_log.last().max(entry_id(self.engine.applied()));
        let Some(known) = known else { return Ok(()) };
        if end >= Some(known) || deliberate_bug::is_enabled("takes-back-a-reverted-log") {
            return Ok(());
        }

        let entry_count = end.next_index();
        let acknowledged_count = known.index + 1;
        Err(self.lifecycle.exclusion().raise_alarm(&format!(
            "its log was rolled back to {entry_count} entries after it had acknowledged \
             {acknowledged_count}"
        )))
    }

    /// Rejects a candidate if its log has lost entries or lacks entries that are committed on this
    /// node. This applies even if the candidate's last entry has a later term.
    pub(crate) fn check_candidate(&self, request: &VoteRequest<Types>) -> Result<(), String> {
        let end = request.last_log_id;
        let committed = last_committed(&*self.engine, &self.log_ends, self.id);

        // Log IDs are ordered by term first, so Raft itself would accept a log that ends in a later
        // term although it is too short to contain the committed entries.
        let looks_newer = end > committed;
        let is_too_short = end.next_index() < committed.next_index();
        let lacks_committed = looks_newer && is_too_short;

        let candidate = request.vote.leader_id.voted_for;
        let is_rolled_back = lacks_committed || end < self.log_ends.get(candidate);

        if is_rolled_back && !deliberate_bug::is_enabled("takes-back-a-reverted-log") {
            Err("the candidate lacks committed entries".into())
        } else {
            Ok(())
        }
    }

    /// Rejects entries that would overwrite committed ones. Terms never decrease along a log, so no
    /// entry up to the last committed one can have a later term than that entry. For example, if
    /// entry 10 of term 3 is committed, a correct leader never sends an entry 8 of term 4.
    pub(crate) fn check_entries(
        &self,
        request: &AppendEntriesRequest<Types>,
    ) -> Result<(), String> {
        let Some(committed) = last_committed(&*self.engine, &self.log_ends, self.id) else {
            return Ok(());
        };

        let mut ids =
            request.prev_log_id.iter().chain(request.entries.iter().map(|entry| &entry.log_id));
        let conflicts =
            ids.any(|id| id.index <= committed.index && id.leader_id > committed.leader_id);
        if conflicts { Err("the entries conflict with committed ones".into()) } else { Ok(()) }
    }
}

/// Returns the last entry that this node has and knows to be committed.
fn last_committed(engine: &impl Replica, log_ends: &LogEnds, own_id: u64) -> Option<LogId> {
    if deliberate_bug::is_enabled("takes-back-a-reverted-log") {
        return None;
    }
    entry_id(engine.applied()).max(log_ends.get(own_id))
}
