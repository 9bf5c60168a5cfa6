//! `POST /elements/<key>/` appends to a collection.

use axum_core::{body::Body, extract::Request};
use bytes::Bytes;
use http::StatusCode;
use kvstore_service::{AppendOutcome, WriteSource};
use kvstore_types::{CollectionKind, Key, RequestHash};

use super::write_response::with_key_header;
#[cfg(test)]
use crate::serializers::{parameters, schemas};
use crate::{
    operation::ELEMENTS,
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::{
        attachment, conditions,
        headers::{idempotency_key, write_source},
        key,
    },
    response::{Response, headers},
    serializers::{
        append_body::{ParsedAppendBody, parse_append},
        elements_page::length_document,
    },
    state::RequestContext,
};

/// Append elements to a collection
///
/// Adds the elements atomically, and creates the collection if the key does not exist. A member
/// that is already in a sorted set gets the new score, and a field that is already in a hash gets
/// the new value. The token needs both the read and the write permission.
///
/// A hash's field expires at the time in its third string, and has no TTL without one. If that time
/// has passed, the field is removed.
///
/// With `if_match` or `if_none_match`, the request fails with 412 unless the key satisfies that
/// condition, and the response has the `revision` for the next one.
///
/// Send an `Idempotency-Key` so that a retry cannot append the elements twice.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/elements/{key}/",
    tag = "values",
    params(parameters::CollectionKeyInPath, parameters::IdempotencyHeader, parameters::ImportHeader),
    request_body(content = schemas::AppendBody, description = "Up to 10,000 elements", examples(
        ("a_job" = (summary = "Add two elements to the end of a list", value = json!({ "type": "list", "elements": ["resize 17", "resize 18"] }))),
        ("scores" = (summary = "Replace the key with a sorted set that expires in one hour", value = json!({
            "type": "zset", "elements": [["Ada", "1.5"]], "replace": true, "ttl": 3600,
        }))),
        ("field_ttls" = (summary = "Set two fields of a hash, one of which expires", value = json!({
            "type": "hash", "elements": [["user", "Ada"], ["code", "4711", "1800000000000"]],
        }))),
    )),
    responses(
        (status = 200, description = "The elements were added", body = schemas::AppendedLength, examples(
            ("appended" = (summary = "The list now has three elements", value = json!({ "key": "jobs", "type": "list", "length": 3 }))),
        )),
    ),
))]
pub(crate) async fn append_elements(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (key, _) = key::key_and_query_under(ELEMENTS, request.uri(), &[])?;
    with_key_header(append(api, &key, request).await, &key)
}

async fn append(
    api: &RequestContext<'_>,
    key: &Key,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (parts, body) = request.into_parts();
    // Like a batch, an append does not support `If-` headers.
    conditions::reject_on_batch(&parts.headers)?;
    let idempotency_key = idempotency_key(&parts.headers)?;
    let source = write_source(&parts.headers)?;

    // An attachment is one element that follows the JSON document as raw bytes.
    let (received, attachment) = attachment::receive_document(api, &parts.headers, body).await?;
    let ParsedAppendBody { mut append, count } = parse_append(&received.bytes, key)?;
    let kind = append.kind;
    append.extras.is_from_redis = source == WriteSource::RedisImport;
    append.idempotency = idempotency_key.map(|request_key| {
        (request_key, request_hash(key, &received.bytes, attachment.as_deref()))
    });

    // The reservation covers two copies of `bytes`. An attachment counts only half, because the
    // transaction reserves its second copy.
    let attachment_bytes = attachment.as_ref().map_or(0, Bytes::len);
    let bytes = append.elements.get().len() + attachment_bytes / 2;
    if let Some(attachment) = attachment
        && !attachment.is_empty()
    {
        append.extras.attached = Some(attachment::attached_element(kind, attachment)?);
    }
    let _reservation = received.into_batch_reservation(count, bytes).await?;

    let outcome = api.session.append_elements(append).await?;
    append_response(outcome, key, kind)
}

/// Hashes the parts of a request that must be the same when its idempotency key is used again.
fn request_hash(key: &Key, json: &[u8], attachment: Option<&[u8]>) -> RequestHash {
    let parts = [b"append", key.as_bytes(), json].into_iter().chain(attachment);
    RequestHash::of_parts(&Vec::from_iter(parts))
}

fn append_response(
    outcome: AppendOutcome,
    key: &Key,
    kind: CollectionKind,
) -> Result<Response, ApiProblem> {
    match outcome {
        AppendOutcome::Appended { length, replayed, revision } => {
            let document = length_document(key, kind, length, revision);
            let mut response = headers::kv_json(StatusCode::OK, Body::from(document));
            headers::set_idempotency_replayed(response.headers_mut(), replayed);
            Ok(response)
        }
        AppendOutcome::WrongType => Err(ApiProblem::new(
            ProblemKind::WrongType,
            format!(
                "The key holds a string, a JSON document or a collection whose type is not {}. To \
                 change a hash that is a JSON object, send a PATCH to /kv-store/v1/kv/<key>/, or \
                 use the Redis command HEXPIRE to give its fields TTLs. To overwrite the value, \
                 send \"replace\": true.",
                kind.name()
            ),
        )),
        AppendOutcome::ConditionFailed => Err(ApiProblem::new(
            ProblemKind::PreconditionFailed,
            "The key does not satisfy if_match or if_none_match, so nothing was changed. Read the \
             key for its current revision.",
        )),
        AppendOutcome::KeyExists => Err(ApiProblem::new(
            ProblemKind::PreconditionFailed,
            "The key exists, so the staged collection was discarded.",
        )),
        AppendOutcome::Invalid(reason) => {
            let mut errors = ValidationErrors::default();
            errors.push("/elements", reason);
            Err(ApiProblem::with_errors(ProblemKind::BadBody, errors))
        }
    }
}
