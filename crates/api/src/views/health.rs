//! `GET /health/`: the state of this node and of the cluster, asked through the whole data tier.

use std::time::Duration;

use axum::extract::Request;
use http::StatusCode;
use kvstore_service::{ArchiveHealth, BackupHealth, ClusterStatus, StoreState};
use kvstore_types::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

use crate::{
    problem::Problem,
    request::query::Query,
    response::{Response, headers},
    serializers::{schemas, time::write_time},
    state::Api,
};

/// The state of a node.
#[derive(Serialize, ToSchema)]
pub(crate) struct Health {
    /// `healthy`, `degraded` where it reads but refuses some writes, or `unhealthy`.
    #[schema(example = "healthy")]
    status: &'static str,
    cluster: Cluster,
    storage: Storage,
    /// Left out where there is no cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    cache: Option<Cache>,
    /// Left out where the server makes no backups by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<Backup>,
    /// Left out where the server writes no archive. In a cluster the leader does.
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<Archive>,
}

/// The nodes that hold the data together, or that serve from one database.
#[derive(Serialize, ToSchema)]
struct Cluster {
    /// Whether kvstore replicates the data. Over PostgreSQL it does not: that is the database's work.
    replication_enabled: bool,
    total_nodes: u32,
    healthy_nodes: u32,
    unhealthy_nodes: u32,
    required_for_quorum: u32,
    has_quorum: bool,
    can_accept_writes: bool,
    /// Whether the other nodes go on when one of them ends.
    automatic_failover_enabled: bool,
    /// The URL of the node that orders writes; null where several do, each for itself, over one database, and where a cluster has none now.
    leader: Option<String>,
    /// What this node does: `leader`, `follower`, `learner` (it is given the data, and has no voice yet), or `alone`. Left out over one database.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = "alone")]
    role: Option<&'static str>,
    /// The number of this node, and the term of the leader, which grows with each election. Left out where kvstore does not replicate.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
    /// How many more nodes may fail before writes stop. Left out where kvstore does not replicate.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes_to_spare: Option<u32>,
    /// This node comes first.
    nodes: Vec<Node>,
}

impl Cluster {
    fn new(health: &kvstore_service::Health, node_url: &str) -> Self {
        if let Some(status) = &health.status.cluster {
            return Self::replicated(status, health);
        }
        let can_serve = health.can_serve();
        let this_node = Node::new(node_url.to_owned(), can_serve, health.status.state.as_str());
        let others = health
            .others
            .states()
            .map(|(url, state)| Node::new(url.to_owned(), state.can_serve(), state.as_str()));
        let nodes: Vec<_> = std::iter::once(this_node).chain(others).collect();
        let count = |nodes: usize| u32::try_from(nodes).unwrap_or(u32::MAX);
        let healthy = nodes.iter().filter(|node| node.healthy).count();
        let is_single_node = nodes.len() == 1;
        Self {
            replication_enabled: false,
            total_nodes: count(nodes.len()),
            healthy_nodes: count(healthy),
            unhealthy_nodes: count(nodes.len() - healthy),
            required_for_quorum: 1,
            has_quorum: healthy > 0,
            can_accept_writes: health.can_accept_writes(),
            automatic_failover_enabled: !is_single_node,
            leader: is_single_node.then(|| node_url.to_owned()),
            role: is_single_node.then_some("alone"),
            id: None,
            term: None,
            nodes_to_spare: None,
            nodes,
        }
    }

    /// Nodes that replicate the data.
    fn replicated(status: &ClusterStatus, health: &kvstore_service::Health) -> Self {
        let nodes = status.nodes.iter().enumerate().map(|(index, node)| {
            let is_this_node = index == 0;
            let state = if is_this_node { Some(health.status.state) } else { node.state };
            let healthy = if is_this_node {
                health.can_serve()
            } else {
                state.is_some_and(StoreState::serves_reads)
            };
            Node {
                role: Some(node.role.as_str()),
                lag: node.lag,
                last_contact_ms: node
                    .last_contact
                    .map(|last| u64::try_from(last.as_millis()).unwrap_or(u64::MAX)),
                reachable: Some(node.is_reachable()),
                problem: node.problem.clone(),
                ..Node::new(
                    format!("{}/kv-store/v1", node.url),
                    healthy,
                    state.map_or("silent", StoreState::as_str),
                )
            }
        });
        let nodes: Vec<_> = nodes.collect();
        let count = |nodes: usize| u32::try_from(nodes).unwrap_or(u32::MAX);
        let healthy = nodes.iter().filter(|node| node.healthy).count();
        let this_node = status.nodes.first();
        Self {
            replication_enabled: true,
            total_nodes: count(nodes.len()),
            healthy_nodes: count(healthy),
            unhealthy_nodes: count(nodes.len() - healthy),
            required_for_quorum: count(status.quorum()),
            has_quorum: status.leader().is_some(),
            can_accept_writes: health.can_accept_writes() && status.leader().is_some(),
            automatic_failover_enabled: true,
            leader: status.leader().map(|leader| format!("{}/kv-store/v1", leader.url)),
            role: this_node.map(|this_node| this_node.role.as_str()),
            id: this_node.map(|this_node| format!("{:016x}", this_node.id)),
            term: Some(status.term),
            nodes_to_spare: Some(count(status.failure_tolerance())),
            nodes,
        }
    }
}

