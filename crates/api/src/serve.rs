//! HTTP on connections: hyper by hand, since `axum::serve` sets no timeout, no TCP_NODELAY and no cap on connections.
//!
//! hyper answers what is no HTTP by itself, with a status and no body, and keeps framing unambiguous: beside `Transfer-Encoding` it
//! ignores `Content-Length`, and then closes the connection after the answer (RFC 9112, 6.1), so nothing can be smuggled behind it.
//!
//! How connections are accepted, limited and ended is not known here: `kvstore-net` has that.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use kvstore_net::{
    AllowedRequests, BUFFER_BYTES_MAX, CloseReason, ConnectionCloser, ConnectionLimit,
    ConnectionPermit, GuardedIo, ListenerOptions, Protocol, RequestTracker, SendTimeouts, Stream,
    Tls, TlsConfig, listen,
};
use kvstore_service::{Budget, Reason};
use kvstore_types::limits;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    app::App,
    fast_path::{self, FastPath, FastPathExit, IdleTimeout},
    hyper_fallback::{HyperExit, HyperFallback},
    limits::{
        EVENTS_UNREAD_SECONDS_MAX, HEADER_BYTES_MAX, HEADER_TIMEOUT_MS_DEFAULT,
        SEND_TIMEOUT_MS_DEFAULT,
    },
    peer_upgrade::PeerUpgrade,
    problem::Problem,
    request_log,
};

/// The answer to plain HTTP at a port with TLS.
const TLS_REQUIRED_RESPONSE: &str = "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: 58\r\nconnection: close\r\n\r\n\
    This port speaks HTTPS. Begin the URL with https:// here.\n";

/// Limits of serving.
#[derive(Clone)]
pub struct ServeOptions {
    /// The connection limit, which the listeners of other protocols share.
    pub connections: ConnectionLimit,
    /// Time for the head of a request to arrive; also how long an idle connection is kept.
    pub header_timeout: Duration,
    /// Time in which a write of an answer must make progress.
    pub send_timeout: Duration,
    /// How long a shutdown waits for requests under way.
    pub drain: Duration,
    /// Gives the TLS settings for the next connection; `None` serves plain HTTP.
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

/// Serves until `shutdown` is cancelled, then drains within the bound. Returns how many connections were cut.
///
/// # Errors
/// The listener is broken.
//
// Boxed: an `async fn` would be compiled again, with every handler that it can reach, by each crate that awaits it.
pub fn serve(
    listener: TcpListener,
    app: App,
    options: ServeOptions,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<usize>> {
    // A handshake has the time that a head has.
    let tls =
        options.tls.clone().map(|config| Tls { config, handshake_timeout: options.header_timeout });
    let limits =
        ListenerOptions { connections: options.connections.clone(), drain: options.drain, tls };
    Box::pin(async move {
        Ok(listen(listener, HttpProtocol::new(app, &options), limits, shutdown).await)
    })
}

/// The protocol.
struct HttpProtocol {
    http: http1::Builder,
    /// The same for one request per connection.
    http_once: http1::Builder,
    /// For the connections' buffers.
    buffers: Budget,
    app: App,
    timeouts: SendTimeouts,
    idle_timeout: Duration,
}

impl HttpProtocol {
    fn new(app: App, options: &ServeOptions) -> Self {
        let mut http = http1::Builder::new();
        // The number of fields is checked by the layer: hyper's own setting for it costs an allocation per request.
        http.timer(TokioTimer::new())
            .header_read_timeout(options.header_timeout)
            .max_header_size(HEADER_BYTES_MAX)
            .max_buf_size(BUFFER_BYTES_MAX);
        let stall_timeout = Duration::from_secs(EVENTS_UNREAD_SECONDS_MAX);
        Self {
            http_once: http.clone().keep_alive(false).clone(),
            http,
            // Apart from that of requests: heads, for which no token is needed, must not take the memory of those who have one.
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

impl Protocol for HttpProtocol {
    async fn serve(
        &self,
        stream: Stream,
        permit: ConnectionPermit,
        serves: AllowedRequests,
        closing: &ConnectionCloser,
    ) {
        let app = &self
            .app
            .with_peer(request_log::is_enabled().then(|| stream.peer_addr().ok()).flatten());
        let watch = Arc::new(RequestTracker::new(&permit));
        let mut buffers = self.buffers.empty_reservation();
        let mut io = GuardedIo::new(stream, Arc::clone(&watch), self.timeouts, move |bytes| {
            buffers.resize(bytes)
        })
        .with_handoff(fast_path::can_handle);
        let mut fast_path = FastPath::new(app, &watch, closing);
        let mut timer = pin!(tokio::time::sleep(self.idle_timeout));
        loop {
            let mut response = None;
            if serves == AllowedRequests::All {
                let idle = IdleTimeout { timer: timer.as_mut(), limit: self.idle_timeout };
                let end = {
                    let mut serving = pin!(fast_path.serve(&mut io, idle));
                    closing.drive(&permit, &watch, &mut serving, |_| ()).await
                };
                match end {
                    CloseReason::Protocol(Ok(FastPathExit::Fallback(bytes, pending))) => {
                        response = pending;
                        io.unread(bytes);
                    }
                    CloseReason::Protocol(_) | CloseReason::Evicted | CloseReason::Aborted => {
                        return;
                    }
                }
            }
            let fallback = HyperFallback {
                http: if serves == AllowedRequests::All { &self.http } else { &self.http_once },
                app,
                serves,
                response,
            };
            match fallback.serve(io, &watch, &permit, closing).await {
                HyperExit::FastPath(returned) => io = returned,
                HyperExit::Ended => return,
                HyperExit::Upgraded(PeerUpgrade(handle_peer), io) => {
                    drop(permit);
                    return handle_peer(io.into_inner());
                }
                HyperExit::Lingering(io) => {
                    drop(permit);
                    // What is left is a body, not a head, which would take memory.
                    watch.start_request();
                    return closing.linger(io).await;
                }
                HyperExit::Rejected(io, problem) => {
                    drop(permit);
                    return closing.reject(io, &problem.into_bytes()).await;
                }
            }
        }
    }

    fn overload_response(&self) -> Vec<u8> {
        Problem::from(Reason::TooManyConnections).into_bytes()
    }

    fn tls_required_response(&self) -> Vec<u8> {
        TLS_REQUIRED_RESPONSE.into()
    }

    fn stop_waiting(&self) {
        self.app.stop_watchers();
    }
}
