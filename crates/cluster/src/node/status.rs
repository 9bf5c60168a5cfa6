//! Combines what the components know into reports: for other nodes, for operators and for the
//! archiver. Nothing in this module waits for a disk or a peer.

use kvstore_embedded::replication::Replica;
use kvstore_storage::{ArchiveRole, ClusterStatus};

use super::LocalMember;
use crate::{
    raft::log_ends::last_durable_entry,
    resources::Resources,
    transport::{
        messages::VERSION,
        node_status::{NodeStatus, PeerReport},
    },
};

impl<E: Replica> LocalMember<E> {
    /// Returns this node's reply to a poll.
    pub(super) fn node_status(&self) -> NodeStatus {
        let Resources { id, engine, raft, log, state, members, peers, log_ends, clock, .. } =
            &self.resources;

        let ClusterStatus { term, nodes, .. } = self.health.view.without_own_health();
        let reports = nodes.into_iter().filter(|node| node.id != *id).map(|node| PeerReport {
            is_reachable: node.is_reachable(),
            dial_error: peers.dial_error(node.id),
            durable: log_ends.get(node.id),
            id: node.id,
            url: node.url,
        });

        let (store_state, problem) = self.health.node_health.report();
        let (applied, position) = state.applied_position();

        NodeStatus {
            id: *id,
            is_member: !log.raft_log.is_new(),
            applied,
            configured_urls: self.membership.formation.configured_urls().to_vec(),
            cluster_time: self
                .leadership
                .serving_writer()
                .map(|writer| writer.time.underlying_time()),
            cluster: log.cluster_number(),
            members: members.current().nodes().map(|(id, _)| *id).collect(),
            version: VERSION,
            state: store_state,
            problem,
            eligibility: self.health.node_health.eligibility(),
            term,
            wall: clock.local_clock.wall(),
            position,
            durable: last_durable_entry(raft),
            peers: reports.collect(),
            sync_delay: log.raft_log.sync_delay(),
            free_bytes: engine.free_bytes(),
            cache_settings: self.resources.cache_settings.clone(),
        }
    }

    /// Returns this node's view of the cluster.
    pub(super) fn cluster_status(&self) -> ClusterStatus {
        self.health.view.build(Some(self.health.node_health.report()))
    }

    /// Decides whether this node is the one that uploads to the archive.
    pub(super) fn archive_role(&self) -> ArchiveRole {
        // A former leader whose disk has stalled only learns about its successor by polling the
        // other members. The successor is recognized by the cluster time in its reply, because only
        // a leader sends that field.
        let has_successor = self.health.poll_replies.last_round().iter().any(|other| {
            other.node.cluster_time.is_some()
                && other.node.term >= self.resources.log.raft_log.term()
        });
        let follows_another_node = has_successor || self.leadership.has_remote_leader();

        if self.leadership.serving_writer().is_some() {
            return ArchiveRole::Leader;
        }
        if self.lifecycle.exclusion().rejection_reason().is_some() {
            return ArchiveRole::Follower;
        }

        // A leader that has resigned keeps archiving until it exits, because its successor may
        // be stopped next.
        let has_resigned = self.lifecycle.has_resigned();
        if follows_another_node && !has_resigned {
            ArchiveRole::Follower
        } else {
            ArchiveRole::Unknown
        }
    }
}
