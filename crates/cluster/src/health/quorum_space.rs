//! Derives from the polls whether a quorum has disk space. Writes must not fill a disk that the
//! quorum needs, because then not even deletes could commit.

use std::sync::Arc;

use kvstore_embedded::replication::Replica;
use kvstore_storage::{DiskShortage, StoreState};

use super::contacts::MemberContact;
use crate::{
    member::LocalMember, raft::quorum_log::ReplicaSpace, transport::node_status::LeaderEligibility,
};

impl<E: Replica> LocalMember<E> {
    /// Updates the limits that apply while this node leads. `logged_bytes` is the amount that the
    /// log had written before the last round of polls.
    pub(super) fn update_quorum_space(&self, logged_bytes: u64) {
        let others = self.other_active_voters();
        let count = self.voters().len();
        // The leader completes the majority.
        let followers_needed = count / 2;

        let low = others.iter().filter(|other| is_low(other)).count();
        let with_space = others.len() - low;
        let is_quorum_low = low > 0 && with_space < followers_needed;
        *self.quorum_shortage.lock() = is_quorum_low.then(|| {
            DiskShortage::WriteDenied(format!(
                "{low} of the cluster's {count} nodes are below their free-space threshold; \
                 deletes are still accepted"
            ))
        });

        // A commit can use the followers with the most space, so the fullest of those is the limit.
        let mut free: Vec<u64> = others.iter().map(|other| other.node.free_bytes).collect();
        free.sort_unstable();
        let limit = free.into_iter().rev().take(followers_needed).min();
        *self.log.replica_space.lock() =
            limit.map(|free_bytes| ReplicaSpace { free_bytes, logged_bytes });
    }

    /// Returns whether the other voters that have disk space form a majority without this node.
    pub(crate) fn have_others_space(&self) -> bool {
        let others = self.other_active_voters();
        others.iter().filter(|other| !is_low(other)).count() > self.voters().len() / 2
    }

    /// Returns the last round's responses from the voters that have not been excluded.
    fn other_active_voters(&self) -> Vec<Arc<MemberContact>> {
        let voters = self.voters();
        let mut contacts = self.contacts.last_round();
        contacts.retain(|contact| {
            voters.contains(&contact.node.id)
                && contact.node.eligibility < LeaderEligibility::Excluded
        });
        contacts
    }
}

fn is_low(contact: &MemberContact) -> bool {
    contact.node.state == StoreState::DiskFull
}
