//! `POST /archive/snapshot/` starts a snapshot of the store, which is written to the continuous
//! archive.

use axum_core::extract::Request;
use http::StatusCode;

use crate::{
    problem::ApiProblem,
    request::query::Query,
    response::{Response, headers},
    state::RequestContext,
};

/// Take an archive snapshot
///
/// Starts a snapshot in the background. The snapshot is complete when `archive.snapshot_requested`
/// in the health response is false again and `archive.last_snapshot_at` has changed. This operation
/// requires the `admin` permission. In a cluster, send it to the leader.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/archive/snapshot/",
    tag = "operation",
    responses((status = 202, description = "The snapshot has been scheduled")),
))]
pub(crate) async fn snapshot_archive(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;
    api.session.request_archive_snapshot()?;

    let mut response = headers::no_content();
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}
