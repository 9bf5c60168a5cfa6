//! Builds this node's view of the cluster from Raft's membership and the last poll reply of each
//! other member. Nothing in this module waits for a disk or a peer.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::Replica;
use kvstore_storage::{ClusterStatus, MemberRole, MemberStatus, StoreState};
use openraft::async_runtime::WatchReceiver as _;

use super::poll_replies::PollReplies;
use crate::{
    raft::{quorum_log::QuorumLog, state_machine::Raft},
    resources::Resources,
    role::{leadership::Leadership, lifecycle::Lifecycle},
    transport::{node_status::LeaderEligibility, peers::Peers},
};

/// Describes all members. It keeps no state.
pub(crate) struct ClusterView<E: Replica> {
    id: u64,
    engine: Arc<E>,
    raft: Raft,
    log: Arc<QuorumLog>,
    peers: Arc<Peers>,
    lifecycle: Arc<Lifecycle>,
    leadership: Arc<Leadership<E>>,
    poll_replies: Arc<PollReplies>,
    cache_settings: Option<String>,
}

impl<E: Replica> ClusterView<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
        poll_replies: &Arc<PollReplies>,
    ) -> Self {
        Self {
            id: resources.id,
            engine: Arc::clone(&resources.engine),
            raft: resources.raft.clone(),
            log: Arc::clone(&resources.log),
            peers: Arc::clone(&resources.peers),
            lifecycle: Arc::clone(lifecycle),
            leadership: Arc::clone(leadership),
            poll_replies: Arc::clone(poll_replies),
            cache_settings: resources.cache_settings.clone(),
        }
    }

    /// Returns whether a majority of the voters is available, as far as this node can tell.
    pub(super) fn sees_majority(&self) -> bool {
        self.without_own_health().has_majority()
    }

    /// This node's health depends on the view, so it needs a view that leaves that health out.
    pub(crate) fn without_own_health(&self) -> ClusterStatus {
        self.build(None)
    }

    /// Returns the status of all members, in which this node has `own_health`.
    pub(crate) fn build(
        &self,
        mut own_health: Option<(StoreState, Option<String>)>,
    ) -> ClusterStatus {
        let metrics = self.raft.server_metrics().borrow_watched().clone();
        let voter_sets = metrics.membership_config.membership().get_joint_config().clone();
        // Raft's own view of the leader is out of date while Raft waits for a stalled disk.
        let has_leader = self.leadership.has_leader();

        let mut nodes = Vec::new();
        for (&id, node) in metrics.membership_config.nodes() {
            let role = if has_leader && metrics.current_leader == Some(id) {
                MemberRole::Leader
            } else if voter_sets.iter().any(|voters| voters.contains(&id)) {
                MemberRole::Follower
            } else {
                MemberRole::Learner
            };

            let mut member = MemberStatus::not_contacted(id, node.addr.clone(), role);
            if id == self.id {
                self.fill_own_status(&mut member, own_health.take());
            } else {
                self.fill_peer_status(&mut member);
            }
            nodes.push(member);
        }
        // This node comes first.
        nodes.sort_by_key(|node| node.id != self.id);

        let mut status = ClusterStatus { term: self.log.raft_log.term(), nodes, voter_sets };
        // Raft remembers a leader that is unreachable or has lost its majority. `leader` returns
        // `None` for such a node, which is then shown as a follower.
        if status.leader().is_none() {
            for former in status.nodes.iter_mut().filter(|node| node.role == MemberRole::Leader) {
                former.role = MemberRole::Follower;
            }
        }
        status
    }

    fn fill_own_status(
        &self,
        member: &mut MemberStatus,
        health: Option<(StoreState, Option<String>)>,
    ) {
        member.last_contact = Some(Duration::ZERO);
        member.cache_settings.clone_from(&self.cache_settings);
        member.is_excluded = self.lifecycle.exclusion().rejection_reason().is_some();
        member.lag = self.poll_replies.lag(self.engine.applied().number);

        if let Some((state, problem)) = health {
            member.state = Some(state);
            member.problem = problem;
        }
    }

    fn fill_peer_status(&self, member: &mut MemberStatus) {
        let reply = self.poll_replies.last(member.id);
        member.last_contact = reply.as_ref().map(|reply| reply.at.elapsed());
        member.lag = reply.as_ref().and_then(|reply| self.poll_replies.lag(reply.node.applied));

        if let Some(reply) = reply
            && member.is_reachable()
        {
            let node = &reply.node;
            member.state = Some(node.state);
            member.is_excluded = node.eligibility == LeaderEligibility::Excluded;
            member.cache_settings.clone_from(&node.cache_settings);
            member.problem = node.problem.clone();
            if member.problem.is_none() && node.state == StoreState::Stopping {
                member.problem = Some("the node is shutting down".to_owned());
            }
        } else {
            member.problem = Some(match self.peers.dial_error(member.id) {
                Some(cause) => format!("the node is not responding: {cause}"),
                None => "the node is not responding".to_owned(),
            });
        }
    }
}
