//! `PATCH /kv/<key>/` changes part of a value or its TTL.

use axum_core::extract::Request;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use kvstore_service::{PatchOutcome, PatchValue};
use kvstore_types::{Expiry, Key, RequestHash};

use super::{
    read_value::not_found,
    write_response::{condition_failed, stored_response, with_key_header},
};
#[cfg(test)]
use crate::serializers::{examples, parameters, schemas};
use crate::{
    problem::{ApiProblem, ProblemKind},
    request::{
        body::{self, BodyLimit},
        conditions,
        headers::{BodyType, body_type, idempotency_key, prefers_minimal},
        key,
    },
    response::Response,
    serializers::{
        json,
        patch_body::{parse_merge, parse_patch},
    },
    state::RequestContext,
};

const ACCEPT_PATCH: HeaderName = HeaderName::from_static("accept-patch");
const PATCH_MEDIA_TYPES: &str = "application/merge-patch+json, application/json";

/// The format of a request body.
#[derive(Clone, Copy)]
enum PatchFormat {
    /// A JSON merge patch (RFC 7396).
    Merge,
    /// An object with fields such as `merge`, `increment` and `ttl`.
    Operations,
}

/// Patch a value
///
/// `{"merge": {...}}` changes fields of a JSON value, and a null value removes a field. Numbers in
/// other fields keep their full precision. You can also send the merge object itself as
/// `application/merge-patch+json` (RFC 7396).
///
/// `{"increment": n}` adds to an integer. An integer that is stored as text remains text, and a
/// missing key counts as 0. With `increment`, `initial_ttl` sets a TTL only if the patch creates
/// the entry.
///
/// `ttl` sets a new TTL, or removes the expiry if it is null. It can be the only field, or it can
/// accompany `merge` or `increment`. If you omit it, the expiry is unchanged.
///
/// Each patch creates a new version. Patches are atomic, so concurrent patches to the same key do
/// not conflict. With `Prefer: return=minimal`, the response omits the value.
#[cfg_attr(test, utoipa::path(
    patch,
    path = "/kv-store/v1/kv/{key}/",
    tag = "values",
    params(parameters::KeyInPath, parameters::WriteHeaders, parameters::PreferHeader),
    request_body(content(
        (schemas::PatchBody = "application/json", examples(
            ("a_merge" = (
                summary = "Change one field and remove another",
                value = json!({ "merge": { "born": 1815, "nickname": null } })
            )),
            ("increment" = (summary = "Increment a counter", value = json!({ "increment": 1 }))),
            ("limiter" = (summary = "Count requests in a one-minute window", value = json!({ "increment": 1, "initial_ttl": 60 }))),
            ("session" = (
                summary = "Change a field and reset the TTL to 30 minutes",
                value = json!({ "merge": { "page": 7 }, "ttl": 1800 })
            )),
            ("ttl" = (summary = "Set the TTL to one hour", value = json!({ "ttl": 3600 }))),
        )),
        (schemas::MergePatch = "application/merge-patch+json", examples(
            ("merge" = (summary = "Change one field and remove another", value = json!({ "born": 1815, "nickname": null }))),
        )),
    ), description = "The changes to apply"),
    responses(
        (status = 201, description = "The new entry, created by incrementing a missing key from 0", body = schemas::ListedEntry, examples(
            ("counted" = (summary = "The key did not exist", value = json!(examples::json_entry("visits", 1, 1, 42)))),
        )),
        (
            status = 200,
            description = "The updated entry. A replayed response omits the value unless the \
                patch was an increment.",
            body = schemas::ListedEntry,
            headers(("Preference-Applied")),
            examples(("counted" = (summary = "The previous value was 16", value = json!(examples::json_entry("visits", 17, 17, 58))))),
        ),
    ),
))]
pub(crate) async fn patch_value(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (key, _) = key::key_and_query(request.uri(), &[])?;
    with_key_header(patch(api, &key, request).await, &key)
}

async fn patch(
    api: &RequestContext<'_>,
    key: &Key,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (parts, body) = request.into_parts();
    let headers = &parts.headers;
    let condition = conditions::parse_write_condition(headers)?;
    let idempotency_key = idempotency_key(headers)?;
    let format = patch_format(headers)?;

    let limit = BodyLimit { bytes: api.session.limits().body_bytes_max, name: "max_body_bytes" };
    let received = body::receive(api, headers, body, limit).await?;
    let text = json::text(&received.bytes)?;
    let (edit, expiry) = match format {
        PatchFormat::Merge => (parse_merge(text)?, Expiry::Keep),
        PatchFormat::Operations => parse_patch(text)?,
    };

    let idempotency = idempotency_key
        .map(|request_key| (request_key, request_hash(format, key, headers, &received.bytes)));
    let patch = PatchValue { key: key.clone(), edit, expiry, condition, idempotency };
    match api.session.patch_value(patch).await? {
        PatchOutcome::Stored { entry, created, replayed } => {
            Ok(stored_response(entry, created, replayed, prefers_minimal(headers)))
        }
        PatchOutcome::NotFound => Err(not_found()),
        PatchOutcome::PatchConflict(reason) => Err(ApiProblem::new(
            ProblemKind::PatchConflict,
            format!("The patch cannot be applied: {reason}."),
        )),
        PatchOutcome::ConditionFailed(current) => Err(condition_failed(current.as_ref())),
    }
}

fn patch_format(headers: &HeaderMap) -> Result<PatchFormat, ApiProblem> {
    let media = body_type(headers)?;
    if media.ends_with("application/merge-patch+json") {
        return Ok(PatchFormat::Merge);
    }
    if media == BodyType::Json {
        return Ok(PatchFormat::Operations);
    }

    let problem = ApiProblem::new(
        ProblemKind::MediaType,
        format!("A patch must have one of these media types: {PATCH_MEDIA_TYPES}."),
    );
    Err(problem.header(ACCEPT_PATCH, HeaderValue::from_static(PATCH_MEDIA_TYPES)))
}

/// Hashes the parts of a request that must be the same when its idempotency key is used again.
fn request_hash(format: PatchFormat, key: &Key, headers: &HeaderMap, body: &[u8]) -> RequestHash {
    let format_name: &[u8] = match format {
        PatchFormat::Merge => b"merge",
        PatchFormat::Operations => b"patch",
    };
    let if_match = headers.get(header::IF_MATCH).map(HeaderValue::as_bytes).unwrap_or_default();
    let if_none_match =
        headers.get(header::IF_NONE_MATCH).map(HeaderValue::as_bytes).unwrap_or_default();

    let mut parts = vec![format_name, key.as_bytes(), if_match, if_none_match, body];
    if let Some(date) = headers.get(header::IF_UNMODIFIED_SINCE) {
        parts.push(date.as_bytes());
    }
    RequestHash::of_parts(&parts)
}
