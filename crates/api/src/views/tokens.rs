//! `/tokens/` manages tokens with limited permissions, which exist in addition to the root token.

use std::num::NonZeroU32;

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_service::{PermissionGrant, TokenRecord, TokenSpec};
use kvstore_types::limits::TTL_SECONDS_MAX;
use serde::{Deserialize, Serialize};

use super::json_documents::{format_timestamp, json_body, json_response};
use crate::{
    operation::TOKENS,
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::query::Query,
    response::{Response, headers},
    serializers::grants::Grant,
    state::RequestContext,
};

/// The highest allowed rate limit. A higher limit would have no effect.
const RATE_MAX: u32 = 1_000_000;
/// The maximum length of a token name.
const NAME_CHARS_MAX: usize = 64;
/// The maximum number of grants per token.
const GRANTS_MAX: usize = 16;

/// The list of tokens.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Tokens {
    /// The tokens, without their secrets.
    tokens: Vec<Token>,
}

/// The properties of a token.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Token {
    /// The token's unique name.
    #[cfg_attr(test, schema(example = "metrics"))]
    name: String,
    /// The permissions of the first grant.
    rights: Vec<String>,
    /// The key prefixes of the first grant. An empty list means all keys.
    prefixes: Vec<Box<str>>,
    /// All grants of the token. A request is allowed if any grant allows it.
    grants: Vec<Grant>,
    /// The token's rate limit, which each node enforces separately.
    #[serde(skip_serializing_if = "Option::is_none")]
    requests_per_second: Option<u32>,
    /// When the token was created.
    created_at: String,
    /// When the token expires. Omitted if it never does.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// The secret bearer token. It is returned only once, when the token is created.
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

/// A request to create a token.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct TokenBody {
    /// The token's name, which consists of 1 to 64 letters, digits, hyphens and underscores.
    #[cfg_attr(test, schema(example = "metrics"))]
    name: String,
    /// The permissions: one or more of `read`, `write`, `admin`, `metrics` and `reserve`. Required
    /// unless `grants` is present.
    rights: Option<Vec<String>>,
    /// The key prefixes that the token may access. If omitted, it may access all keys.
    #[serde(default)]
    prefixes: Vec<Box<str>>,
    /// A list of 1 to 16 grants. Use it instead of `rights` and `prefixes` to give different
    /// permissions for different prefixes.
    grants: Option<Vec<Grant>>,
    /// The token's lifetime in seconds. If omitted, the token does not expire.
    ttl: Option<u64>,
    /// The token's rate limit, which each node enforces separately.
    #[cfg_attr(test, schema(minimum = 1, maximum = 1_000_000))]
    requests_per_second: Option<u32>,
}

impl TokenBody {
    fn validate(self) -> Result<TokenSpec, ApiProblem> {
        let mut errors = ValidationErrors::default();
        if !is_valid_name(&self.name) {
            errors.push(
                "/name",
                "must consist of 1 to 64 letters, digits, hyphens and underscores, and must not \
                 be a single hyphen",
            );
        }

        let has_top_level_grant = self.rights.is_some() || !self.prefixes.is_empty();
        let grants = match self.grants {
            Some(grants) => validate_grants(grants, has_top_level_grant, &mut errors),
            None => {
                let grant =
                    Grant { rights: self.rights.unwrap_or_default(), prefixes: self.prefixes };
                vec![grant.validate("", &mut errors)]
            }
        };

        if self.ttl.is_some_and(|seconds| !(1..=TTL_SECONDS_MAX).contains(&seconds)) {
            errors.push(
                "/ttl",
                format!("must be an integer number of seconds from 1 to {TTL_SECONDS_MAX}"),
            );
        }
        if self.requests_per_second.is_some_and(|rate| !(1..=RATE_MAX).contains(&rate)) {
            errors.push("/requests_per_second", format!("must be an integer from 1 to {RATE_MAX}"));
        }

        if errors.count() > 0 {
            return Err(ApiProblem::with_errors(ProblemKind::BadBody, errors));
        }
        Ok(TokenSpec {
            name: self.name,
            grants,
            ttl_seconds: self.ttl,
            requests_per_second: self.requests_per_second.and_then(NonZeroU32::new),
        })
    }
}

