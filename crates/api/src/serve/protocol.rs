//! Serves one HTTP connection.
//!
//! A connection starts on the *fast path*, which serves short requests for a single key without
//! hyper. Any other request moves the connection to hyper, and the next short request moves it
//! back. At each switch, `GuardedIo::unread` puts back the bytes that were read but not consumed.
//!
//! If the connection limit is reached and all connections are busy, a new connection gets
//! `AllowedRequests::Probes`. It skips the fast path and may send only one health probe.

use std::{pin::pin, sync::Arc, time::Duration};

use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use kvstore_net::{
    AllowedRequests, BUFFER_BYTES_MAX, ClientStream, CloseReason, ConnectionCloser,
    ConnectionPermit, GuardedIo, ListenerProtocol, RequestTracker, SendTimeouts,
};
use kvstore_service::{Budget, RejectionReason};

use super::options::ServeOptions;
use crate::{
    app::HttpApp,
    fast_path::{self, FastPath, FastPathExit, IdleTimeout},
    hyper_fallback::{HyperExit, HyperFallback, LastStep},
    limits::{
        CONNECTION_BYTES, EVENTS_UNREAD_SECONDS_MAX, HEADER_BYTES_MAX, HYPER_CONNECTION_BYTES,
    },
    peer_upgrade::PeerUpgrade,
    problem::ApiProblem,
};

/// The response to a plain HTTP request on a TLS port.
const TLS_REQUIRED_RESPONSE: &str = "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; \
    charset=utf-8\r\ncontent-length: 58\r\nconnection: close\r\n\r\nThis port speaks HTTPS. Begin \
    the URL with https:// here.\n";

/// The HTTP implementation of `ListenerProtocol`.
pub(super) struct HttpProtocol {
    http: http1::Builder,
    /// The same configuration as `http`, but with keep-alive disabled.
    http_once: http1::Builder,
    /// The memory budget for connection buffers.
    buffers: Budget,
    /// Counts the memory that every connection has, so that the caches shrink by it. The limit
    /// on connections bounds that memory.
    connections: Budget,
    app: HttpApp,
    timeouts: SendTimeouts,
    idle_timeout: Duration,
}

impl HttpProtocol {
    pub(super) fn new(app: HttpApp, options: &ServeOptions) -> Self {
        let mut http = http1::Builder::new();
        // The middleware checks the number of headers, because hyper's setting for it costs an
        // allocation per request.
        http.timer(TokioTimer::new())
            .header_read_timeout(options.header_timeout)
            .max_header_size(HEADER_BYTES_MAX)
            .max_buf_size(BUFFER_BYTES_MAX);

        let stall_timeout = Duration::from_secs(EVENTS_UNREAD_SECONDS_MAX);
        Self {
            http_once: http.clone().keep_alive(false).clone(),
            http,
            // Buffers have a separate budget so that unauthenticated clients cannot exhaust the
            // memory for authenticated requests by sending headers.
            buffers: Budget::new(app.budget().limit() / 8),
            connections: app.budget().separate_share(u64::MAX),
            app,
            idle_timeout: options.header_timeout,
            timeouts: SendTimeouts {
                response: options.send_timeout,
                streaming: options.send_timeout.min(stall_timeout),
            },
        }
    }

    const fn hyper_config(&self, allowed_requests: AllowedRequests) -> &http1::Builder {
        match allowed_requests {
            AllowedRequests::All => &self.http,
            AllowedRequests::Probes => &self.http_once,
        }
    }
}

impl ListenerProtocol for HttpProtocol {
    async fn serve(
        &self,
        stream: ClientStream,
        permit: ConnectionPermit,
        allowed_requests: AllowedRequests,
        closer: &ConnectionCloser,
    ) {
        let _memory = self.connections.reserve(CONNECTION_BYTES);
        let app = &self.app.with_peer(stream.peer_addr().ok());
        let tracker = Arc::new(RequestTracker::new(&permit));
        let mut buffers = self.buffers.empty_reservation();
        let mut io = GuardedIo::new(stream, Arc::clone(&tracker), self.timeouts, move |bytes| {
            buffers.resize(bytes)
        })
        .with_handoff(fast_path::can_handle);

        let mut fast_path = FastPath::new(app, &tracker, closer);
        let mut timer = pin!(tokio::time::sleep(self.idle_timeout));

        // The fast path and hyper take turns, each serving the requests that it can handle.
        let last_step = loop {
            // The fast path may have executed a request whose response only hyper can send. That
            // request is put back too, and hyper sends `response` instead of running it again.
            let response = match allowed_requests {
                // A health probe skips the fast path.
                AllowedRequests::Probes => None,
                AllowedRequests::All => {
                    let idle = IdleTimeout { timer: timer.as_mut(), limit: self.idle_timeout };
                    let end = {
                        let mut serving = pin!(fast_path.serve(&mut io, idle));
                        // The fast path notices a drain itself, so it needs no `finish` callback.
                        closer.drive(&permit, &tracker, &mut serving, |_| ()).await
                    };
                    let CloseReason::Protocol(Ok(FastPathExit::Fallback { input, response })) = end
                    else {
                        return;
                    };
                    io.unread(input);
                    response
                }
            };

            let _hyper_memory = self.connections.reserve(HYPER_CONNECTION_BYTES);
            let http = self.hyper_config(allowed_requests);
            let fallback = HyperFallback { http, app, allowed_requests, response };
            match fallback.serve(io, &tracker, &permit, closer).await {
                HyperExit::FastPath(returned) => io = returned,
                HyperExit::Ended => return,
                HyperExit::LastStep(last_step) => break last_step,
            }
        };

        // The connection no longer counts toward the connection limit.
        drop(permit);
        match last_step {
            LastStep::Upgraded(PeerUpgrade(handle_peer), io) => handle_peer(io.into_inner()),
            LastStep::Lingering(io) => {
                // Lingering discards whatever the client still sends. Tell the tracker that a
                // request has started, so that those bytes count as a body and are not charged
                // to the header buffer budget.
                tracker.start_request();
                closer.linger(io).await;
            }
            LastStep::Rejected(io, problem) => closer.reject(io, &problem.into_bytes()).await,
        }
    }

    fn overload_response(&self) -> Vec<u8> {
        ApiProblem::from(RejectionReason::TooManyConnections).into_bytes()
    }

    fn tls_required_response(&self) -> Vec<u8> {
        TLS_REQUIRED_RESPONSE.into()
    }

    fn stop_waiting(&self) {
        self.app.stop_watchers();
    }
}
