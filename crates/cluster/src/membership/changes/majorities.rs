//! Checks that the cluster can complete a change of its voters before the leader starts it.
//!
//! During the change, Raft needs a majority of both the old and the new voters (joint consensus).
//! Without both, the cluster would stop accepting writes.

use std::{collections::BTreeSet, sync::Arc};

use kvstore_embedded::replication::Replica;
use kvstore_storage::StoreState;

use crate::{
    health::contacts::MemberContact,
    member::LocalMember,
    raft_types::StoredMembership,
    transport::node_status::{LeaderEligibility, NodeStatus},
};

#[derive(Clone, Copy)]
pub(crate) struct VoterChange<'a> {
    pub(crate) added: &'a [u64],
    pub(crate) removed: Option<u64>,
}

impl VoterChange<'_> {
    fn apply_to(self, current: Option<&BTreeSet<u64>>) -> BTreeSet<u64> {
        let mut voters = current.cloned().unwrap_or_default();
        voters.extend(self.added);
        if let Some(removed) = self.removed {
            voters.remove(&removed);
        }
        voters
    }
}

impl<E: Replica> LocalMember<E> {
    /// Fails unless a majority of the current voters responds.
    pub(super) async fn check_current_majority(&self) -> Result<(), String> {
        self.check_majorities(VoterChange { added: &[], removed: None }).await
    }

    /// Fails unless majorities of both the current and the resulting voters respond.
    pub(super) async fn check_majorities(&self, change: VoterChange<'_>) -> Result<(), String> {
        let members = self.membership();
        let replies = self.poll_all().await;

        // While another change is in progress, there are two sets, and the last is the newer one.
        let voter_sets = members.membership().get_joint_config();
        for voters in voter_sets {
            self.check_majority(&members, voters, &replies, can_commit_change)?;
        }

        let resulting = change.apply_to(voter_sets.last());
        if voter_sets.last() != Some(&resulting) {
            self.check_majority(&members, &resulting, &replies, can_write)?;
        }
        Ok(())
    }

    /// Fails unless a majority of `voters` has replied with a status that satisfies `is_usable`.
    /// This node always counts as available.
    fn check_majority(
        &self,
        members: &StoredMembership,
        voters: &BTreeSet<u64>,
        replies: &[Arc<MemberContact>],
        is_usable: fn(&NodeStatus) -> bool,
    ) -> Result<(), String> {
        let mut unavailable = Vec::new();
        for id in voters.iter().filter(|id| **id != self.id) {
            let is_available =
                replies.iter().any(|reply| reply.node.id == *id && is_usable(&reply.node));
            if !is_available {
                let url = members.get_node(id).map_or("unknown", |node| &node.addr);
                unavailable.push(format!("{id:016x} ({url})"));
            }
        }

        if unavailable.len() * 2 >= voters.len() {
            return Err(format!(
                "the change needs {} of {} nodes, but these are not responding or cannot write: \
                 {}. Bring them back, or replace or remove them first",
                voters.len() / 2 + 1,
                voters.len(),
                unavailable.join(", ")
            ));
        }
        Ok(())
    }
}

/// A node with corrupt data still acknowledges entries for a while, which may be long enough.
fn can_commit_change(node: &NodeStatus) -> bool {
    can_write(node) || node.state == StoreState::Corrupt
}

fn can_write(node: &NodeStatus) -> bool {
    // Eligibility is ordered from best to worst.
    node.eligibility < LeaderEligibility::CannotWrite
}
