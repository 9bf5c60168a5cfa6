//! `POST /calls/` carries a list of ordinary requests, which are its *calls*. They run as if they
//! had been sent separately.

mod tasks;

use axum_core::extract::Request;
use http::{HeaderMap, HeaderName, StatusCode, header, request::Parts};
use kvstore_service::RejectionReason;

use self::tasks::{StartTurn, run_calls};
#[cfg(test)]
use crate::serializers::{examples, schemas};
use crate::{
    limits::{CALL_HEADER_BYTES, CALL_MEMORY_BYTES, CALLS_BODY_BYTES_MAX},
    origins::SEC_FETCH_SITE,
    problem::{ApiProblem, ProblemKind},
    request::{
        body::{self, BodyLimit},
        conditions,
        headers::{expect_json, idempotency_key},
        query::Query,
    },
    request_id::X_REQUEST_ID,
    response::{Response, headers},
    serializers::{call_results::results_body, calls_body::parse_calls},
    state::RequestContext,
};

/// The headers that tell who sent a request. A call cannot set them itself.
const SENDER_HEADERS: [HeaderName; 4] =
    [header::AUTHORIZATION, header::HOST, header::ORIGIN, SEC_FETCH_SITE];

/// Send several calls at once
///
/// Runs ordinary requests as if each had been sent separately with this request's token. The calls
/// begin in the order of the list, but they run concurrently and take effect in no guaranteed order.
/// They are **not atomic**. For an atomic change, use a batch.
///
/// Each call has its own permission check, size limits, conditions and idempotency key, and counts
/// toward the rate limit. This request counts in place of its first call, so it gets 429 if the token
/// is already over its limit. Its status is 200 even if calls fail, so check the `status` of each
/// result. The response is sent when all calls have finished.
///
/// A call may read or write keys, ranges, batches and collections, or run Redis commands. Any other
/// operation, such as the change feed or administration, gets the status 400, and so does a signed
/// URL. With `--disable-calls`, this endpoint returns 404.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/calls/",
    tag = "values",
    request_body(content = schemas::CallsBody, description = "Up to 128 calls in up to 4 MiB, or in `--max-body-bytes` if that is lower", examples(
        ("put" = (summary = "One call that stores a value", value = json!({ "calls": [
            { "method": "PUT", "path": "/kv-store/v1/kv/user:1/", "headers": { "Idempotency-Key": "4f1c" }, "body": { "value": "Ada" } },
        ] }))),
    )),
    responses(
        (status = 200, description = "The response to each call", body = schemas::CallResults, examples(
            ("put" = (summary = "The key was created", value = json!({ "responses": [
                { "status": 201, "headers": { "etag": "\"42\"" }, "body": examples::entry("user:1", "Ada", 1, 42) },
            ] }))),
        )),
    ),
))]
pub(crate) async fn calls(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    if !api.options.accepts_calls {
        return Err(ApiProblem::new(
            ProblemKind::UnknownPath,
            "This endpoint is turned off with --disable-calls. Send each call as its own request.",
        ));
    }

    let (outer, body) = request.into_parts();
    Query::parse(outer.uri.query(), &[])?;
    check_headers(&outer.headers)?;

    let received = body::receive(api, &outer.headers, body, body_limit(api)).await?;
    let (text, mut reservation) = received.into_parts();

    // This request only waits for its calls, so it must not take an in-flight slot from them.
    let _pause = api.session.pause();
    let turn = StartTurn::wait(api, &text).await;
    let mut calls = parse_calls(&text)?;
    if !reservation.resize(memory_of(&calls, &text)) {
        return Err(RejectionReason::MemoryFull.into());
    }
    drop(text);

    for call in &mut calls {
        inherit_sender(call, &outer);
    }
    let responses = run_calls(api, calls, turn).await?;

    let body = results_body(responses, reservation).await?;
    let mut response = headers::kv_json(StatusCode::OK, body);
    headers::no_store(response.headers_mut());
    Ok(response)
}

/// Rejects the headers that would mislead the client if they were ignored.
fn check_headers(headers: &HeaderMap) -> Result<(), ApiProblem> {
    conditions::reject_on_batch(headers)?;
    if idempotency_key(headers)?.is_some() {
        return Err(ApiProblem::new(
            ProblemKind::BadRequest,
            "A list of calls has no Idempotency-Key. Put one into the headers of each write.",
        ));
    }
    expect_json(headers)
}

fn body_limit(api: &RequestContext<'_>) -> BodyLimit {
    let body_bytes_max = api.session.limits().body_bytes_max;
    if body_bytes_max < CALLS_BODY_BYTES_MAX {
        BodyLimit { bytes: body_bytes_max, name: "max_body_bytes" }
    } else {
        BodyLimit { bytes: CALLS_BODY_BYTES_MAX, name: "the limit for a list of calls" }
    }
}

/// Returns the memory that a list holds until it responds. The calls have a copy of its text.
fn memory_of(calls: &[Request], text: &[u8]) -> u64 {
    let headers: usize = calls.iter().map(|call| call.headers().len()).sum();
    text.len() as u64 + calls.len() as u64 * CALL_MEMORY_BYTES + headers as u64 * CALL_HEADER_BYTES
}

fn inherit_sender(call: &mut Request, outer: &Parts) {
    *call.version_mut() = outer.version;

    let headers = call.headers_mut();
    for name in SENDER_HEADERS {
        if let Some(value) = outer.headers.get(&name) {
            headers.insert(name, value.clone());
        }
    }
    if let Some(id) = outer.headers.get(X_REQUEST_ID) {
        headers.entry(X_REQUEST_ID).or_insert_with(|| id.clone());
    }
}
