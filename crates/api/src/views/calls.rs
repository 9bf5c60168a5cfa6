//! `POST /calls/` carries several ordinary requests, which run as if they had been sent separately.

use axum_core::extract::Request;
use http::{HeaderMap, HeaderName, StatusCode, header, request::Parts};
use tokio_util::task::AbortOnDropHandle;

#[cfg(test)]
use crate::serializers::{examples, schemas};
use crate::{
    limits::{CALL_MEMORY_BYTES, CALLS_BODY_BYTES_MAX},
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
/// run concurrently and in no guaranteed order, and they are **not atomic**. For an atomic change,
/// use a batch.
///
/// Each call has its own permission check, size limits, conditions and idempotency key, and counts
/// toward the rate limit. This request itself does not count. Its status is 200 even if calls fail,
/// so check the `status` of each result. The response is sent when all calls have finished.
///
/// A call may read or write keys, ranges, batches and collections, or run Redis commands. Any other
/// operation, such as the change feed or administration, gets the status 400, and so does a signed
/// URL. With `--disable-calls`, this endpoint returns 404.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/calls/",
    tag = "values",
    request_body(content = schemas::CallsBody, description = "Up to 128 calls in up to 4 MiB", examples(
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

    let limit = BodyLimit { bytes: CALLS_BODY_BYTES_MAX, name: "the limit for a list of calls" };
    let received = body::receive(api, &outer.headers, body, limit).await?;
    let calls = parse_calls(&received.bytes)?;

    // Each call reserves the memory for its own body, and is admitted on its own.
    drop(received);
    let reservation = api.session.reserve(calls.len() as u64 * CALL_MEMORY_BYTES)?;

    // This request only waits for its calls, so it must not take an in-flight slot from them.
    let _pause = api.session.pause();
    let responses = run_all(api, &outer, calls).await?;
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

/// Runs each call as a separate task, so that one that blocks its thread stalls no other. Dropping
/// the future cancels the calls, as closing their own connections would.
async fn run_all(
    api: &RequestContext<'_>,
    outer: &Parts,
    calls: Vec<Request>,
) -> Result<Vec<Response>, ApiProblem> {
    let mut tasks = Vec::with_capacity(calls.len());
    for mut call in calls {
        inherit_sender(&mut call, outer);
        tasks.push(AbortOnDropHandle::new(tokio::spawn(api.handle_call(call))));
    }

    let mut responses = Vec::with_capacity(tasks.len());
    for task in tasks {
        responses.push(task.await.map_err(|error| ApiProblem::panicked(&error.to_string()))?);
    }
    Ok(responses)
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
