//! `/tokens/`: tokens with rights of their own, beside the server's.

use std::num::NonZeroU32;

use axum::extract::Request;
use http::StatusCode;
use kvstore_service::{NewToken, TokenRecord};
use kvstore_types::{Timestamp, json_fault, limits::TTL_SECONDS_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    operation::TOKENS,
    problem::{Kind, Problem, ValidationErrors},
    request::{
        body::{self, BodyLimit},
        headers::expect_json,
        query::Query,
    },
    response::{Response, headers},
    serializers::{grants::Grant, json, time::write_time},
    state::Api,
};

/// Beyond it a rate would limit nothing.
const RATE_MAX: u32 = 1_000_000;
/// Characters of a token's name.
const NAME_CHARS_MAX: usize = 64;
/// Grants of one token.
const GRANTS_MAX: usize = 16;

/// All tokens.
#[derive(Serialize, ToSchema)]
struct Tokens {
    tokens: Vec<Token>,
}

/// A token, without what its bearer sends.
#[derive(Serialize, ToSchema)]
struct Token {
    #[schema(example = "metrics")]
    name: String,
    /// The rights of the first grant.
    rights: Vec<String>,
    /// The prefixes of the first grant; empty for all keys.
    prefixes: Vec<Box<str>>,
    /// All grants. The token may do what any of them allows.
    grants: Vec<Grant>,
    /// The rate that each node allows.
    #[serde(skip_serializing_if = "Option::is_none")]
    requests_per_second: Option<u32>,
    created_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// What its bearer sends: shown once, by the answer that made it.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl Token {
    fn from_record(record: TokenRecord, token: Option<String>) -> Self {
        let grants: Vec<_> = record.grants().iter().map(Grant::from).collect();
        let Grant { rights, prefixes } = grants.first().cloned().unwrap_or_default();
        Self {
            created_at: format_timestamp(record.created_at()),
            expires_at: record.expires_at().map(format_timestamp),
            rights,
            requests_per_second: record.requests_per_second.map(NonZeroU32::get),
            name: record.name,
            prefixes,
            grants,
            token,
        }
    }
}

/// A token to make.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TokenBody {
    /// 1 to 64 letters, digits, hyphens and underscores.
    #[schema(example = "metrics")]
    name: String,
    /// Of `read`, `write`, `admin` and `metrics`, at least one. Needed unless there are `grants`.
    rights: Option<Vec<String>>,
    /// What the keys begin with that it is good for; left out for all keys.
    #[serde(default)]
    prefixes: Vec<Box<str>>,
    /// In place of `rights` and `prefixes`, for rights that differ by prefix: 1 to 16 grants.
    grants: Option<Vec<Grant>>,
    /// Seconds after which it ends.
    ttl: Option<u64>,
    /// The rate that each node allows.
    #[schema(minimum = 1, maximum = 1_000_000)]
    requests_per_second: Option<u32>,
}

impl TokenBody {
    fn validate(self) -> Result<NewToken, Problem> {
        let mut errors = ValidationErrors::default();
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        if !(1..=NAME_CHARS_MAX).contains(&self.name.len())
            || !self.name.bytes().all(is_name_byte)
            || self.name == "-"
        {
            errors.push("/name", "a name has 1 to 64 letters, digits, hyphens and underscores");
        }
        let grants = match (self.grants, self.rights) {
            (None, rights) => vec![
                Grant { rights: rights.unwrap_or_default(), prefixes: self.prefixes }
                    .validate("", &mut errors),
            ],
            (Some(grants), None)
                if self.prefixes.is_empty() && (1..=GRANTS_MAX).contains(&grants.len()) =>
            {
                grants
                    .into_iter()
                    .enumerate()
                    .map(|(index, grant)| grant.validate(&format!("/grants/{index}"), &mut errors))
                    .collect()
            }
            (Some(_), _) => {
                errors.push(
                    "/grants",
                    format!(
                        "it has 1 to {GRANTS_MAX} grants, and comes in place of rights and prefixes"
                    ),
                );
                Vec::new()
            }
        };
        if self.ttl.is_some_and(|seconds| !(1..=TTL_SECONDS_MAX).contains(&seconds)) {
            errors.push(
                "/ttl",
                format!("it is a whole number of seconds from 1 to {TTL_SECONDS_MAX}"),
            );
        }
        if self.requests_per_second.is_some_and(|rate| !(1..=RATE_MAX).contains(&rate)) {
            errors
                .push("/requests_per_second", format!("it is a whole number from 1 to {RATE_MAX}"));
        }
        if errors.count() > 0 {
            return Err(Problem::with_errors(Kind::BadBody, errors));
        }
        Ok(NewToken {
            name: self.name,
            grants,
            ttl_seconds: self.ttl,
            requests_per_second: self.requests_per_second.and_then(NonZeroU32::new),
        })
    }
}

