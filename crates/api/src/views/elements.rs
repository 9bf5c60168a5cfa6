//! `GET /elements/<key>/` pages through a collection, and `POST` appends to it.

use std::convert::Infallible;

use axum_core::{body::Body, extract::Request};
use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use kvstore_service::{AppendOutcome, ElementsOutcome, ElementsPage, ElementsQuery};
use kvstore_types::{CollectionKind, Key, RequestHash};

use super::{put_value::with_key_header, read_range::parse_limit, read_value::not_found};
#[cfg(test)]
use crate::serializers::{parameters, schemas};
use crate::{
    limits::ELEMENTS_DEFAULT,
    operation::ELEMENTS,
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::{attachment, conditions, headers::idempotency_key, key, query::bad_query},
    response::{Response, headers},
    serializers::{
        append_body::{ParsedAppendBody, parse_append},
        entry::write_escaped,
    },
    state::RequestContext,
};

const READ_PARAMETERS: &[&str] = &["limit", "cursor", "reverse", "field_ttls"];

/// Read the elements of a collection
///
/// Returns one page of a list, set, sorted set, stream, large hash or hash with field TTLs. A page
/// also ends after about 1 MiB, so continue with `next_cursor` until it is null.
///
/// If `revision` differs between two pages of a list or sorted set, elements may have been skipped
/// or repeated. For the other types, the pages contain every element that exists from the first
/// request to the last. If a set or hash is replaced, or if a hash gets its first field TTL, its
/// cursors get 400, and you must start again. A reverse read of a hash with field TTLs continues by
/// position, like a read of a list.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/elements/{key}/",
    tag = "values",
    params(parameters::CollectionKeyInPath, parameters::ElementsOptions),
    responses(
        (status = 200, description = "One page of elements", body = schemas::CollectionPage, examples(
            ("a_list" = (summary = "The first page of a list", value = json!({
                "key": "jobs", "type": "list", "length": 3, "revision": 42, "elements": ["resize 17", "resize 18"], "next_cursor": "0-2",
            }))),
            ("scores" = (summary = "A sorted set", value = json!({
                "key": "scores", "type": "zset", "length": 1, "revision": 43, "elements": [["Ada", "1.5"]], "next_cursor": null,
            }))),
            ("field_ttls" = (summary = "A hash, with `field_ttls=true`", value = json!({
                "key": "session", "type": "hash", "length": 2, "revision": 45,
                "elements": [["user", "Ada"], ["code", "4711", "1800000000000"]], "next_cursor": null,
            }))),
            ("stream" = (summary = "A stream", value = json!({
                "key": "events", "type": "stream", "length": 1, "revision": 44, "last_id": "1795381200000-0",
                "elements": [["1795381200000-0", "state", "paid"]], "next_cursor": null,
            }))),
        )),
    ),
))]
pub(crate) async fn read_elements(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (key, query) = key::key_and_query_under(ELEMENTS, request.uri(), READ_PARAMETERS)?;
    let limit = query.get("limit").map_or(Ok(ELEMENTS_DEFAULT), parse_limit)?;
    let mut elements = ElementsQuery::new(limit);
    elements.cursor = query.non_empty("cursor").map(str::to_owned);
    elements.reverse = query.flag("reverse")?;
    elements.with_field_ttls = query.flag("field_ttls")?;

    let page = match api.session.read_elements(&key, elements).await? {
        ElementsOutcome::Page(page) => page,
        ElementsOutcome::NotFound => return Err(not_found()),
        ElementsOutcome::WrongType => {
            return Err(ApiProblem::new(
                ProblemKind::WrongType,
                "The key holds a string or a JSON document instead of a collection. Read it from \
                 /kv-store/v1/kv/<key>/.",
            ));
        }
        ElementsOutcome::BadCursor => {
            return Err(bad_query(
                "The cursor does not belong to this collection or direction. Use next_cursor from \
                 the previous page, or omit the cursor to start from the first element."
                    .to_owned(),
            ));
        }
    };

    page_response(api, &key, &page)
}

fn page_response(
    api: &RequestContext<'_>,
    key: &Key,
    page: &ElementsPage,
) -> Result<Response, ApiProblem> {
    let reservation = api.session.reserve(page.buffered_bytes() as u64)?;
    let chunks = page_document(key, page);
    let body = if page.has_large_element() {
        // An empty last chunk holds the reservation until the other chunks have been sent.
        let chunks = chunks.chain([reservation.attach(Bytes::new())]);
        Body::from_stream(stream::iter(chunks.map(Ok::<_, Infallible>)))
    } else {
        Body::from(reservation.attach(Vec::from_iter(chunks).concat().into()))
    };

    let mut response = headers::kv_json(StatusCode::OK, body);
    // The collection may expire, and caches do not know its TTL.
    headers::no_store(response.headers_mut());
    Ok(response)
}

/// Append elements to a collection
///
/// Adds the elements atomically, and creates the collection if the key does not exist. A member
/// that is already in a sorted set gets the new score, and a field that is already in a hash gets
/// the new value. The token needs both the read and the write permission.
///
/// A hash's field expires at the time in its third string, and has no TTL without one. If that time
/// has passed, the field is removed.
///
/// Send an `Idempotency-Key` so that a retry cannot append the elements twice.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/elements/{key}/",
    tag = "values",
    params(parameters::CollectionKeyInPath, parameters::IdempotencyHeader),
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

    // An attachment is one element that follows the JSON document as raw bytes.
    let (received, attachment) = attachment::receive_document(api, &parts.headers, body).await?;
    let ParsedAppendBody { mut append, count } = parse_append(&received.bytes, key)?;
    let kind = append.kind;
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
        AppendOutcome::Appended { length, replayed } => {
            let mut document = document_start(key, kind.name(), length);
            document.push(b'}');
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

/// Returns the fields that both responses start with, without the closing brace.
fn document_start(key: &Key, type_name: &str, length: u64) -> Vec<u8> {
    let mut out = b"{\"key\":\"".to_vec();
    write_escaped(&mut out, key.as_str());
    out.extend_from_slice(format!("\",\"type\":\"{type_name}\",\"length\":{length}").as_bytes());
    out
}

/// Returns the JSON of a page in chunks, so that a large element can be streamed.
fn page_document(key: &Key, page: &ElementsPage) -> impl Iterator<Item = Bytes> + use<> {
    let mut out = document_start(key, page.kind.name(), page.length);
    out.extend_from_slice(format!(",\"revision\":{}", page.revision).as_bytes());
    if let Some(last_id) = page.last_id.as_deref() {
        let last_id = serde_json::Value::from(last_id);
        out.extend_from_slice(format!(",\"last_id\":{last_id}").as_bytes());
    }

    if let Some(cursor) = &page.groups_cursor {
        out.extend_from_slice(format!(",\"groups_cursor\":\"{cursor}\"").as_bytes());
    }
    if !page.groups.is_empty() {
        out.extend_from_slice(b",\"groups\":");
        // Writing to memory cannot fail.
        let _ = serde_json::to_writer(&mut out, &page.groups);
    }

    let next_cursor = serde_json::Value::from(page.next.as_deref());
    let end = format!(",\"next_cursor\":{next_cursor}}}");
    out.extend_from_slice(b",\"elements\":");
    [out.into()].into_iter().chain(page.json_chunks()).chain([end.into()])
}
