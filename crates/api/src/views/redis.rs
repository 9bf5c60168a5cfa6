//! `POST /redis/` runs Redis commands, with the requests and responses of Upstash's REST API.

use axum_core::{body::Body, extract::Request};
use http::{HeaderMap, StatusCode};
use kvstore_service::RedisBatchMode;

#[cfg(test)]
use crate::serializers::{parameters, schemas};
use crate::{
    limits::REDIS_ARGUMENT_BYTES,
    problem::{ApiProblem, ProblemKind},
    request::{
        body::{self, BodyLimit},
        conditions,
        headers::{expect_json, idempotency_key},
        query::Query,
    },
    response::{Response, headers},
    serializers::redis_body::parse_commands,
    state::RequestContext,
};

/// Run a Redis command
///
/// Runs one command in database 0, even if the Redis port is off. Upstash's client libraries work
/// with this URL. Commands that block, subscribe or need a connection get 400, and flushing
/// database 0 needs the admin permission.
///
/// Idempotency keys are not supported, so do not repeat a write whose outcome is unknown.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/redis/",
    tag = "values",
    params(parameters::RedisHeaders),
    request_body(content = schemas::RedisCommand, description = "The command name and its arguments", examples(
        ("score" = (summary = "Add to a player's score", value = json!(["ZINCRBY", "scores", 5, "Ada"]))),
    )),
    responses(
        (status = 200, description = "The reply to the command", body = schemas::RedisReply, examples(
            ("score" = (summary = "The new score", value = json!({ "result": "5" }))),
        )),
    ),
))]
pub(crate) async fn redis_command(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    run(api, request, RedisBatchMode::Single).await
}

/// Run a pipeline of Redis commands
///
/// Runs the commands in order, but not atomically. The status is 200 even if commands fail, so check
/// each element for `error`. If an error starts with `UNKNOWN`, its command may have been applied.
/// An invalid argument, such as `null`, also fails only its own command.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/redis/pipeline/",
    tag = "values",
    params(parameters::RedisHeaders),
    request_body(content = schemas::RedisCommands, description = "Up to 10,000 commands", examples(
        ("score" = (summary = "Add to a player's score", value = json!([["ZINCRBY", "scores", 5, "Ada"], ["ZCARD", "scores"]]))),
    )),
    responses(
        (status = 200, description = "The result or error of each command", body = Vec<schemas::RedisReply>, examples(
            ("score" = (summary = "The new score", value = json!([{ "result": "5" }, { "result": 1 }]))),
        )),
    ),
))]
pub(crate) async fn redis_pipeline(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    run(api, request, RedisBatchMode::Pipeline).await
}

/// Run a transaction of Redis commands
///
/// Runs the commands atomically, like `MULTI` and `EXEC`. If a command is unknown or not permitted,
/// nothing is applied. As in Redis, an error such as `WRONGTYPE` affects only its own command.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/redis/multi-exec/",
    tag = "values",
    params(parameters::RedisHeaders),
    request_body(content = schemas::RedisCommands, description = "Up to 10,000 commands", examples(
        ("score" = (summary = "Add to a player's score", value = json!([["ZINCRBY", "scores", 5, "Ada"], ["ZCARD", "scores"]]))),
    )),
    responses(
        (status = 200, description = "The result or error of each command", body = Vec<schemas::RedisReply>, examples(
            ("score" = (summary = "The new score", value = json!([{ "result": "5" }, { "result": 1 }]))),
        )),
    ),
))]
pub(crate) async fn redis_transaction(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    run(api, request, RedisBatchMode::Transaction).await
}

async fn run(
    api: &RequestContext<'_>,
    request: Request,
    mode: RedisBatchMode,
) -> Result<Response, ApiProblem> {
    let (parts, body) = request.into_parts();
    Query::parse(parts.uri.query(), &[])?;
    check_headers(&parts.headers)?;

    let limit = BodyLimit { bytes: api.session.limits().body_bytes_max, name: "max_body_bytes" };
    let received = body::receive(api, &parts.headers, body, limit).await?;
    let mut batch = parse_commands(&received.bytes, mode)?;
    batch.uses_base64 = parts.headers.contains_key("upstash-encoding");
    batch.peer = api.peer;

    let arguments: usize = batch.commands.iter().map(Vec::len).sum();
    let bytes = batch.bytes.len() + arguments * REDIS_ARGUMENT_BYTES;
    let _reservation = received.into_batch_reservation(batch.commands.len(), bytes).await?;

    let runner = api.options.redis_commands.as_ref().ok_or_else(|| {
        ApiProblem::new(ProblemKind::NotSupported, "This server does not run Redis commands.")
    })?;
    let replies = runner.run(&api.session, api.caller, batch).await?;

    let mut response = headers::kv_json(StatusCode::OK, Body::from(replies));
    headers::no_store(response.headers_mut());
    Ok(response)
}

/// Rejects the headers that would mislead the client if they were ignored.
fn check_headers(headers: &HeaderMap) -> Result<(), ApiProblem> {
    conditions::reject_on_batch(headers)?;
    if idempotency_key(headers)?.is_some() {
        return Err(bad_request(
            "Redis commands do not support Idempotency-Key. Omit the header, and do not repeat a \
             write whose outcome is unknown.",
        ));
    }

    if has_other_value(headers, "upstash-encoding", b"base64") {
        return Err(bad_request(
            "Upstash-Encoding must be base64. Omit the header to receive text.",
        ));
    }
    if has_other_value(headers, "upstash-response-format", b"json") {
        return Err(bad_request(
            "Upstash-Response-Format must be json. Use the Redis port to receive RESP.",
        ));
    }

    // `fetch` sends this type by default.
    let is_plain_text = headers
        .get(http::header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    if is_plain_text { Ok(()) } else { expect_json(headers) }
}

/// Returns whether the header `name` is present with a value other than `supported`.
fn has_other_value(headers: &HeaderMap, name: &str, supported: &[u8]) -> bool {
    headers.get(name).is_some_and(|value| !value.as_bytes().eq_ignore_ascii_case(supported))
}

fn bad_request(detail: &'static str) -> ApiProblem {
    ApiProblem::new(ProblemKind::BadRequest, detail)
}
