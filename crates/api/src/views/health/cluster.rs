//! The `cluster` field of a health response, which describes all nodes as this node sees them.

use kvstore_service::{ClusterStatus, MemberStatus, NodeHealth, StoreState};
use serde::Serialize;

/// The nodes that replicate the data, or that share a PostgreSQL database.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Cluster {
    /// Whether kvstore replicates the data. This is false with PostgreSQL because the database
    /// handles replication.
    replication_enabled: bool,
    /// The number of nodes, including this one.
    total_nodes: u32,
    /// The number of healthy nodes.
    healthy_nodes: u32,
    /// The number of nodes that are not healthy.
    unhealthy_nodes: u32,
    /// The number of nodes that must be available for writes.
    required_for_quorum: u32,
    /// Whether enough nodes are available. With PostgreSQL, one healthy node is enough.
    has_quorum: bool,
    /// Whether this node can currently accept writes.
    can_accept_writes: bool,
    /// Whether the other nodes continue to serve requests if one node fails.
    automatic_failover_enabled: bool,
    /// The URL of the node that orders writes. Null if a cluster currently has no leader, and
    /// always null with PostgreSQL, where all nodes write independently.
    leader: Option<String>,
    /// This node's role: `leader`, `follower`, `learner` (receiving data but not yet a voter), or
    /// `alone` (a single node). Omitted if several nodes share a PostgreSQL database.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(example = "alone"))]
    role: Option<&'static str>,
    /// This node's ID. Present only in a Raft cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// The Raft term, which increases with each election. Present only in a Raft cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
    /// The number of additional nodes that can fail before writes become unavailable. Present only
    /// in a Raft cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes_to_spare: Option<u32>,
    /// All nodes, starting with the one that sent this response.
    nodes: Vec<Node>,
}

impl Cluster {
    pub(super) fn new(health: &NodeHealth, node_url: &str) -> Self {
        match &health.status.cluster {
            Some(status) => Self::replicated(status, health),
            None => Self::unreplicated(health, node_url),
        }
    }

    /// Builds the status of a single node, or of the nodes that share a PostgreSQL database.
    fn unreplicated(health: &NodeHealth, node_url: &str) -> Self {
        let can_serve = health.can_serve();
        let this_node = Node::new(node_url.to_owned(), can_serve, health.status.state.as_str());
        let others = health
            .others
            .states()
            .map(|(url, state)| Node::new(url.to_owned(), state.can_serve(), state.as_str()));
        let nodes: Vec<_> = std::iter::once(this_node).chain(others).collect();

        let healthy = nodes.iter().filter(|node| node.healthy).count();
        let is_single_node = nodes.len() == 1;
        // With PostgreSQL, no leader is reported, because nodes that are not listed here may write
        // to the same database.
        let is_leader = is_single_node && health.status.backend != "postgres";

        Self {
            replication_enabled: false,
            total_nodes: saturating_u32(nodes.len()),
            healthy_nodes: saturating_u32(healthy),
            unhealthy_nodes: saturating_u32(nodes.len() - healthy),
            required_for_quorum: 1,
            has_quorum: healthy > 0,
            can_accept_writes: health.can_accept_writes(),
            automatic_failover_enabled: !is_single_node,
            leader: is_leader.then(|| node_url.to_owned()),
            role: is_single_node.then_some("alone"),
            id: None,
            term: None,
            nodes_to_spare: None,
            nodes,
        }
    }

    /// Builds the status of a Raft cluster.
    fn replicated(status: &ClusterStatus, health: &NodeHealth) -> Self {
        // The first member is this node, whose health is known locally.
        let mut members = status.nodes.iter();
        let this_node = members.next();
        let mut nodes = Vec::with_capacity(status.nodes.len());
        if let Some(member) = this_node {
            nodes.push(Node::from_member(member, health.can_serve(), Some(health.status.state)));
        }
        for member in members {
            let is_healthy = member.state.is_some_and(StoreState::serves_reads);
            nodes.push(Node::from_member(member, is_healthy, member.state));
        }

        let healthy = nodes.iter().filter(|node| node.healthy).count();
        Self {
            replication_enabled: true,
            total_nodes: saturating_u32(nodes.len()),
            healthy_nodes: saturating_u32(healthy),
            unhealthy_nodes: saturating_u32(nodes.len() - healthy),
            required_for_quorum: saturating_u32(status.quorum()),
            has_quorum: status.leader().is_some(),
            can_accept_writes: health.can_accept_writes() && status.leader().is_some(),
            automatic_failover_enabled: true,
            leader: status.leader().map(|leader| format!("{}/kv-store/v1", leader.url)),
            role: this_node.map(|this_node| this_node.role.as_str()),
            id: this_node.map(|this_node| format!("{:016x}", this_node.id)),
            term: Some(status.term),
            nodes_to_spare: Some(saturating_u32(status.failure_tolerance())),
            nodes,
        }
    }
}

/// The health of one node.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Node {
    /// The node's URL.
    url: String,
    /// Whether the node is healthy.
    healthy: bool,
    /// One of the values of `storage.state`. For another node, it can also be `not_asked` (not
    /// probed yet), `silent` (not responding), or `foreign` (a different service or store
    /// responded). Other nodes are probed every two seconds.
    #[cfg_attr(test, schema(example = "ready"))]
    state: &'static str,
    /// The node's role, with the same values as `cluster.role`. Present only in a Raft cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<&'static str>,
    /// The number of log entries that the node has not applied yet. Present only in a Raft cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag: Option<u64>,
    /// The time since the node last responded in milliseconds. Present only in a Raft cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_contact_ms: Option<u64>,
    /// Whether this node can reach the listed node. Present only in a Raft cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    reachable: Option<bool>,
    /// A description of the node's problem and how to fix it. Omitted if there is no problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl Node {
    const fn new(url: String, healthy: bool, state: &'static str) -> Self {
        Self {
            url,
            healthy,
            state,
            role: None,
            lag: None,
            last_contact_ms: None,
            reachable: None,
            problem: None,
        }
    }

    /// Describes a member of a Raft cluster. `state` is `None` if the member does not respond.
    fn from_member(member: &MemberStatus, healthy: bool, state: Option<StoreState>) -> Self {
        Self {
            url: format!("{}/kv-store/v1", member.url),
            healthy,
            state: state.map_or("silent", StoreState::as_str),
            role: Some(member.role.as_str()),
            lag: member.lag,
            last_contact_ms: member
                .last_contact
                .map(|last| u64::try_from(last.as_millis()).unwrap_or(u64::MAX)),
            reachable: Some(member.is_reachable()),
            problem: member.problem.clone(),
        }
    }
}

fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
impl Cluster {
    /// Returns a single node for the examples in the OpenAPI document.
    pub(super) fn example(healthy: bool, state: &'static str) -> Self {
        let url = "http://127.0.0.1:8000/kv-store/v1";
        Self {
            replication_enabled: false,
            total_nodes: 1,
            healthy_nodes: u32::from(healthy),
            unhealthy_nodes: u32::from(!healthy),
            required_for_quorum: 1,
            has_quorum: healthy,
            can_accept_writes: healthy,
            automatic_failover_enabled: false,
            leader: Some(url.to_owned()),
            role: Some("alone"),
            id: None,
            term: None,
            nodes_to_spare: None,
            nodes: vec![Node::new(url.to_owned(), healthy, state)],
        }
    }
}
