//! Builds this node's view of the cluster from Raft's membership and the last poll response
//! (*contact*) of each other member. Nothing in this module waits for a disk or a peer.

use std::time::Duration;

use kvstore_embedded::replication::Replica;
use kvstore_storage::{ClusterStatus, MemberRole, MemberStatus, StoreState};
use openraft::async_runtime::WatchReceiver as _;

use crate::{
    member::LocalMember,
    raft::leader::KnownLeader,
    transport::{
        messages::VERSION,
        node_status::{LeaderEligibility, NodeStatus, PeerReport},
    },
};

impl<E: Replica> LocalMember<E> {
    /// Returns this node's view of the cluster.
    pub(crate) fn cluster_status(&self) -> ClusterStatus {
        self.cluster_view(Some(self.health()))
    }

    /// Returns whether a majority of the voters is available, as far as this node can tell.
    pub(crate) fn sees_majority(&self) -> bool {
        self.view_without_own_health().has_majority()
    }

    /// [`Self::health`] depends on the view, so it needs one that does not call it again.
    fn view_without_own_health(&self) -> ClusterStatus {
        self.cluster_view(None)
    }

    fn cluster_view(&self, mut own_health: Option<(StoreState, Option<String>)>) -> ClusterStatus {
        let metrics = self.raft.server_metrics().borrow_watched().clone();
        let voter_sets = metrics.membership_config.membership().get_joint_config().clone();
        // Raft's own view of the leader is out of date while Raft waits for a stalled disk.
        let has_leader = *self.leader.borrow() != KnownLeader::None;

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
        member.is_excluded = self.exclusion.rejection_reason().is_some();
        member.lag = self.contacts.lag(self.engine.applied().number);

        if let Some((state, problem)) = health {
            member.state = Some(state);
            member.problem = problem;
        }
    }

    fn fill_peer_status(&self, member: &mut MemberStatus) {
        let contact = self.contacts.last(member.id);
        member.last_contact = contact.as_ref().map(|contact| contact.at.elapsed());
        member.lag = contact.as_ref().and_then(|contact| self.contacts.lag(contact.node.applied));

        if let Some(contact) = contact
            && member.is_reachable()
        {
            let node = &contact.node;
            member.state = Some(node.state);
            member.is_excluded = node.eligibility == LeaderEligibility::Excluded;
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

    /// Returns this node's response to a poll.
    pub(crate) fn node_status(&self) -> NodeStatus {
        let ClusterStatus { term, nodes, .. } = self.view_without_own_health();
        let peers = nodes.into_iter().filter(|node| node.id != self.id).map(|node| PeerReport {
            is_reachable: node.is_reachable(),
            dial_error: self.peers.dial_error(node.id),
            // This is the last committed entry that the peer is known to have had on disk.
            durable: self.log_ends.get(node.id),
            id: node.id,
            url: node.url,
        });

        let (state, problem) = self.health();
        let (applied, position) = self.state.applied_position();

        NodeStatus {
            id: self.id,
            is_member: !self.log.raft_log.is_new(),
            applied,
            configured_urls: self.configured_urls.clone(),
            cluster_time: self.local_writer().map(|writer| writer.time.underlying_time()),
            cluster: self.cluster_number(),
            members: self.membership().nodes().map(|(id, _)| *id).collect(),
            version: VERSION,
            state,
            problem,
            eligibility: self.eligibility(),
            term,
            wall: self.clock.local_clock.wall(),
            position,
            durable: self.last_durable_entry(),
            peers: peers.collect(),
            sync_delay: self.log.raft_log.sync_delay(),
            free_bytes: self.engine.free_bytes(),
        }
    }
}
