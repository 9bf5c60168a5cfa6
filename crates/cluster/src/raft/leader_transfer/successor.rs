//! Chooses the voter to which the leader transfers its leadership.

use kvstore_embedded::replication::Replica;
use openraft::async_runtime::WatchReceiver as _;

use crate::{
    member::LocalMember,
    transport::node_status::{LeaderEligibility, NodeStatus},
};

/// The maximum number of entries that a successor may lack. The leader accepts no writes until the
/// successor has caught up.
pub(super) const LAG_MAX: u64 = 16;

/// A voter that could become the next leader.
#[derive(Clone, Copy)]
pub(super) struct Successor {
    pub(super) id: u64,
    /// The number of entries that the voter lacks.
    pub(super) lag: u64,
}

impl<E: Replica> LocalMember<E> {
    /// Returns a node that is healthier than this one and can take over now, if this node leads.
    pub(super) fn healthier_successor(&self) -> Option<Successor> {
        // A lower eligibility value is better.
        let own_eligibility = self.eligibility();
        let contacts = self.contacts.last_round();
        let healthier = contacts.iter().map(|contact| &contact.node).filter(|node| {
            node.eligibility < own_eligibility && self.timing.tolerates_sync_delay(node.sync_delay)
        });

        let best = self.best_successor(healthier)?;
        if best.lag <= LAG_MAX && self.is_leader() { Some(best) } else { None }
    }

    /// Returns the best successor among the voters in `nodes`. Returns `None` if there is none or
    /// if this node is not the leader.
    pub(super) fn best_successor<'a>(
        &self,
        nodes: impl Iterator<Item = &'a NodeStatus>,
    ) -> Option<Successor> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        // Only a leader has this map, which holds the last entry that each node has replicated.
        let matched = metrics.replication?;
        let last_index = metrics.last_log_index?;
        // During a membership change there are two sets of voters, and the last is the new one.
        let voters = metrics.membership_config.membership().get_joint_config().last()?;

        // Eligibility is ordered from best to worst, so this keeps the voters that can write.
        let eligible = nodes.filter(|node| {
            voters.contains(&node.id) && node.eligibility < LeaderEligibility::CannotWrite
        });
        let lags = eligible.filter_map(|node| {
            let last_matched = matched.get(&node.id)?.as_ref()?;
            Some((node, last_index.saturating_sub(last_matched.index)))
        });

        // The criteria are in order of importance, and `false` sorts before `true`.
        let (node, lag) = lags.min_by_key(|(node, lag)| {
            let is_far_behind = *lag > LAG_MAX;
            let has_slow_disk = !self.timing.tolerates_sync_delay(node.sync_delay);
            (is_far_behind, node.eligibility, has_slow_disk, *lag)
        })?;
        Some(Successor { id: node.id, lag })
    }
}
