//! Reads the membership that is in effect on this node. It may not be committed yet.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver as _;

use super::state_machine::Raft;
use crate::raft_types::StoredMembership;

/// A cheaply cloneable, read-only view of Raft's membership.
#[derive(Clone)]
pub(crate) struct Members {
    /// The ID of this node.
    id: u64,
    raft: Raft,
}

impl Members {
    pub(crate) const fn new(id: u64, raft: Raft) -> Self {
        Self { id, raft }
    }

    /// Returns the membership at this moment.
    pub(crate) fn current(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config)
    }

    pub(crate) fn voters(&self) -> Vec<u64> {
        self.current().voter_ids().collect()
    }

    /// Returns whether the node with this ID is a voter or a learner.
    pub(crate) fn contains(&self, id: u64) -> bool {
        self.current().get_node(&id).is_some()
    }

    /// Returns the ID and URL of every other member.
    pub(crate) fn others(&self) -> Vec<(u64, String)> {
        self.current()
            .nodes()
            .filter(|(id, _)| **id != self.id)
            .map(|(id, node)| (*id, node.addr.clone()))
            .collect()
    }
}
