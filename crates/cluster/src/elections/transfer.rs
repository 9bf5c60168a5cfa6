//! Transfers leadership at shutdown, at an operator's request, and when the leader cannot write or
//! cannot be reached. A slow disk does not trigger a transfer, because an election on slow disks is
//! worse than slow writes. Raft's safety does not depend on this module.

use std::sync::Arc;

use kvstore_embedded::replication::Replica;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::sleep;

use crate::{
    health::{node_health::NodeHealth, poll_replies::PollReplies, poller::Poller},
    raft::{
        members::Members,
        state_machine::Raft,
        timing::{POLL_INTERVAL, RaftTiming},
    },
    resources::Resources,
    role::leadership::Leadership,
    transport::node_status::{LeaderEligibility, NodeStatus},
};

/// The maximum number of entries that a successor may lack. The leader accepts no writes until the
/// successor has caught up.
const LAG_MAX: u64 = 16;

/// A voter that could become the next leader.
#[derive(Clone, Copy)]
struct Successor {
    id: u64,
    /// The number of entries that the voter lacks.
    lag: u64,
}

/// Chooses a successor, and asks Raft to hand the leadership to it.
pub(crate) struct LeaderTransfer<E: Replica> {
    id: u64,
    raft: Raft,
    members: Members,
    timing: RaftTiming,
    leadership: Arc<Leadership<E>>,
    poll_replies: Arc<PollReplies>,
    node_health: Arc<NodeHealth<E>>,
    poller: Arc<Poller<E>>,
}

impl<E: Replica> LeaderTransfer<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        leadership: &Arc<Leadership<E>>,
        poll_replies: &Arc<PollReplies>,
        node_health: &Arc<NodeHealth<E>>,
        poller: &Arc<Poller<E>>,
    ) -> Self {
        Self {
            id: resources.id,
            raft: resources.raft.clone(),
            members: resources.members.clone(),
            timing: resources.timing,
            leadership: Arc::clone(leadership),
            poll_replies: Arc::clone(poll_replies),
            node_health: Arc::clone(node_health),
            poller: Arc::clone(poller),
        }
    }

    /// Transfers leadership whenever two consecutive checks find a node that is healthier than this
    /// one and whose disk is fast enough.
    pub(crate) async fn run_when_impaired(&self) {
        loop {
            if self.check_after_pause().await.is_some()
                && let Some(successor) = self.check_after_pause().await
            {
                self.transfer_to_healthier(successor.id).await;
            }
        }
    }

    async fn check_after_pause(&self) -> Option<Successor> {
        sleep(POLL_INTERVAL * 2).await;
        self.healthier_successor()
    }

    async fn transfer_to_healthier(&self, id: u64) {
        let to = format!("{id:016x}");
        let (_, problem) = self.node_health.report();
        tracing::warn!(to, problem, "transferring leadership to a healthier node");
        self.hand_over(id).await;
    }

    /// Transfers leadership to the best other node, if this node is the leader.
    pub(crate) async fn to_best_successor(&self) {
        if !self.raft.is_leader() {
            return;
        }

        let replies = self.poller.poll_all().await;
        let nodes = replies.iter().map(|reply| &reply.node);
        let Some(successor) = self.best_successor(nodes) else { return };

        let new_leader = self.hand_over(successor.id).await;
        if new_leader.is_none() {
            tracing::info!(
                "no other node has taken over leadership yet, so the cluster will hold an election"
            );
        }
    }

    /// Transfers leadership to the node that an operator has chosen, or returns the reason why that
    /// failed.
    pub(crate) async fn to_chosen_node(&self, id: u64) -> Result<(), String> {
        if id == self.id {
            return Ok(());
        }
        if !self.members.voters().contains(&id) {
            return Err(format!("there is no voter with ID {id:016x} in this cluster"));
        }

        let reply = self.poller.poll_all().await.into_iter().find(|reply| reply.node.id == id);
        let node = &reply.ok_or_else(|| format!("node {id:016x} is not responding"))?.node;

        // A lower eligibility value is better.
        let is_as_healthy = node.eligibility <= self.node_health.eligibility();
        let successor =
            if is_as_healthy { self.best_successor(std::iter::once(node)) } else { None };
        let Some(Successor { lag, .. }) = successor else {
            return Err(format!(
                "node {id:016x} is not eligible to become the leader: {}",
                node.problem.as_deref().unwrap_or("it is starting up or shutting down")
            ));
        };
        if lag > LAG_MAX {
            return Err(format!(
                "node {id:016x} is {lag} entries behind; try again once it has caught up"
            ));
        }

        let new_leader = self.hand_over(id).await;
        if new_leader != Some(id) {
            return Err(format!(
                "node {id:016x} did not become the leader in time; see `kvstore cluster status`"
            ));
        }
        Ok(())
    }

    /// Transfers leadership and returns the new leader, if one emerges in time. The leader sends no
    /// heartbeats during a transfer, so a failed transfer leads to an election (`timer.rs`).
    async fn hand_over(&self, to: u64) -> Option<u64> {
        self.raft.trigger().transfer_leader(to).await.ok()?;

        let wait = self.raft.wait(Some(self.timing.request() / 2));
        let transferred = wait.metrics(
            |metrics| metrics.current_leader.is_some_and(|leader| leader != self.id),
            "another leader",
        );
        transferred.await.ok()?.current_leader
    }

    /// Returns a node that is healthier than this one and can take over now, if this node leads.
    fn healthier_successor(&self) -> Option<Successor> {
        // A lower eligibility value is better.
        let own_eligibility = self.node_health.eligibility();
        let replies = self.poll_replies.last_round();
        let healthier = replies.iter().map(|reply| &reply.node).filter(|node| {
            node.eligibility < own_eligibility && self.timing.tolerates_sync_delay(node.sync_delay)
        });

        let best = self.best_successor(healthier)?;
        if best.lag <= LAG_MAX && self.leadership.is_leader() { Some(best) } else { None }
    }

    /// Returns the best successor among the voters in `nodes`. Returns `None` if there is none or
    /// if this node is not the leader.
    fn best_successor<'a>(&self, nodes: impl Iterator<Item = &'a NodeStatus>) -> Option<Successor> {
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
