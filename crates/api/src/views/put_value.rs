//! `PUT /kv/<key>/` stores one value, which is sent either wrapped in JSON or as raw bytes.

use axum_core::extract::Request;
use http::HeaderMap;
use kvstore_service::PutValue;
use kvstore_types::{Expiry, Key, Ttl, Value, limits::INLINE_VALUE_BYTES_MAX};

use super::write_response::{put_response, with_key_header};
#[cfg(test)]
use crate::serializers::{examples, parameters, schemas};
use crate::{
    problem::{ApiProblem, ProblemKind, sentence},
    request::{
        body::{self, BodyLimit},
        conditions,
        headers::{BodyType, body_type, idempotency_key, prefers_minimal},
        key,
        query::{self, Query},
    },
    response::Response,
    serializers::{
        json,
        put_body::{ParsedPutBody, is_put_body, parse_put},
        ttl_input::KEEP,
    },
    state::RequestContext,
};

/// Store a value
///
/// With `Content-Type: application/json`, the body is `{"value": ...}`. A string is stored as text.
/// Any other JSON value is stored as JSON, and its numbers keep their full precision.
///
/// With any other media type, the body is stored unchanged together with that media type. To store
/// a JSON document this way, add `?raw=true`.
///
/// A PUT without a TTL removes any existing expiry, and `"ttl": "keep"` retains it. With
/// `Prefer: return=minimal`, the response omits the value.
///
/// You can also send an entry back as a GET request returned it. Its `expires_at` sets the expiry
/// unless you add `ttl`. Its version, revision and other timestamps are ignored, so use `If-Match`
/// to detect a concurrent write.
#[cfg_attr(test, utoipa::path(
    put,
    path = "/kv-store/v1/kv/{key}/",
    tag = "values",
    params(
        parameters::KeyInPath,
        parameters::PutParameters,
        parameters::WriteHeaders,
        parameters::PreferHeader,
    ),
    request_body(content(
        (schemas::PutBody = "application/json", examples(
            ("a_text" = (summary = "A string", value = json!({ "value": "Ada" }))),
            ("a_document" = (summary = "JSON", value = json!({ "value": { "name": "Ada", "born": 1815 } }))),
            ("expiring" = (summary = "A value with a TTL of one hour", value = json!({ "value": "Ada", "ttl": 3600 }))),
            ("keeping" = (summary = "A new value that keeps the current expiry", value = json!({ "value": "Ada", "ttl": "keep" }))),
            ("base64" = (summary = "Binary data", value = json!({ "value": "iVBORw0KGgo=", "encoding": "base64" }))),
        )),
        (schemas::Bytes = "application/octet-stream", examples(("bytes" = (summary = "The raw value", value = json!("Ada"))))),
    ), description = "The value to store"),
    responses(
        (status = 201, description = "The key was created. The body contains the new entry.", body = schemas::ListedEntry, headers(("Preference-Applied")), examples(
            ("created" = (summary = "The key did not exist", value = json!(examples::entry("user:1", "Ada", 1, 42)))),
        )),
        (status = 200, description = "The key was updated. The body contains the new entry.", body = schemas::ListedEntry, headers(("Preference-Applied")), examples(
            ("minimal" = (summary = "With `Prefer: return=minimal`", value = json!(examples::listed("user:1", 43)))),
            ("updated" = (summary = "The key already existed", value = json!(examples::entry("user:1", "Ada Lovelace", 2, 43)))),
        )),
    ),
))]
pub(crate) async fn put_value(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (parts, body) = request.into_parts();
    let (key, query) = key::key_and_query(&parts.uri, &["ttl", "raw"])?;
    let result = put(api, &key, &query, &parts.headers, body).await;
    with_key_header(result, &key)
}

