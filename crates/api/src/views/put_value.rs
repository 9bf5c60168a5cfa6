//! `PUT /kv/<key>/`: stores one value, from JSON or byte for byte.

use axum::extract::Request;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use kvstore_service::{PutOutcome, PutValue};
use kvstore_types::{Entry, Expiry, Key, Ttl, Value, limits::INLINE_VALUE_BYTES_MAX};

use crate::{
    problem::{Kind, Problem, sentence},
    request::{
        accept::ResponseFormat,
        body::{self, BodyLimit},
        conditions,
        headers::{BodyType, body_type, idempotency_key, prefers_minimal},
        key::{self, KV_KEY},
        query::{self, Query},
    },
    response::{Response, headers},
    serializers::{
        entry::entry_body,
        examples, json, parameters,
        put_body::{PutBody, parse_put},
        schemas,
        ttl_input::KEEP,
    },
    state::Api,
};

/// Store a value
///
/// With `Content-Type: application/json` the body is `{"value": ...}`: a string is text, any other JSON is kept digit by digit. With any
/// other media type the body is the value, byte for byte, and the type is kept; so is a JSON document with `?raw=true`. A put without a time
/// to live clears an earlier expiry; `"ttl": "keep"` leaves it as it is. With `Prefer: return=minimal` the answer has no value.
#[utoipa::path(
    put,
    path = "/kv-store/v1/kv/{key}/",
    tag = "values",
    params(
        parameters::KeyInPath,
        parameters::PutOptions,
        parameters::WriteHeaders,
        parameters::PreferHeader,
    ),
    request_body(content(
        (schemas::PutBody = "application/json", examples(
            ("a_text" = (summary = "A text", value = json!({ "value": "Ada" }))),
            ("a_document" = (summary = "JSON", value = json!({ "value": { "name": "Ada", "born": 1815 } }))),
            ("expiring" = (summary = "For an hour", value = json!({ "value": "Ada", "ttl": 3600 }))),
            ("keeping" = (summary = "Another value, which expires when the one before would have", value = json!({ "value": "Ada", "ttl": "keep" }))),
            ("base64" = (summary = "Bytes that are not text", value = json!({ "value": "iVBORw0KGgo=", "encoding": "base64" }))),
        )),
        (schemas::Bytes = "application/octet-stream", examples(("bytes" = (summary = "The value, byte for byte", value = json!("Ada"))))),
    ), description = "The value"),
    responses(
        (status = 201, description = "The key was absent; the entry as it is now", body = schemas::ListedEntry, headers(("Preference-Applied")), examples(
            ("created" = (summary = "The key was absent", value = json!(examples::entry("user:1", "Ada", 1, 42)))),
        )),
        (status = 200, description = "The key had a value; the entry as it is now", body = schemas::ListedEntry, headers(("Preference-Applied")), examples(
            ("minimal" = (summary = "With `Prefer: return=minimal`", value = json!(examples::listed("user:1", 43)))),
            ("updated" = (summary = "The key had a value", value = json!(examples::entry("user:1", "Ada Lovelace", 2, 43)))),
        )),
    ),
)]
pub(crate) async fn put_value(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let (key, query) = key::key_and_query(&parts.uri, &["ttl", "raw"])?;
    let result = put(api, &key, &query, &parts.headers, body).await;
    with_key_header(result, &key)
}

async fn put(
    api: &Api<'_>,
    key: &Key,
    query: &Query<'_>,
    headers: &HeaderMap,
    body: axum::body::Body,
) -> Result<Response, Problem> {
    let condition = conditions::parse_write_condition(headers)?;
    let idempotency_key = idempotency_key(headers)?;
    let media = body_type(headers)?;
    if media.ends_with("multipart/form-data") {
        return Err(Problem::new(
            Kind::MediaType,
            "Forms with files are not taken; send the file itself: curl -X PUT --data-binary @file -H 'Content-Type: image/png' <url>.",
        ));
    }
    let is_raw = query.flag("raw")?;
    let is_json = media == BodyType::Json && !is_raw;
    let limits = api.service.limits();
    let body_limit = BodyLimit { bytes: limits.body_bytes_max, name: "max_body_bytes" };
    let value_limit = BodyLimit { bytes: limits.value_bytes_max, name: "max_value_bytes" };
    let limit =
        if is_json || body_limit.bytes < value_limit.bytes { body_limit } else { value_limit };
    let query_expiry = expiry(query)?;
    if is_json && query_expiry.is_some() {
        return Err(query::bad_query(
            "The ttl of a JSON body is its member \"ttl\"; leave the parameter out.".to_owned(),
        ));
    }
    let (bytes, reservation) = body::receive(api, headers, body, limit).await?.into_parts();
    let PutBody { value, expiry } = if is_json {
        let parsed = parse_put(&bytes)?;
        drop(bytes);
        parsed
    } else {
        PutBody { value: raw_value(media, bytes)?, expiry: query_expiry.unwrap_or_default() }
    };
    // A large value holds its share wherever it goes: in the queue of writes and in the answer.
    let (value, _held) = match reservation {
        reserved if value.len() > INLINE_VALUE_BYTES_MAX => (value.keeping(reserved), None),
        reserved => (value, Some(reserved)),
    };
    let put = PutValue { key: key.clone(), value, expiry, condition, idempotency_key };
    put_response(api.service.put_value(put).await?, headers)
}

