//! `GET /health/` reports the state of this node and its cluster. The check includes a read from
//! the store.

use std::time::Duration;

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_service::{
    ArchiveHealth, BackupHealth, ClusterStatus, MemberStatus, NodeHealth, StoreState,
};
use serde::Serialize;

use super::json_documents::{format_timestamp, json_response};
#[cfg(test)]
use crate::serializers::schemas;
use crate::{
    problem::ApiProblem, request::query::Query, response::Response, state::RequestContext,
};

/// The health of a node.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Health {
    /// `healthy`, `degraded` or `unhealthy`. A degraded node serves reads, but has the problem that
    /// `storage.problem` describes.
    #[cfg_attr(test, schema(example = "healthy"))]
    status: &'static str,
    /// The health of all nodes, as this node sees it.
    cluster: Cluster,
    /// The state of this node's storage.
    storage: Storage,
    /// Omitted if no cache is configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    cache: Option<Cache>,
    /// Omitted if scheduled backups are disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<Backup>,
    /// Omitted if this server does not write an archive. In a cluster, only the leader writes the
    /// archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<Archive>,
}

/// The nodes that replicate the data, or that share a PostgreSQL database.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Cluster {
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
    fn new(health: &NodeHealth, node_url: &str) -> Self {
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

/// The state of the storage backend.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Storage {
    /// The name of the storage backend.
    #[cfg_attr(test, schema(example = "embedded"))]
    backend: &'static str,
    /// `ready`, `disk_full`, `stalled`, `damaged`, `read_only`, `unreachable`, `stopping` or
    /// `failed`.
    #[cfg_attr(test, schema(example = "ready"))]
    state: &'static str,
    /// Explains why the store rejects writes, or reports corrupt data, a wrong clock or a background
    /// job that keeps failing. Omitted if there is no problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    /// How far the store clock is ahead of this machine's system clock, or behind it if negative.
    /// Omitted if they agree to within 5 seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    clock_ahead_seconds: Option<i64>,
    /// The latency of a small test read in milliseconds, or null if the read failed.
    latency_ms: Option<f64>,
    /// The revision of the last write that this node has applied.
    applied_revision: u64,
    /// The free space on the disk of the data directory, or null on PostgreSQL.
    disk_free_bytes: Option<u64>,
    /// The disk space that the data uses, or null if it is unknown.
    disk_used_bytes: Option<u64>,
}

/// The cache in front of the storage backend.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Cache {
    /// The name of the cache backend.
    #[cfg_attr(test, schema(example = "redis"))]
    backend: &'static str,
    /// The cache's consistency protocol, which is always `fenced`.
    #[cfg_attr(test, schema(example = "fenced"))]
    mode: &'static str,
    /// `on`, `closed` (the cache is reachable, but its entries are currently not used), or `off`.
    #[cfg_attr(test, schema(example = "on"))]
    state: &'static str,
    /// The latency of the last request to the cache in milliseconds, or null if the cache is off.
    latency_ms: Option<f64>,
}

/// The state of scheduled backups.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Backup {
    /// The start time of the last successful backup, or null if there is none.
    #[cfg_attr(test, schema(example = "2026-11-22T21:00:00.000000Z"))]
    last: Option<String>,
    /// The age of the last successful backup in seconds.
    age_seconds: Option<u64>,
    /// Whether the last backup attempt failed. The server log contains the reason.
    failed: bool,
}

impl Backup {
    fn new(health: BackupHealth) -> Self {
        Self {
            last: health.last.map(format_timestamp),
            age_seconds: health.age.map(|age| age.as_secs()),
            failed: health.has_failed,
        }
    }
}

