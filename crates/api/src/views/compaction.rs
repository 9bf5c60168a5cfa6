//! `POST /compaction/` starts reclaiming the disk space of deleted data, and `GET /compaction/`
//! reports the progress.

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_service::CompactionProgress;
use serde::Serialize;

use super::json_documents::json_response;
use crate::{
    problem::ApiProblem, request::query::Query, response::Response, state::RequestContext,
};

/// The last compaction that was requested since this node started.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Compaction {
    /// `running`, `done` or `failed`, or `none` if no compaction was requested.
    state: &'static str,
    /// How much of `total_bytes` has been processed.
    done_bytes: u64,
    /// The size of the data to process, or 0 until it is known.
    total_bytes: u64,
    /// The reason why the compaction failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl From<Option<CompactionProgress>> for Compaction {
    fn from(progress: Option<CompactionProgress>) -> Self {
        let Some(CompactionProgress { done_bytes, total_bytes, result, .. }) = progress else {
            return Self { state: "none", done_bytes: 0, total_bytes: 0, problem: None };
        };

        let (state, problem) = match result {
            None => ("running", None),
            Some(Ok(())) => ("done", None),
            Some(Err(error)) => ("failed", Some(error.to_string())),
        };
        Self { state, done_bytes, total_bytes, problem }
    }
}

/// Start a compaction
///
/// Reclaims the disk space of deleted and expired data in the background. If a compaction is already
/// running, no second one starts. This operation requires the `admin` permission. In a cluster, it
/// affects only the node that receives it.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/compaction/",
    tag = "operation",
    responses((status = 202, description = "The compaction has started", body = Compaction, examples(
        ("started" = (summary = "A new compaction", value = json!({ "state": "running", "done_bytes": 0, "total_bytes": 0 }))),
    ))),
))]
pub(crate) async fn start_compaction(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;
    let progress = api.session.start_compaction()?;
    Ok(json_response(StatusCode::ACCEPTED, &Compaction::from(progress)))
}

/// Get the progress of a compaction
///
/// This operation requires the `admin` permission. It does not report automatic compactions.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/compaction/",
    tag = "operation",
    responses((status = 200, description = "The last requested compaction", body = Compaction, examples(
        ("running" = (summary = "A compaction that is half done", value = json!({ "state": "running", "done_bytes": 1_048_576, "total_bytes": 2_097_152 }))),
    ))),
))]
pub(crate) async fn read_compaction(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;
    Ok(json_response(StatusCode::OK, &Compaction::from(api.session.compaction()?)))
}
