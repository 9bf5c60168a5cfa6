//! `PATCH /kv/<key>/`: changes a part of a value.

use axum::extract::Request;
use http::{HeaderName, HeaderValue, header};
use kvstore_service::{PatchOutcome, PatchValue};
use kvstore_types::{Expiry, Key, RequestHash};

use super::{
    put_value::{condition_failed, stored_response, with_key_header},
    read_value::not_found,
};
use crate::{
    problem::{Kind, Problem},
    request::{
        body::{self, BodyLimit},
        conditions,
        headers::{BodyType, body_type, idempotency_key},
        key,
    },
    response::Response,
    serializers::{
        examples, json, parameters,
        patch_body::{parse_merge, parse_patch},
        schemas,
    },
    state::Api,
};

const ACCEPT_PATCH: HeaderName = HeaderName::from_static("accept-patch");
const PATCH_MEDIA_TYPES: &str = "application/merge-patch+json, application/json";

/// Change a part of a value
///
/// `{"merge": {...}}` changes members of a JSON value, where null removes one; those that are not named keep every digit. The same without
/// a `merge` around it is `application/merge-patch+json` (RFC 7396). `{"increment": n}` is for whole numbers, also as a text, which they stay;
/// an absent key counts as 0. `ttl`, alone or beside one of them, sets when the entry expires, null for never; without it, the expiry stays.
/// `initial_ttl` beside `increment` counts only where the patch makes the entry. Each patch is a new version. Patches of one key never get in
/// each other's way. With `Prefer: return=minimal` the answer has no value.
#[utoipa::path(
    patch,
    path = "/kv-store/v1/kv/{key}/",
    tag = "values",
    params(parameters::KeyInPath, parameters::WriteHeaders, parameters::PreferHeader),
    request_body(content(
        (schemas::PatchBody = "application/json", examples(
            ("a_merge" = (
                summary = "Change one member and remove another",
                value = json!({ "merge": { "born": 1815, "nickname": null } })
            )),
            ("increment" = (summary = "Count one more", value = json!({ "increment": 1 }))),
            ("limiter" = (summary = "Count the hits of a minute", value = json!({ "increment": 1, "initial_ttl": 60 }))),
            ("session" = (
                summary = "Change a member, and let it live for half an hour from now",
                value = json!({ "merge": { "page": 7 }, "ttl": 1800 })
            )),
            ("ttl" = (summary = "Let it expire in an hour", value = json!({ "ttl": 3600 }))),
        )),
        (schemas::MergePatch = "application/merge-patch+json", examples(
            ("merge" = (summary = "The same as a merge patch", value = json!({ "born": 1815, "nickname": null }))),
        )),
    ), description = "What to change"),
    responses(
        (status = 201, description = "The key was absent and counts from 0; the entry as it is now", body = schemas::ListedEntry, examples(
            ("counted" = (summary = "The key was absent", value = json!(examples::document("visits", 1, 1, 42)))),
        )),
        (
            status = 200,
            description = "The entry as it is now; at a repeat without the value, unless it was an increment",
            body = schemas::ListedEntry,
            headers(("Preference-Applied")),
            examples(("counted" = (summary = "It was 16", value = json!(examples::document("visits", 17, 17, 58))))),
        ),
    ),
)]
pub(crate) async fn patch_value(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let (key, _) = key::key_and_query(request.uri(), &[])?;
    with_key_header(patch(api, &key, request).await, &key)
}

async fn patch(api: &Api<'_>, key: &Key, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let headers = &parts.headers;
    let condition = conditions::parse_write_condition(headers)?;
    let idempotency_key = idempotency_key(headers)?;
    let media = body_type(headers)?;
    let is_merge = media.ends_with("application/merge-patch+json");
    if !is_merge && media != BodyType::Json {
        let problem = Problem::new(
            Kind::MediaType,
            format!("A patch has one of these media types: {PATCH_MEDIA_TYPES}."),
        );
        return Err(problem.header(ACCEPT_PATCH, HeaderValue::from_static(PATCH_MEDIA_TYPES)));
    }
    let limit = BodyLimit { bytes: api.service.limits().body_bytes_max, name: "max_body_bytes" };
    let received = body::receive(api, headers, body, limit).await?;
    let text = json::text(&received.bytes)?;
    let (edit, expiry) =
        if is_merge { (parse_merge(text)?, Expiry::Keep) } else { parse_patch(text)? };
    let idempotency = idempotency_key.map(|request_key| {
        let header_bytes =
            |name: HeaderName| headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default();
        let format = if is_merge { &b"merge"[..] } else { b"patch" };
        let mut parts = vec![
            format,
            key.as_bytes(),
            header_bytes(header::IF_MATCH),
            header_bytes(header::IF_NONE_MATCH),
            &received.bytes,
        ];
        parts.extend(headers.get(header::IF_UNMODIFIED_SINCE).map(HeaderValue::as_bytes));
        (request_key, RequestHash::of_parts(&parts))
    });
    match api
        .service
        .patch_value(PatchValue { key: key.clone(), edit, expiry, condition, idempotency })
        .await?
    {
        PatchOutcome::Stored { entry, created, replayed } => {
            Ok(stored_response(entry, created, replayed, headers))
        }
        PatchOutcome::NotFound => Err(not_found()),
        PatchOutcome::PatchConflict(reason) => {
            Err(Problem::new(Kind::PatchConflict, format!("The patch does not fit: {reason}.")))
        }
        PatchOutcome::ConditionFailed(current) => Err(condition_failed(current.as_ref())),
    }
}
