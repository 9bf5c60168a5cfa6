//! `GET /metrics` serves the metrics in the Prometheus text format.

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_service::Permission;

use crate::{
    problem::ApiProblem,
    response::{Response, headers},
    state::RequestContext,
};

/// Get Prometheus metrics
#[cfg_attr(test, utoipa::path(
    get,
    path = "/metrics",
    tag = "operation",
    responses(
        (status = 200, description = "The metrics in the Prometheus text format", body = String, content_type = "text/plain", examples(
            ("metrics" = (
                summary = "An excerpt",
                value = json!("kvstore_requests_total{operation=\"read_value\",status=\"200\"} \
                    17\n")
            )),
        )),
    ),
))]
pub(crate) async fn metrics(api: &RequestContext<'_>, _: Request) -> Result<Response, ApiProblem> {
    api.session.check(Permission::Metrics)?;
    api.session.publish_load();
    Ok(headers::uncacheable(
        StatusCode::OK,
        "text/plain; version=0.0.4; charset=utf-8",
        (api.options.render_metrics)(),
    ))
}