/// The state of the continuous archive.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Archive {
    /// How far the archive lags behind the store, in seconds and rounded up. It is 0 if all writes
    /// are archived.
    behind_seconds: u64,
    /// The store can be restored to any point since this time. Null until the first snapshot is
    /// complete.
    #[cfg_attr(test, schema(example = "2026-11-22T21:00:00.000000Z"))]
    restorable_since: Option<String>,
    /// When the newest usable snapshot was taken, or null if there is none.
    #[cfg_attr(test, schema(example = "2026-11-29T21:00:00.000000Z"))]
    last_snapshot_at: Option<String>,
    /// Whether a snapshot that an operator requested is still in progress.
    snapshot_requested: bool,
    /// A description of the archive's problems and how to fix them, or null if there are none.
    problem: Option<String>,
    /// A stable name for each current problem: `upload`, `slow`, `snapshot`, `no_snapshot`,
    /// `retention`, `verification`, `objects_lost` or `missing_writes`.
    problem_kinds: Vec<&'static str>,
}

impl Archive {
    fn new(health: ArchiveHealth) -> Self {
        let mut behind_seconds = health.lag.as_secs();
        if health.lag.subsec_nanos() > 0 {
            behind_seconds += 1;
        }

        Self {
            behind_seconds,
            restorable_since: health.restorable_since.map(format_timestamp),
            last_snapshot_at: health.last_snapshot_at.map(format_timestamp),
            snapshot_requested: health.snapshot_requested,
            problem: health.problem,
            problem_kinds: health.problem_kinds,
        }
    }
}

/// Get the node's health
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/health/",
    tag = "operation",
    security(()),
    responses(
        (status = 200, description = "The node can serve requests", body = Health, examples(
            ("healthy" = (summary = "A healthy single node", value = json!(example(true)))),
        )),
        (status = 503, description = "The node cannot serve requests", content(
            (Health = "application/json", examples(("unhealthy" = (summary = "A node whose store has failed", value = json!(example(false)))))),
            (schemas::Problem = "application/problem+json"),
        )),
    ),
))]
pub(crate) async fn health(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;

    let health = api.session.health().await;
    let can_serve = health.can_serve();
    let has_no_problem = health.status.state == StoreState::Ready && !health.has_warning;
    let (status_code, status) = if !can_serve {
        (StatusCode::SERVICE_UNAVAILABLE, "unhealthy")
    } else if has_no_problem {
        (StatusCode::OK, "healthy")
    } else {
        (StatusCode::OK, "degraded")
    };

    let document = Health {
        status,
        cluster: Cluster::new(&health, &api.options.node_url),
        storage: Storage {
            backend: health.status.backend,
            state: health.status.state.as_str(),
            problem: health.status.problem,
            clock_ahead_seconds: health.clock_ahead_seconds,
            latency_ms: health.probe.map(millis),
            applied_revision: health.status.applied.0,
            disk_free_bytes: health.status.disk_free_bytes,
            disk_used_bytes: health.status.disk_used_bytes,
        },
        cache: health.status.cache.map(|cache| Cache {
            backend: cache.backend,
            mode: "fenced",
            state: cache.state,
            latency_ms: cache.latency.map(millis),
        }),
        backup: health.backup.map(Backup::new),
        archive: health.archive.map(Archive::new),
    };
    Ok(json_response(status_code, &document))
}

fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Converts a duration to milliseconds with microsecond precision.
fn millis(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

/// Returns an example response for the OpenAPI document.
#[cfg(test)]
fn example(healthy: bool) -> Health {
    let url = "http://127.0.0.1:8000/kv-store/v1";
    let state = if healthy { "ready" } else { "failed" };

    Health {
        status: if healthy { "healthy" } else { "unhealthy" },
        cluster: Cluster {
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
        },
        storage: Storage {
            backend: "embedded",
            state,
            problem: None,
            clock_ahead_seconds: None,
            latency_ms: healthy.then_some(0.012),
            applied_revision: 42,
            disk_free_bytes: Some(52_428_800_000),
            disk_used_bytes: Some(1_048_576),
        },
        cache: None,
        backup: None,
        archive: None,
    }
}
