//! Handles each request that hyper has parsed, and reports its progress to the connection's
//! `RequestTracker`.
//!
//! The tracker must know when the connection is [between requests](crate::watched_bodies), because
//! only then may the connection return to the fast path. That is the case once a keep-alive request
//! has been read completely, unless its response ends the use of HTTP.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use axum_core::{body::Body, extract::Request};
use http::{HeaderValue, StatusCode, Version, header};
use http_body::Body as _;
use hyper::body::Incoming;
use kvstore_net::{AllowedRequests, DropReason, RequestTracker};

use crate::{
    app::HttpApp,
    extensions::{EndlessStream, ProbesOnly},
    peer_upgrade::PeerUpgrade,
    response::Response,
    watched_bodies::{WatchedRequestBody, WatchedResponseBody},
};

/// The service that hyper calls for the requests of one connection.
pub(super) struct ConnectionService<'a> {
    pub(super) app: &'a HttpApp,
    pub(super) tracker: &'a Arc<RequestTracker>,
    pub(super) allowed_requests: AllowedRequests,
    /// The response to the first request, if the fast path has already executed that request.
    pub(super) pending_response: Mutex<Option<Response>>,
    /// Set by a response that upgrades the connection to the peer protocol.
    pub(super) upgrade: OnceLock<PeerUpgrade>,
}

impl ConnectionService<'_> {
    pub(super) fn call(
        &self,
        request: hyper::Request<Incoming>,
    ) -> impl Future<Output = Result<http::Response<WatchedResponseBody>, Infallible>> {
        let request = self.start_request(request);
        let pending_response =
            self.pending_response.lock().unwrap_or_else(PoisonError::into_inner).take();

        async move {
            let mut response = match pending_response {
                Some(response) => {
                    // The fast path has already executed this request, so it must not run again.
                    drop(request);
                    response
                }
                None => self.app.handle(request).await,
            };

            // hyper skips the rest of a dropped body if it has already arrived, and otherwise
            // closes the connection. Let hyper decide before it writes the response, so that it
            // can send `Connection: close` and the client does not reuse the connection.
            if self.tracker.take_body_unread() {
                tokio::task::yield_now().await;
            }

            self.start_response(&mut response);
            Ok(response.map(|body| WatchedResponseBody::new(body, Arc::clone(self.tracker))))
        }
    }

    /// Reports a new request to the tracker, and wraps its body so that the tracker sees its progress.
    fn start_request(&self, mut request: hyper::Request<Incoming>) -> Request {
        self.tracker.start_request();
        // A request with any `Connection` header is treated as if it might close the connection.
        let keeps_alive = request.version() == Version::HTTP_11
            && !request.headers().contains_key(header::CONNECTION);
        // If a body follows, its wrapper sets this flag when the body has been read.
        self.tracker.set_between_requests(keeps_alive && request.body().is_end_stream());

        if self.allowed_requests == AllowedRequests::Probes {
            request.extensions_mut().insert(ProbesOnly);
        }

        request.map(|body| {
            // Avoid an allocation if the body is empty.
            if body.is_end_stream() {
                Body::empty()
            } else {
                Body::new(WatchedRequestBody::new(body, Arc::clone(self.tracker), keeps_alive))
            }
        })
    }

    /// Reports a response to the tracker, and decides whether the connection is kept alive, closed or
    /// upgraded after that response.
    fn start_response(&self, response: &mut Response) {
        if is_last_response(response)
            && let Some(reason) = drop_reason_of_status(response.status())
        {
            self.tracker.state.report_drop(reason);
        }

        if let Some(upgrade) = response.extensions().get::<PeerUpgrade>() {
            // This is set at most once, because the connection no longer uses HTTP after an upgrade.
            let _ = self.upgrade.set(upgrade.clone());
        } else if self.app.is_shutting_down() {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }

        if is_last_response(response) {
            self.tracker.set_between_requests(false);
        }
        let is_endless = response.extensions().get::<EndlessStream>().is_some();
        self.tracker.start_response(is_endless);
    }
}

/// Returns whether a response closes or upgrades its connection. No other has a `Connection` header.
fn is_last_response(response: &Response) -> bool {
    response.headers().contains_key(header::CONNECTION)
}

/// Classifies a response that closes its connection, because the rest of the request is unusable.
const fn drop_reason_of_status(status: StatusCode) -> Option<DropReason> {
    match status {
        StatusCode::REQUEST_TIMEOUT => Some(DropReason::ReceiveTimeout),
        StatusCode::PAYLOAD_TOO_LARGE => Some(DropReason::ProtocolError),
        // The client has left, or the rejection has been reported with its reason code.
        _ => None,
    }
}
