//! Derives from the polls whether a quorum has disk space. Writes must not fill a disk that the
//! quorum needs, because then not even deletes could commit.

use std::sync::Arc;

use kvstore_embedded::replication::Replica;
use kvstore_storage::{DiskShortage, StoreState};
use parking_lot::Mutex;

use super::poll_replies::{PollReplies, PollReply};
use crate::{
    raft::{
        members::Members,
        quorum_log::{QuorumLog, ReplicaSpace},
    },
    resources::Resources,
    transport::node_status::LeaderEligibility,
};

/// The limits that the other voters' disks put on this node's writes.
pub(crate) struct QuorumSpace {
    /// Set while some voters are low on disk space and the other responding voters do not form a
    /// majority.
    shortage: Mutex<Option<DiskShortage>>,

    log: Arc<QuorumLog>,
    members: Members,
    poll_replies: Arc<PollReplies>,
}

impl QuorumSpace {
    pub(crate) fn new<E: Replica>(
        resources: &Resources<E>,
        poll_replies: &Arc<PollReplies>,
    ) -> Self {
        Self {
            shortage: Mutex::default(),
            log: Arc::clone(&resources.log),
            members: resources.members.clone(),
            poll_replies: Arc::clone(poll_replies),
        }
    }

    /// Returns the reason why new data must be rejected, if there is one.
    pub(crate) fn shortage(&self) -> Option<DiskShortage> {
        self.shortage.lock().clone()
    }

    /// Updates the limits that apply while this node leads. `logged_bytes` is the amount that the
    /// log had written before the last round of polls.
    pub(super) fn update(&self, logged_bytes: u64) {
        let others = self.other_active_voters();
        let count = self.members.voters().len();
        // The leader completes the majority.
        let followers_needed = count / 2;

        let low = others.iter().filter(|other| is_low(other)).count();
        let with_space = others.len() - low;
        let is_quorum_low = low > 0 && with_space < followers_needed;
        *self.shortage.lock() = is_quorum_low.then(|| {
            DiskShortage::WriteDenied(format!(
                "{low} of the cluster's {count} nodes are below their free-space threshold; \
                 deletes are still accepted"
            ))
        });

        // A commit can use the followers with the most space, so the fullest of those is the limit.
        let mut free: Vec<u64> = others.iter().map(|other| other.node.free_bytes).collect();
        free.sort_unstable();
        let limit = free.into_iter().rev().take(followers_needed).min();
        self.log
            .set_replica_space(limit.map(|free_bytes| ReplicaSpace { free_bytes, logged_bytes }));
    }

    /// Returns whether the other voters that have disk space form a majority without this node.
    pub(crate) fn have_others_space(&self) -> bool {
        let others = self.other_active_voters();
        others.iter().filter(|other| !is_low(other)).count() > self.members.voters().len() / 2
    }

    /// Returns the last round's replies from the voters that have not been excluded.
    fn other_active_voters(&self) -> Vec<Arc<PollReply>> {
        let voters = self.members.voters();
        let mut replies = self.poll_replies.last_round();
        replies.retain(|reply| {
            voters.contains(&reply.node.id) && reply.node.eligibility < LeaderEligibility::Excluded
        });
        replies
    }
}

fn is_low(reply: &PollReply) -> bool {
    reply.node.state == StoreState::DiskFull
}
