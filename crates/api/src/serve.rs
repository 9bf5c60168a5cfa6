//! Serves HTTP connections. This module drives hyper directly because `axum::serve` sets no
//! timeouts, no `TCP_NODELAY`, and no connection limit.
//!
//! A connection starts on the *fast path*, which serves short requests for a single key without
//! hyper. Any other request moves the connection to hyper, and the next short request moves it
//! back. At each switch, `GuardedIo::unread` puts back the bytes that were read but not consumed.
//!
//! If the connection limit is reached and all connections are busy, a new connection gets
//! `AllowedRequests::Probes`. It skips the fast path and may send only one health probe.
//!
//! hyper responds to malformed HTTP itself, with a status and no body. If a request has both
//! `Transfer-Encoding` and `Content-Length`, hyper ignores the length and closes the connection
//! after the response (RFC 9112, 6.1), which prevents request smuggling.
//!
//! `kvstore-net` is responsible for accepting, limiting and closing connections.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use kvstore_net::{
    AllowedRequests, BUFFER_BYTES_MAX, ClientStream, CloseReason, ConnectionCloser,
    ConnectionLimit, ConnectionPermit, GuardedIo, ListenerOptions, ListenerProtocol, ListenerTls,
    RequestTracker, SendTimeouts, TlsConfig, listen,
};
use kvstore_service::{Budget, RejectionReason};
use kvstore_types::limits;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    app::HttpApp,
    fast_path::{self, FastPath, FastPathExit, IdleTimeout},
    hyper_fallback::{HyperExit, HyperFallback, LastStep},
    limits::{
        EVENTS_UNREAD_SECONDS_MAX, HEADER_BYTES_MAX, HEADER_TIMEOUT_MS_DEFAULT,
        SEND_TIMEOUT_MS_DEFAULT,
    },
    peer_upgrade::PeerUpgrade,
    problem::ApiProblem,
};

/// The response to a plain HTTP request on a TLS port.
const TLS_REQUIRED_RESPONSE: &str = "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; \
    charset=utf-8\r\ncontent-length: 58\r\nconnection: close\r\n\r\nThis port speaks HTTPS. Begin \
    the URL with https:// here.\n";

/// The connection limit, timeouts and TLS settings of the HTTP server.
#[derive(Clone)]
pub struct ServeOptions {
    /// The connection limit, which is shared with the listeners of other protocols.
    pub connections: ConnectionLimit,
    /// The timeout for receiving the request headers, which is also the idle timeout.
    pub header_timeout: Duration,
    /// How long sending a response may stall.
    pub send_timeout: Duration,
    /// How long shutdown waits for in-flight requests.
    pub drain: Duration,
    /// Provides the TLS configuration for each new connection. `None` serves plain HTTP.
    pub tls: Option<TlsConfig>,
}

impl Default for ServeOptions {
    fn default() -> Self {
        Self {
            connections: ConnectionLimit::new(limits::CONNECTIONS_MAX_DEFAULT),
            header_timeout: Duration::from_millis(HEADER_TIMEOUT_MS_DEFAULT),
            send_timeout: Duration::from_millis(SEND_TIMEOUT_MS_DEFAULT),
            drain: Duration::from_millis(limits::DRAIN_MS_MAX_DEFAULT),
            tls: None,
        }
    }
}

/// Serves requests until `shutdown` is canceled, and then drains connections for up to
/// `options.drain`. Returns the number of connections that had to be closed forcibly.
///
/// # Errors
/// Fails if the listener is unusable.
// This returns a boxed future because an `async fn` would be compiled again in every crate that
// awaits it, together with all the handlers that it calls.
pub fn serve(
    listener: TcpListener,
    app: HttpApp,
    options: ServeOptions,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<usize>> {
    // The TLS handshake has the same timeout as the request headers.
    let tls = options
        .tls
        .clone()
        .map(|config| ListenerTls { config, handshake_timeout: options.header_timeout });
    let listener_options =
        ListenerOptions { connections: options.connections.clone(), drain: options.drain, tls };

    Box::pin(async move {
        Ok(listen(listener, HttpProtocol::new(app, &options), listener_options, shutdown).await)
    })
}

/// The HTTP implementation of `ListenerProtocol`.
struct HttpProtocol {
    http: http1::Builder,
    /// The same configuration as `http`, but with keep-alive disabled.
    http_once: http1::Builder,
    /// The memory budget for connection buffers.
    buffers: Budget,
    app: HttpApp,
    timeouts: SendTimeouts,
    idle_timeout: Duration,
}

impl HttpProtocol {
    fn new(app: HttpApp, options: &ServeOptions) -> Self {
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
            app,
            idle_timeout: options.header_timeout,
            timeouts: SendTimeouts {
                response: options.send_timeout,
                streaming: options.send_timeout.min(stall_timeout),
            },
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
            let mut pending_response = None;
            if allowed_requests == AllowedRequests::All {
                let idle = IdleTimeout { timer: timer.as_mut(), limit: self.idle_timeout };
                let end = {
                    let mut serving = pin!(fast_path.serve(&mut io, idle));
                    closer.drive(&permit, &tracker, &mut serving, |_| ()).await
                };
                let CloseReason::Protocol(Ok(FastPathExit::Fallback(bytes, response))) = end else {
                    return;
                };
                pending_response = response;
                io.unread(bytes);
            }

            let http = match allowed_requests {
                AllowedRequests::All => &self.http,
                AllowedRequests::Probes => &self.http_once,
            };
            let fallback =
                HyperFallback { http, app, allowed_requests, response: pending_response };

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
