//! `GET /health/` reports the state of this node and its cluster. The check includes a read from
//! the store.

mod backups;
mod cluster;

use std::time::Duration;

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_service::StoreState;
use serde::Serialize;

use self::{
    backups::{Archive, Backup},
    cluster::Cluster,
};
use super::json_documents::json_response;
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
    /// The maximum size of a value on this node.
    #[cfg_attr(test, schema(example = 16_777_216))]
    max_value_bytes: usize,
    /// The maximum size of a request body on this node.
    #[cfg_attr(test, schema(example = 67_108_864))]
    max_body_bytes: usize,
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
        max_value_bytes: api.session.limits().value_bytes_max,
        max_body_bytes: api.session.limits().body_bytes_max,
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

/// Converts a duration to milliseconds with microsecond precision.
fn millis(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

/// Returns an example response for the OpenAPI document.
#[cfg(test)]
fn example(healthy: bool) -> Health {
    let state = if healthy { "ready" } else { "failed" };

    Health {
        status: if healthy { "healthy" } else { "unhealthy" },
        cluster: Cluster::example(healthy, state),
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
        max_value_bytes: kvstore_types::limits::VALUE_BYTES_MAX_DEFAULT,
        max_body_bytes: kvstore_types::limits::BODY_BYTES_MAX_DEFAULT,
        cache: None,
        backup: None,
        archive: None,
    }
}
