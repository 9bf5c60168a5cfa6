//! Probes for supervisors and load balancers: `/livez` for liveness, `/readyz` for readiness, and
//! `/health/leader/` for routing writes to the leader.

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_service::{MemberRole, StoreState};

use crate::{
    problem::ApiProblem,
    response::{Response, headers},
    state::RequestContext,
};

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// Check whether the process is running
#[cfg_attr(test, utoipa::path(
    get,
    path = "/livez",
    tag = "operation",
    security(()),
    responses(
        (status = 200, description = "The process is running", body = String, content_type = "text/plain", examples(
            ("alive" = (summary = "The process is running", value = json!("ok\n"))),
        )),
    ),
))]
pub(crate) async fn livez(_: &RequestContext<'_>, _: Request) -> Result<Response, ApiProblem> {
    Ok(headers::uncacheable(StatusCode::OK, PLAIN_TEXT, "ok\n"))
}

/// Check whether the node is ready
#[cfg_attr(test, utoipa::path(
    get,
    path = "/readyz",
    tag = "operation",
    security(()),
    responses(
        (status = 200, description = "The node can serve requests", body = String, content_type = "text/plain", examples(
            ("ready" = (summary = "The node is ready", value = json!("ready\n"))),
        )),
        (status = 503, description = "The node cannot serve requests. The body contains the state \
            of its store.", body = String, content_type = "text/plain", examples(
            ("stopping" = (summary = "The node is shutting down", value = json!("stopping\n"))),
        )),
    ),
))]
pub(crate) async fn readyz(api: &RequestContext<'_>, _: Request) -> Result<Response, ApiProblem> {
    api.readiness.record_probe();
    if api.readiness.is_shutting_down() {
        return Ok(headers::uncacheable(StatusCode::SERVICE_UNAVAILABLE, PLAIN_TEXT, "stopping\n"));
    }

    let health = api.session.health().await;
    // The store may not have noticed yet that its database hangs.
    let has_failed_probe = health.status.state == StoreState::Ready && !health.can_serve();
    // A node that cannot authenticate callers is not ready, even if its store is.
    if has_failed_probe || !api.session.token_cache().can_admit() {
        return Ok(headers::uncacheable(
            StatusCode::SERVICE_UNAVAILABLE,
            PLAIN_TEXT,
            "unreachable\n",
        ));
    }

    let status = if health.can_serve() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok(headers::uncacheable(status, PLAIN_TEXT, format!("{}\n", health.status.state.as_str())))
}

/// Check whether this node is the leader
///
/// A load balancer can use this probe to send writes only to the cluster's leader. A single node or
/// a node that uses PostgreSQL always reports itself as the leader.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/health/leader/",
    tag = "operation",
    security(()),
    responses(
        (status = 200, description = "This node is the leader", body = String, content_type = "text/plain", examples(
            ("leader" = (summary = "This node is the leader", value = json!("leader\n"))),
        )),
        (status = 503, description = "Another node is the leader, or the cluster has no quorum. \
            The body contains this node's role.", body = String, content_type = "text/plain", examples(
            ("follower" = (summary = "This node is a follower", value = json!("follower\n"))),
        )),
    ),
))]
pub(crate) async fn leads(api: &RequestContext<'_>, _: Request) -> Result<Response, ApiProblem> {
    let status = api.session.health().await.status;
    let (role, is_leader) = match &status.cluster {
        None => (MemberRole::Leader, true),
        Some(cluster) => {
            // The first member is this node. A node that is still waiting to join a cluster is
            // not a leader.
            let role =
                cluster.nodes.first().map_or(MemberRole::Learner, |this_node| this_node.role);
            // `leader` returns `None` unless a majority of the voters is reachable.
            let has_quorum = cluster.leader().is_some();
            (role, role == MemberRole::Leader && has_quorum)
        }
    };

    let code = if is_leader { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok(headers::uncacheable(code, PLAIN_TEXT, format!("{}\n", role.as_str())))
}
