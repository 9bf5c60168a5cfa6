//! `/access/`: the caller's own rights, so that a console or an application offers only what will be allowed.

use std::num::NonZeroU32;

use axum::extract::Request;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use super::tokens::{format_timestamp, json_response};
use crate::{
    problem::Problem, request::query::Query, response::Response, serializers::grants::Grant,
    state::Api,
};

/// The rights of a caller.
#[derive(Serialize, ToSchema)]
struct Access {
    /// The token's name; `-` for the server's own, or where none is needed.
    name: String,
    /// Whether the server asks for a token.
    token_required: bool,
    /// The caller may do what any of them allows.
    grants: Vec<Grant>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// The rate that each node allows.
    #[serde(skip_serializing_if = "Option::is_none")]
    requests_per_second: Option<u32>,
}

/// The caller's own rights
///
/// Every valid token may ask.
#[utoipa::path(
    get,
    path = "/kv-store/v1/access/",
    tag = "access",
    responses((status = 200, description = "The rights of the token that was sent", body = Access, examples(
        ("of_a_user" = (summary = "Reads the team's keys, writes its own", value = json!({
            "name": "ada", "token_required": true,
            "grants": [{ "rights": ["read"], "prefixes": ["team/"] }, { "rights": ["write"], "prefixes": ["team/ada/"] }],
        }))),
    ))),
)]
pub(crate) async fn read_access(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    Query::parse(request.uri().query(), &[])?;
    let caller = api.service.access();
    let access = Access {
        name: caller.name().to_owned(),
        token_required: api.needs_token,
        grants: caller.grants().iter().map(Grant::from).collect(),
        expires_at: caller.expires_at().map(format_timestamp),
        requests_per_second: caller.requests_per_second().map(NonZeroU32::get),
    };
    Ok(json_response(StatusCode::OK, &access))
}
