//! Records a request in the metrics, the request log and the slow log, and turns its result into a
//! response. The middleware and the fast path create one trace for each request.

use std::{net::SocketAddr, sync::Arc, time::Instant};

use axum_core::extract::Request;
use http::{HeaderValue, StatusCode, header};
use kvstore_service::{Caller, Session};
use kvstore_types::Key;

use crate::{
    operation::Operation,
    problem::ApiProblem,
    request_id::{self, X_REQUEST_ID},
    request_log::{self, RequestLogEntry},
    response::Response,
    slow_requests,
    state::ApiState,
};

/// The state of one request that is needed to log it and record its metrics.
pub(crate) struct RequestTrace {
    pub(crate) operation: Operation,
    started: Instant,
    /// The request ID, if the client sent one.
    client_request_id: Option<HeaderValue>,
    log_entry: Option<RequestLogEntry>,
}

impl RequestTrace {
    pub(crate) fn start(operation: Operation, peer: Option<SocketAddr>, request: &Request) -> Self {
        Self {
            operation,
            started: Instant::now(),
            client_request_id: request_id::from_headers(request.headers()),
            log_entry: request_log::is_enabled().then(|| RequestLogEntry::new(peer, request)),
        }
    }

    /// Creates a trace that has no request ID and is not logged.
    pub(crate) fn unlogged(operation: Operation) -> Self {
        Self { operation, started: Instant::now(), client_request_id: None, log_entry: None }
    }

    /// Adds the authenticated caller to the request log.
    pub(crate) fn set_caller(&self, caller: &Arc<Caller>) {
        if let Some(log_entry) = &self.log_entry {
            let _ = log_entry.caller.set(Arc::clone(caller));
        }
    }

    /// Records the response status and latency.
    pub(crate) fn record_metrics(&self, api: &ApiState, status: StatusCode) {
        api.metrics.record_response(self.operation, status, self.started.elapsed());
    }

    pub(crate) fn log_if_slow(
        &self,
        session: &Session<'_>,
        peer: Option<SocketAddr>,
        key: impl FnOnce() -> Option<Key>,
    ) {
        session.log_if_slow(self.started.elapsed(), || {
            slow_requests::describe(self.operation, key().as_ref(), peer, session.caller().name())
        });
    }

    /// Converts the result into a response, records its metrics, and logs it.
    pub(crate) fn finish(self, api: &ApiState, result: Result<Response, ApiProblem>) -> Response {
        let mut response = match result {
            Ok(mut response) => {
                if let Some(id) = &self.client_request_id {
                    response.headers_mut().insert(X_REQUEST_ID, id.clone());
                }
                response
            }
            Err(problem) => {
                problem_response(problem, self.operation, self.client_request_id.clone())
            }
        };

        self.record_metrics(api, response.status());
        if let Some(log_entry) = &self.log_entry {
            log_entry.log_response(self.operation, &response, self.started);
        }

        let status = response.status();
        let is_error = status.is_client_error() || status.is_server_error();
        if is_error || self.operation == Operation::Unknown {
            response
                .headers_mut()
                .entry(header::CACHE_CONTROL)
                .or_insert(HeaderValue::from_static("no-store"));
        }

        response
    }
}

/// Converts a problem into a response and logs the details that are not sent to the client.
fn problem_response(
    problem: ApiProblem,
    operation: Operation,
    client_request_id: Option<HeaderValue>,
) -> Response {
    let id = client_request_id.unwrap_or_else(request_id::new);
    let id_text = id.to_str().unwrap_or_default();
    problem.log(id_text, operation.name());

    let mut response = problem.into_response(id_text, operation.is_write());
    response.headers_mut().insert(X_REQUEST_ID, id);
    response
}