/// The tokens of the store
#[utoipa::path(
    get,
    path = "/kv-store/v1/tokens/",
    tag = "access",
    responses((status = 200, description = "All tokens, but what their bearers send", body = Tokens, examples(
        ("tokens" = (summary = "One that reads the metrics", value = json!({ "tokens": [
            {
                "name": "metrics", "rights": ["metrics"], "prefixes": [], "grants": [{ "rights": ["metrics"], "prefixes": [] }],
                "created_at": "2026-11-22T21:00:00.000000Z",
            },
        ] }))),
    ))),
)]
pub(crate) async fn read_tokens(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    Query::parse(request.uri().query(), &[])?;
    let tokens = api
        .service
        .tokens()
        .await?
        .into_iter()
        .map(|record| Token::from_record(record, None))
        .collect();
    Ok(json_response(StatusCode::OK, &Tokens { tokens }))
}

/// Make a token
///
/// The server needs one of its own for that (`KVSTORE_TOKEN`), which has all rights.
#[utoipa::path(
    post,
    path = "/kv-store/v1/tokens/",
    tag = "access",
    request_body(content = TokenBody, examples(
        ("of_an_app" = (summary = "For the to-dos alone, for a day", value = json!({
            "name": "todo-app", "rights": ["read", "write"], "prefixes": ["todo:"], "ttl": 86400, "requests_per_second": 100,
        }))),
        ("with_grants" = (summary = "Reads the team's keys, writes its own", value = json!({
            "name": "ada", "grants": [{ "rights": ["read"], "prefixes": ["team/"] }, { "rights": ["write"], "prefixes": ["team/ada/"] }],
        }))),
    )),
    responses((status = 201, description = "The token, shown this once", body = Token, examples(
        ("made" = (summary = "It is sent as a bearer token", value = json!({
            "name": "todo-app", "rights": ["read", "write"], "prefixes": ["todo:"], "requests_per_second": 100,
            "grants": [{ "rights": ["read", "write"], "prefixes": ["todo:"] }],
            "created_at": "2026-11-22T21:00:00.000000Z", "expires_at": "2026-11-23T21:00:00.000000Z",
            "token": "kvt_0f4c1c0a5be64e0a8f4e2b7d93c1d2a70f4c1c0a5be64e0a8f4e2b7d93c1d2a7",
        }))),
    ))),
)]
pub(crate) async fn create_token(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let body: TokenBody = json_body(api, request).await?;
    let (record, token) = api.service.create_token(body.validate()?).await?;
    Ok(json_response(StatusCode::CREATED, &Token::from_record(record, Some(token))))
}

/// Revoke a token
///
/// Every node refuses it within five seconds, and ends the streams that were opened with it.
#[utoipa::path(
    delete,
    path = "/kv-store/v1/tokens/{name}/",
    tag = "access",
    params(("name" = String, Path, description = "The token's name", example = "todo-app")),
    responses((status = 204, description = "It is good for nothing any more")),
)]
pub(crate) async fn revoke_token(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    Query::parse(request.uri().query(), &[])?;
    let name = request.uri().path().strip_prefix(TOKENS).unwrap_or_default().trim_end_matches('/');
    if !api.service.revoke_token(name).await? {
        return Err(Problem::new(Kind::TokenNotFound, "There is no token with this name."));
    }
    Ok(headers::no_content())
}

/// A time as answers show it.
pub(super) fn format_timestamp(format_timestamp: Timestamp) -> String {
    let mut text = Vec::new();
    write_time(&mut text, format_timestamp);
    String::from_utf8(text).unwrap_or_default()
}

/// A body that is one small document.
pub(super) async fn json_body<T: for<'de> Deserialize<'de>>(
    api: &Api<'_>,
    request: Request,
) -> Result<T, Problem> {
    let (parts, body) = request.into_parts();
    Query::parse(parts.uri.query(), &[])?;
    expect_json(&parts.headers)?;
    let limit = BodyLimit { bytes: api.service.limits().body_bytes_max, name: "max_body_bytes" };
    let received = body::receive(api, &parts.headers, body, limit).await?;
    let text = json::text(&received.bytes)?;
    json::check_syntax(text)?;
    serde_json::from_str(text).map_err(|error| {
        let mut errors = ValidationErrors::default();
        errors.push("", json_fault(&error));
        Problem::with_errors(Kind::BadBody, errors)
    })
}

/// An answer that no cache may keep.
pub(super) fn json_response(status: StatusCode, document: &impl Serialize) -> Response {
    headers::plain(status, "application/json", serde_json::to_vec(document).unwrap_or_default())
}
