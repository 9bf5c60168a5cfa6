//! `GET /access/` returns the caller's permissions, so that a user interface can offer only the
//! actions that are allowed.

use std::num::NonZeroU32;

use axum_core::extract::Request;
use http::StatusCode;
use serde::Serialize;

use super::json_documents::{format_timestamp, json_response};
use crate::{
    problem::ApiProblem, request::query::Query, response::Response, serializers::grants::Grant,
    state::RequestContext,
};

/// The caller's permissions.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Access {
    /// The token's name. It is `-` for the root token, or if the server does not require a token.
    name: String,
    /// Whether the server requires a token.
    token_required: bool,
    /// The caller's grants. A request is allowed if any grant allows it.
    grants: Vec<Grant>,
    /// When the token expires. Omitted if it never does.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// The token's rate limit, which each node enforces separately.
    #[serde(skip_serializing_if = "Option::is_none")]
    requests_per_second: Option<u32>,
}

/// Get the caller's permissions
///
/// Any valid token may call this operation.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/access/",
    tag = "access",
    responses((status = 200, description = "The permissions of the token in the request", body = Access, examples(
        ("of_a_user" = (summary = "A user who can read the team's keys and write their own", value = json!({
            "name": "ada", "token_required": true,
            "grants": [{ "rights": ["read"], "prefixes": ["team/"] }, { "rights": ["write"], "prefixes": ["team/ada/"] }],
        }))),
    ))),
))]
pub(crate) async fn read_access(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;

    let caller = api.session.caller();
    let access = Access {
        name: caller.name().to_owned(),
        token_required: api.needs_token,
        grants: caller.grants().iter().map(Grant::from).collect(),
        expires_at: caller.expires_at().map(format_timestamp),
        requests_per_second: caller.requests_per_second().map(NonZeroU32::get),
    };
    Ok(json_response(StatusCode::OK, &access))
}
