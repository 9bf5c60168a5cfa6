//! Runs hyper on a connection for the requests that the fast path cannot handle. The connection
//! returns to the fast path as soon as a simple request arrives, which is a short request for a
//! single key.

mod connection_service;
mod exit;
mod until_fast_path;

use std::{
    pin::Pin,
    sync::{Arc, Mutex, OnceLock},
};

use hyper::{server::conn::http1::Builder, service::service_fn};
use hyper_util::rt::TokioIo;
use kvstore_net::{
    AllowedRequests, CloseReason, ConnectionCloser, ConnectionPermit, GuardedIo, RequestTracker,
    SendQueue,
};
use tokio::io::{AsyncRead, AsyncWrite};

pub(crate) use self::exit::{HyperExit, LastStep};
use self::{
    connection_service::ConnectionService,
    exit::{drop_reason_of_error, exit_for},
    until_fast_path::UntilFastPath,
};
use crate::{app::HttpApp, response::Response};

/// The state that hyper needs to serve a connection until the connection closes or returns to the
/// fast path.
pub(crate) struct HyperFallback<'a> {
    pub(crate) http: &'a Builder,
    pub(crate) app: &'a HttpApp,
    /// Whether all requests are served, or only health probes because of the connection limit.
    pub(crate) allowed_requests: AllowedRequests,
    /// The response to the first request, if the fast path has already executed that request.
    pub(crate) response: Option<Response>,
}

impl HyperFallback<'_> {
    /// Serves the connection until it closes, is upgraded, or can return to the fast path.
    pub(crate) async fn serve<S, R>(
        self,
        io: GuardedIo<S, R>,
        tracker: &Arc<RequestTracker>,
        permit: &ConnectionPermit,
        closer: &ConnectionCloser,
    ) -> HyperExit<GuardedIo<S, R>>
    where
        S: AsyncRead + AsyncWrite + SendQueue + Unpin,
        R: FnMut(u64) -> bool + Unpin,
    {
        let Self { http, app, allowed_requests, response } = self;
        let service = &ConnectionService {
            app,
            tracker,
            allowed_requests,
            pending_response: Mutex::new(response),
            upgrade: OnceLock::new(),
        };

        let connection =
            http.serve_connection(TokioIo::new(io), service_fn(|request| service.call(request)));
        let mut until_fast_path = UntilFastPath { connection, tracker };
        let end = closer
            .drive(permit, tracker, &mut until_fast_path, |future| {
                Pin::new(&mut future.connection).graceful_shutdown()
            })
            .await;
        if let CloseReason::Protocol(Err(error)) = &end
            && let Some(reason) = drop_reason_of_error(error, tracker)
        {
            tracker.state.report_drop(reason);
        }

        let parts = until_fast_path.connection.into_parts();
        exit_for(end, parts.io.into_inner(), parts.read_buf, service.upgrade.get(), tracker, closer)
    }
}