/// The answer to a put. The request's headers say how much it tells.
pub(crate) fn put_response(result: PutOutcome, headers: &HeaderMap) -> Result<Response, Problem> {
    match result {
        PutOutcome::Stored { entry, created, replayed } => {
            Ok(stored_response(entry, created, replayed, headers))
        }
        PutOutcome::ConditionFailed(current) => Err(condition_failed(current.as_ref())),
    }
}

/// The answer to a write of one entry: the entry as it is now, without its value where the client prefers that.
pub(super) fn stored_response(
    mut entry: Entry,
    created: bool,
    replayed: bool,
    request_headers: &HeaderMap,
) -> Response {
    let (header, location) = (entry.header, key::location(&entry.key).filter(|_| created));
    let minimal = prefers_minimal(request_headers);
    if minimal {
        entry.value = None;
    }
    let mut response = headers::kv_json(
        if created { StatusCode::CREATED } else { StatusCode::OK },
        entry_body(entry),
    );
    let headers = response.headers_mut();
    headers::set_entry_headers(headers, &header, ResponseFormat::Json);
    headers::replayed(headers, replayed);
    headers::minimal(headers, minimal);
    if let Some(location) = location {
        headers.insert(header::LOCATION, location);
    }
    response
}

/// The body as a value.
fn raw_value(media: BodyType, body: Vec<u8>) -> Result<Value, Problem> {
    let invalid_json = |reason| {
        Problem::new(
            Kind::BadJson,
            format!("The body is no JSON document that can be kept: {reason}."),
        )
    };
    let media_type = match media {
        BodyType::Json => return Value::json(json::text(&body)?).map_err(invalid_json),
        BodyType::Form if parse_put(&body).is_ok() => {
            return Err(Problem::new(
                Kind::BadRequest,
                "The body is JSON, and no header says so; send Content-Type: application/json, or application/octet-stream to store it as it is.",
            ));
        }
        BodyType::Form | BodyType::Bytes => None,
        BodyType::Other(media_type) => Some(media_type),
    };
    Value::new(body, media_type).map_err(invalid_json)
}

fn expiry(query: &Query<'_>) -> Result<Option<Expiry>, Problem> {
    let text = match query.get("ttl") {
        None => return Ok(None),
        Some(KEEP) => return Ok(Some(Expiry::Keep)),
        Some(text) => text,
    };
    let seconds =
        text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten();
    let ttl = Ttl::from_seconds(seconds.unwrap_or(0));
    ttl.map(|ttl| Some(Expiry::Set(Some(ttl))))
        .map_err(|error| query::bad_query(sentence(&format!("{error}, or {KEEP}"))))
}

/// The answer to a write whose condition did not hold: it names what is there.
pub(super) fn condition_failed(current: Option<&kvstore_types::Header>) -> Problem {
    match current {
        Some(header) => {
            let detail =
                format!("The condition did not hold: the key has revision {}.", header.revision);
            Problem::new(Kind::PreconditionFailed, detail)
                .header(header::ETAG, headers::etag(header, ResponseFormat::Json))
        }
        None => Problem::new(
            Kind::PreconditionFailed,
            "The condition did not hold: the key does not exist.",
        ),
    }
}

/// Names the key in a write's answer, so that a client notices a path that was rewritten on its way.
pub(crate) fn with_key_header(
    result: Result<Response, Problem>,
    key: &Key,
) -> Result<Response, Problem> {
    let name = key::header_value(key).unwrap_or(HeaderValue::from_static(""));
    match result {
        Ok(mut response) => {
            response.headers_mut().insert(KV_KEY, name);
            Ok(response)
        }
        Err(problem) => Err(problem.header(KV_KEY, name)),
    }
}