/// One node.
#[derive(Serialize, ToSchema)]
struct Node {
    url: String,
    healthy: bool,
    /// As `storage.state`; of another node also `not_asked`, `silent`, or `foreign` where something else answers. It is asked every
    /// two seconds.
    #[schema(example = "ready")]
    state: &'static str,
    /// Of a node that replicates: as `cluster.role`; entries of the log that it has still to apply; and how long ago it answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lag: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_contact_ms: Option<u64>,
    /// Of a node that replicates: whether it answers this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    reachable: Option<bool>,
    /// What is wrong with it, and what to do. Left out where nothing is.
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
}

/// The data tier.
#[derive(Serialize, ToSchema)]
struct Storage {
    /// The backend's name.
    #[schema(example = "embedded")]
    backend: &'static str,
    /// `ready`, `disk_full`, `stalled`, `damaged`, `read_only`, `unreachable`, `stopping` or `failed`.
    #[schema(example = "ready")]
    state: &'static str,
    /// Why it refuses writes though it reads, and what to do. Left out where it takes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    /// How long a small read took; null where it failed.
    latency_ms: Option<f64>,
    applied_revision: u64,
    disk_free_bytes: Option<u64>,
    disk_used_bytes: Option<u64>,
}

/// The cache before the data tier.
#[derive(Serialize, ToSchema)]
struct Cache {
    /// What keeps the entries.
    #[schema(example = "redis")]
    backend: &'static str,
    /// How it stays right; there is one way.
    #[schema(example = "fenced")]
    mode: &'static str,
    /// `on`, `closed` (it works, but entries do not count now) or `off`.
    #[schema(example = "on")]
    state: &'static str,
    /// How long it took to answer when it was last asked; null where it is off.
    latency_ms: Option<f64>,
}

/// The backups that the server makes by itself.
#[derive(Serialize, ToSchema)]
struct Backup {
    /// When the last sound one was begun; null where there is none.
    #[schema(example = "2026-11-22T21:00:00.000000Z")]
    last: Option<String>,
    /// How long ago that was.
    age_seconds: Option<u64>,
    /// Whether the last try failed; the server's log says why.
    failed: bool,
}

impl Backup {
    fn new(health: BackupHealth) -> Self {
        Self {
            last: health.last.map(time_text),
            age_seconds: health.age.map(|age| age.as_secs()),
            failed: health.has_failed,
        }
    }
}

/// The continuous archive.
#[derive(Serialize, ToSchema)]
struct Archive {
    /// For how long a restore has lacked writes, rounded up; 0 where it would have all.
    behind_seconds: u64,
    /// From this time on every moment can be restored; null until a snapshot is whole.
    #[schema(example = "2026-11-22T21:00:00.000000Z")]
    restorable_since: Option<String>,
    /// When the newest usable snapshot was taken, or null if there is none.
    #[schema(example = "2026-11-29T21:00:00.000000Z")]
    last_snapshot_at: Option<String>,
    /// Whether a snapshot that an operator requested is still in progress.
    snapshot_requested: bool,
    /// What is wrong, and what to do; null where nothing is.
    problem: Option<String>,
    /// A stable name for each current problem: `upload`, `slow`, `snapshot`, `no_snapshot`, `retention`, `verification`, `objects_lost` or
    /// `missing_writes`.
    problem_kinds: Vec<&'static str>,
}

impl Archive {
    fn new(
        ArchiveHealth {
            lag: behind,
            restorable_since,
            last_snapshot_at,
            snapshot_requested,
            problem,
            problem_kinds,
        }: ArchiveHealth,
    ) -> Self {
        let behind_seconds = behind.as_secs() + u64::from(behind.subsec_nanos() > 0);
        let (restorable_since, last_snapshot_at) =
            (restorable_since.map(time_text), last_snapshot_at.map(time_text));
        Self {
            behind_seconds,
            restorable_since,
            last_snapshot_at,
            snapshot_requested,
            problem,
            problem_kinds,
        }
    }
}

fn time_text(time: Timestamp) -> String {
    let mut text = Vec::new();
    write_time(&mut text, time);
    String::from_utf8_lossy(&text).into_owned()
}

/// The node's health
#[utoipa::path(
    get,
    path = "/kv-store/v1/health/",
    tag = "operation",
    security(()),
    responses(
        (status = 200, description = "The node can serve", body = Health, examples(
            ("healthy" = (summary = "A node alone", value = json!(example(true)))),
        )),
        (status = 503, description = "The node can't serve", content(
            (Health = "application/json", examples(("unhealthy" = (summary = "A node whose store has failed", value = json!(example(false)))))),
            (schemas::Problem = "application/problem+json"),
        )),
    ),
)]
pub(crate) async fn health(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    Query::parse(request.uri().query(), &[])?;
    let health = api.service.health().await;
    let can_serve = health.can_serve();
    let (status_code, status) = match health.status.state {
        StoreState::Ready if can_serve => (StatusCode::OK, "healthy"),
        _ if can_serve => (StatusCode::OK, "degraded"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "unhealthy"),
    };
    let document = Health {
        status,
        cluster: Cluster::new(&health, &api.options.node_url),
        storage: Storage {
            backend: health.status.backend,
            state: health.status.state.as_str(),
            problem: health.status.problem,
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
    let bytes = serde_json::to_vec(&document).unwrap_or_default();
    Ok(headers::plain(status_code, "application/json", bytes))
}

/// Milliseconds, to the microsecond.
fn millis(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

/// What the document shows.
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