/// Validates the field `grants`, which excludes the top-level fields `rights` and `prefixes`.
fn validate_grants(
    grants: Vec<Grant>,
    has_top_level_grant: bool,
    errors: &mut ValidationErrors,
) -> Vec<PermissionGrant> {
    if has_top_level_grant || !(1..=GRANTS_MAX).contains(&grants.len()) {
        errors.push(
            "/grants",
            format!(
                "must contain 1 to {GRANTS_MAX} grants and cannot be combined with the `rights` or \
                 `prefixes` fields"
            ),
        );
        return Vec::new();
    }

    grants
        .into_iter()
        .enumerate()
        .map(|(index, grant)| grant.validate(&format!("/grants/{index}"), errors))
        .collect()
}

fn is_valid_name(name: &str) -> bool {
    // A single hyphen is the name of the root token.
    (1..=NAME_CHARS_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
        && name != "-"
}

/// List tokens
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/tokens/",
    tag = "access",
    responses((status = 200, description = "All tokens, without their secrets", body = Tokens, examples(
        ("tokens" = (summary = "A token that can read the metrics", value = json!({ "tokens": [
            {
                "name": "metrics", "rights": ["metrics"], "prefixes": [], "grants": [{ "rights": ["metrics"], "prefixes": [] }],
                "created_at": "2026-11-22T21:00:00.000000Z",
            },
        ] }))),
    ))),
))]
pub(crate) async fn read_tokens(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;

    let records = api.session.tokens().await?;
    let tokens = records.into_iter().map(|record| Token::from_record(record, None)).collect();
    Ok(json_response(StatusCode::OK, &Tokens { tokens }))
}

/// Create a token
///
/// The server must have a root token (`KVSTORE_TOKEN`), which has all permissions except `reserve`.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/tokens/",
    tag = "access",
    request_body(content = TokenBody, description = "The token's name and permissions", examples(
        ("of_an_app" = (summary = "A token for the `todo:` keys that expires after one day", value = json!({
            "name": "todo-app", "rights": ["read", "write"], "prefixes": ["todo:"], "ttl": 86400, "requests_per_second": 100,
        }))),
        ("with_grants" = (summary = "A user who can read the team's keys and write their own", value = json!({
            "name": "ada", "grants": [{ "rights": ["read"], "prefixes": ["team/"] }, { "rights": ["write"], "prefixes": ["team/ada/"] }],
        }))),
    )),
    responses((status = 201, description = "The new token. Its secret is returned only in this \
        response.", body = Token, examples(
        ("made" = (summary = "A new token, whose `token` field is the bearer token", value = json!({
            "name": "todo-app", "rights": ["read", "write"], "prefixes": ["todo:"], "requests_per_second": 100,
            "grants": [{ "rights": ["read", "write"], "prefixes": ["todo:"] }],
            "created_at": "2026-11-22T21:00:00.000000Z", "expires_at": "2026-11-23T21:00:00.000000Z",
            "token": "kvt_0f4c1c0a5be64e0a8f4e2b7d93c1d2a70f4c1c0a5be64e0a8f4e2b7d93c1d2a7",
        }))),
    ))),
))]
pub(crate) async fn create_token(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let body: TokenBody = json_body(api, request).await?;
    let (record, token) = api.session.create_token(body.validate()?).await?;
    Ok(json_response(StatusCode::CREATED, &Token::from_record(record, Some(token))))
}

/// Revoke a token
///
/// Within five seconds, every node rejects the token and closes the streams that were opened with
/// it.
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/kv-store/v1/tokens/{name}/",
    tag = "access",
    params(("name" = String, Path, description = "The name of the token to revoke", example = "todo-app")),
    responses((status = 204, description = "The token was revoked")),
))]
pub(crate) async fn revoke_token(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;
    let name = request.uri().path().strip_prefix(TOKENS).unwrap_or_default().trim_end_matches('/');

    let existed = api.session.revoke_token(name).await?;
    if !existed {
        return Err(ApiProblem::new(
            ProblemKind::TokenNotFound,
            "There is no token with this name.",
        ));
    }
    Ok(headers::no_content())
}
