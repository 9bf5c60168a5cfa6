//! Receives and sends the small JSON documents of the operations that use serde types.

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_types::{Timestamp, json_error};
use serde::{Deserialize, Serialize};

use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::{
        body::{self, BodyLimit},
        headers::expect_json,
        query::Query,
    },
    response::{Response, headers},
    serializers::json,
    state::RequestContext,
    time::write_time,
};

/// Formats a timestamp for a response.
pub(super) fn format_timestamp(time: Timestamp) -> String {
    let mut text = Vec::new();
    write_time(&mut text, time);
    String::from_utf8(text).unwrap_or_default()
}

/// Receives and deserializes a small JSON request body.
pub(super) async fn json_body<T: for<'de> Deserialize<'de>>(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<T, ApiProblem> {
    let (parts, body) = request.into_parts();
    Query::parse(parts.uri.query(), &[])?;
    expect_json(&parts.headers)?;

    let limit = BodyLimit { bytes: api.session.limits().body_bytes_max, name: "max_body_bytes" };
    let received = body::receive(api, &parts.headers, body, limit).await?;

    let text = json::text(&received.bytes)?;
    json::check_syntax(text)?;
    serde_json::from_str(text).map_err(|error| {
        let mut errors = ValidationErrors::default();
        errors.push("", json_error(&error));
        ApiProblem::with_errors(ProblemKind::BadBody, errors)
    })
}

/// Builds a JSON response that must not be cached.
pub(super) fn json_response(status: StatusCode, document: &impl Serialize) -> Response {
    headers::uncacheable(
        status,
        "application/json",
        serde_json::to_vec(document).unwrap_or_default(),
    )
}
