//! `GET /slowlog/` lists this node's latest slow requests.

use axum_core::extract::Request;
use http::StatusCode;
use serde::Serialize;

use super::json_documents::{format_timestamp, json_response};
use crate::{
    problem::ApiProblem, request::query::Query, response::Response, state::RequestContext,
};

/// The latest slow requests of one node.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct SlowLog {
    /// The duration from which a request is logged.
    threshold_micros: u64,
    /// The requests, newest first.
    entries: Vec<SlowLogEntry>,
}

/// A slow request.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct SlowLogEntry {
    /// A number that increases with each entry until the node restarts.
    id: u64,
    /// When the request ended.
    time: String,
    /// The duration, including waits for locks, the disk and other nodes.
    duration_micros: u64,
    /// `http` or `redis`.
    protocol: &'static str,
    /// The HTTP operation or the Redis command.
    operation: &'static str,
    /// The first key, or the prefix of a range.
    key: Option<String>,
    /// The address of the client or its proxy.
    client: Option<String>,
    /// The name from `CLIENT SETNAME`.
    client_name: Option<String>,
    /// The name of the token. It is `-` for the root token and on a server without tokens.
    token: String,
    /// The number of pipelined commands that ran together.
    commands: usize,
}

impl From<kvstore_service::SlowLogEntry> for SlowLogEntry {
    fn from(entry: kvstore_service::SlowLogEntry) -> Self {
        let request = entry.request;
        Self {
            id: entry.id,
            time: format_timestamp(entry.time),
            duration_micros: entry.duration_micros,
            protocol: request.protocol,
            operation: request.operation,
            key: request.key,
            client: request.client.map(|address| address.to_string()),
            client_name: request.client_name,
            token: request.token,
            commands: request.commands,
        }
    }
}

/// Get the slow log
///
/// Lists the latest slow requests that this node received over either protocol. This operation
/// requires the `admin` permission.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/slowlog/",
    tag = "operation",
    responses((status = 200, description = "The slow log", body = SlowLog, examples(
        ("script" = (summary = "A slow script", value = json!({ "threshold_micros": 100_000, "entries": [{
            "id": 0, "time": "2026-11-22T21:00:00.000000Z", "duration_micros": 412_000, "protocol": "redis", "operation": "evalsha",
            "key": "report:daily", "client": "192.0.2.7:51234", "client_name": "reports", "token": "shop", "commands": 1
        }] }))),
    ))),
))]
pub(crate) async fn read_slow_log(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;
    let entries = api.session.slow_log(api.caller)?.entries().into_iter().map(Into::into).collect();
    let threshold_micros = api.session.slow_log_threshold_micros();
    Ok(json_response(StatusCode::OK, &SlowLog { threshold_micros, entries }))
}