async fn put(
    api: &RequestContext<'_>,
    key: &Key,
    query: &Query<'_>,
    headers: &HeaderMap,
    body: axum_core::body::Body,
) -> Result<Response, ApiProblem> {
    let condition = conditions::parse_write_condition(headers)?;
    let idempotency_key = idempotency_key(headers)?;
    let media = storable_body_type(headers)?;

    let is_raw = query.flag("raw")?;
    // An envelope is the JSON object `{"value": ...}`. Any other body is itself the value.
    let is_envelope = media == BodyType::Json && !is_raw;
    let query_expiry = parse_ttl_parameter(query)?;
    if is_envelope && query_expiry.is_some() {
        return Err(query::bad_query(
            "With a JSON body, set the TTL in the \"ttl\" field instead of the query parameter."
                .to_owned(),
        ));
    }

    let limit = body_limit(api, is_envelope);
    let (bytes, reservation) = body::receive(api, headers, body, limit).await?.into_parts();

    let ParsedPutBody { value, expiry } = if is_envelope {
        let parsed = parse_put(&bytes, key)?;
        drop(bytes);
        parsed
    } else {
        ParsedPutBody {
            value: raw_value(key, media, bytes)?,
            expiry: query_expiry.unwrap_or_default(),
        }
    };

    // Attach the reservation to a large value, so that it is held while the value is in the write
    // queue or in the response.
    let (value, _small_value_reservation) = if value.len() > INLINE_VALUE_BYTES_MAX {
        (value.keeping(reservation), None)
    } else {
        (value, Some(reservation))
    };

    let put = PutValue { key: key.clone(), value, expiry, condition, idempotency_key };
    put_response(api.session.put_value(put).await?, prefers_minimal(headers))
}

/// Returns the media type of the request body, and rejects multipart forms.
fn storable_body_type(headers: &HeaderMap) -> Result<BodyType, ApiProblem> {
    let media = body_type(headers)?;
    if media.ends_with("multipart/form-data") {
        return Err(ApiProblem::new(
            ProblemKind::MediaType,
            "Multipart form uploads are not supported. Send the file as the request body: curl -X \
             PUT --data-binary @file -H 'Content-Type: image/png' <url>.",
        ));
    }
    Ok(media)
}

fn parse_ttl_parameter(query: &Query<'_>) -> Result<Option<Expiry>, ApiProblem> {
    let text = match query.get("ttl") {
        None => return Ok(None),
        Some(KEEP) => return Ok(Some(Expiry::Keep)),
        Some(text) => text,
    };

    // Text that is not a number is treated as 0, which gets the error that states the valid range.
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    let seconds = if is_number { text.parse().unwrap_or(0) } else { 0 };
    let ttl = Ttl::from_seconds(seconds)
        .map_err(|error| query::bad_query(sentence(&format!("{error}, or {KEEP}"))))?;
    Ok(Some(Expiry::Set(Some(ttl))))
}

/// Returns the size limit for the body of a put.
fn body_limit(api: &RequestContext<'_>, is_envelope: bool) -> BodyLimit {
    let limits = api.session.limits();
    let body_limit = BodyLimit { bytes: limits.body_bytes_max, name: "max_body_bytes" };
    if is_envelope {
        return body_limit;
    }

    // A raw body is the value, so the smaller of the two limits applies.
    let value_limit = BodyLimit { bytes: limits.value_bytes_max, name: "max_value_bytes" };
    if body_limit.bytes < value_limit.bytes { body_limit } else { value_limit }
}

/// Converts a raw request body into a value.
fn raw_value(key: &Key, media: BodyType, body: Vec<u8>) -> Result<Value, ApiProblem> {
    let media_type = match media {
        // JSON is a raw body only with `?raw=true`.
        BodyType::Json => return Value::json(json::text(&body)?).map_err(invalid_json),
        BodyType::Form => {
            reject_envelope_sent_as_form(&body, key)?;
            None
        }
        BodyType::Bytes => None,
        BodyType::Other(media_type) => Some(media_type),
    };
    Value::new(body, media_type).map_err(invalid_json)
}

/// Catches `curl -d '{"value": ...}'` without a `Content-Type`, for which curl sends the form type.
/// The whole envelope would otherwise be stored as the value.
fn reject_envelope_sent_as_form(body: &[u8], key: &Key) -> Result<(), ApiProblem> {
    if is_put_body(body, key) {
        return Err(ApiProblem::new(
            ProblemKind::BadRequest,
            "The body is JSON but was sent as a form. Send Content-Type: application/json, or \
             application/octet-stream to store the body unchanged.",
        ));
    }
    Ok(())
}

fn invalid_json(reason: String) -> ApiProblem {
    ApiProblem::new(
        ProblemKind::BadJson,
        format!("The body is not a JSON document that can be stored: {reason}."),
    )
}
