//! `/livez` and `/readyz`: liveness for a supervisor, readiness for a load balancer; and the leader of a cluster, for one that sends writes there.

use axum::extract::Request;
use http::StatusCode;
use kvstore_service::MemberRole;

use crate::{
    problem::Problem,
    response::{Response, headers},
    state::Api,
};

/// Whether the process runs
#[utoipa::path(
    get,
    path = "/livez",
    tag = "operation",
    security(()),
    responses(
        (status = 200, description = "It runs", body = String, content_type = "text/plain", examples(
            ("alive" = (summary = "It runs", value = json!("ok\n"))),
        )),
    ),
)]
pub(crate) async fn livez(_: &Api<'_>, _: Request) -> Result<Response, Problem> {
    Ok(headers::plain(StatusCode::OK, "text/plain; charset=utf-8", "ok\n"))
}

/// Whether the node can serve
#[utoipa::path(
    get,
    path = "/readyz",
    tag = "operation",
    security(()),
    responses(
        (status = 200, description = "It can serve", body = String, content_type = "text/plain", examples(
            ("ready" = (summary = "It can serve", value = json!("ready\n"))),
        )),
        (status = 503, description = "It can't; the text is the state of its store", body = String, content_type = "text/plain", examples(
            ("stopping" = (summary = "It shuts down", value = json!("stopping\n"))),
        )),
    ),
)]
pub(crate) async fn readyz(api: &Api<'_>, _: Request) -> Result<Response, Problem> {
    api.readiness.record_probe();
    if api.readiness.is_shutting_down() {
        return Ok(headers::plain(
            StatusCode::SERVICE_UNAVAILABLE,
            "text/plain; charset=utf-8",
            "stopping\n",
        ));
    }
    let health = api.service.health().await;
    if !api.service.token_cache().can_admit() {
        return Ok(headers::plain(
            StatusCode::SERVICE_UNAVAILABLE,
            "text/plain; charset=utf-8",
            "unreachable\n",
        ));
    }
    let status = if health.can_serve() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok(headers::plain(
        status,
        "text/plain; charset=utf-8",
        format!("{}\n", health.status.state.as_str()),
    ))
}

/// Whether this node orders writes
///
/// For a load balancer that sends writes to the leader of a cluster alone. A node that is alone, or that serves from a database, orders its own.
#[utoipa::path(
    get,
    path = "/kv-store/v1/health/leader/",
    tag = "operation",
    security(()),
    responses(
        (status = 200, description = "It does", body = String, content_type = "text/plain", examples(
            ("leader" = (summary = "It does", value = json!("leader\n"))),
        )),
        (status = 503, description = "Another node does, or none has a majority now; the text is this one's role", body = String, content_type = "text/plain", examples(
            ("follower" = (summary = "Another node does", value = json!("follower\n"))),
        )),
    ),
)]
pub(crate) async fn leads(api: &Api<'_>, _: Request) -> Result<Response, Problem> {
    let status = api.service.health().await.status;
    // A node that is to be in a cluster, and is not yet, orders nothing.
    let cluster = status.cluster.as_ref();
    let role = cluster.map_or(MemberRole::Leader, |cluster| {
        cluster.nodes.first().map_or(MemberRole::Learner, |this_node| this_node.role)
    });
    let code =
        if role == MemberRole::Leader && cluster.is_none_or(|cluster| cluster.leader().is_some()) {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
    Ok(headers::plain(code, "text/plain; charset=utf-8", format!("{}\n", role.as_str())))
}
