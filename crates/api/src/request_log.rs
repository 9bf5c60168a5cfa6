//! The request log, which writes one line per response to the `requests` target at the `debug`
//! level. Query strings, headers and bodies are omitted, so tokens and signatures are never logged.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Instant,
};

use axum_core::extract::Request;
use http::{HeaderValue, Method, Uri};
use kvstore_service::{Caller, RejectionReason};

use crate::{operation::Operation, request_id::X_REQUEST_ID, response::Response};

/// Returns whether the request log is enabled.
pub(crate) fn is_enabled() -> bool {
    tracing::enabled!(target: "requests", tracing::Level::DEBUG)
}

/// The request details that are logged when the response is ready.
pub(crate) struct RequestLogEntry {
    peer: Option<SocketAddr>,
    method: Method,
    uri: Uri,
    /// The caller, which is set after authentication.
    pub(crate) caller: OnceLock<Arc<Caller>>,
}

impl RequestLogEntry {
    pub(crate) fn new(peer: Option<SocketAddr>, request: &Request) -> Self {
        Self {
            peer,
            method: request.method().clone(),
            uri: request.uri().clone(),
            caller: OnceLock::new(),
        }
    }

    /// Writes the log line for `response`.
    pub(crate) fn log_response(&self, operation: Operation, response: &Response, started: Instant) {
        tracing::debug!(
            target: "requests",
            peer = self.peer.map(tracing::field::display),
            token = self.caller.get().map(|caller| caller.name()),
            method = %self.method,
            path = self.uri.path(),
            operation = operation.name(),
            status = response.status().as_u16(),
            reason = response.extensions().get::<RejectionReason>().map(|reason| reason.code()),
            micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX),
            request_id = response.headers().get(X_REQUEST_ID).and_then(|id: &HeaderValue| id.to_str().ok()),
            "request completed"
        );
    }
}
