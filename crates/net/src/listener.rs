//! Accepts connections, acquires a connection permit for each one, and drains the connections at
//! shutdown.
//!
//! Each connection occupies one of a limited number of *slots*, and its *permit* holds that slot. A
//! new connection may get its slot by *evicting* another one. To *drain* is to let the requests in
//! flight finish before their connections close.
//!
//! Everything that is specific to a protocol is behind the `ListenerProtocol` trait.

use std::{future::Future, io, net::SocketAddr, sync::Arc, time::Duration};

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    closer::ConnectionCloser,
    connection_limit::{ConnectionLimit, ConnectionPermit, ConnectionSlots, SWEEP_INTERVAL},
    metrics::ConnectionMetrics,
    stream::ClientStream,
    tls::{HandshakeOutcome, ListenerTls},
};

/// The number of extra connections beyond the limit that may only send health probes. They keep a
/// supervisor from mistaking a busy node for a dead one.
const PROBES_MAX: usize = 64;
/// The delay after `accept` fails, which usually means that the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Detects a lost client machine after a minute. Otherwise, a queue worker that vanished during a
/// blocking pop would still be handed a job.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);

/// The settings of a listener.
#[derive(Clone)]
pub struct ListenerOptions {
    /// The connection limit, which other listeners may share.
    pub connections: ConnectionLimit,
    /// How long shutdown waits for requests in flight.
    pub drain: Duration,
    /// The TLS settings, or `None` for plaintext connections.
    pub tls: Option<ListenerTls>,
}

/// The requests that a connection is allowed to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedRequests {
    All,
    /// A single health probe.
    Probes,
}

/// The protocol that a listener serves on its connections.
pub trait ListenerProtocol: Send + Sync + 'static {
    /// Serves a connection until it ends, using `ConnectionCloser::drive`. Dropping `permit` frees
    /// the slot for another connection.
    fn serve(
        &self,
        stream: ClientStream,
        permit: ConnectionPermit,
        allowed: AllowedRequests,
        closer: &ConnectionCloser,
    ) -> impl Future<Output = ()> + Send;

    /// Returns the response for a client that is rejected because all slots are in use, including
    /// those for probes.
    fn overload_response(&self) -> Vec<u8>;

    /// Returns the response for a client that sends plaintext to a TLS listener.
    fn tls_required_response(&self) -> Vec<u8>;

    /// Called when the drain starts. Long-polling requests must respond now.
    fn stop_waiting(&self);
}

/// The state shared by a listener's connections.
struct ListenerState<P> {
    protocol: P,
    tls: Option<ListenerTls>,
    closer: ConnectionCloser,
    metrics: ConnectionMetrics,
}

/// Serves connections until `shutdown` is canceled, and then drains them within the configured time
/// limit. Returns the number of connections that were closed forcibly.
pub async fn listen<P: ListenerProtocol>(
    listener: TcpListener,
    protocol: P,
    options: ListenerOptions,
    shutdown: CancellationToken,
) -> usize {
    accept(listener, protocol, options, shutdown).await.drain().await
}

/// Accepts and serves connections until `stop` is canceled. It then closes the listener, and
/// returns the connections that are still being served.
pub async fn accept<P: ListenerProtocol>(
    listener: TcpListener,
    protocol: P,
    options: ListenerOptions,
    stop: CancellationToken,
) -> OpenConnections<P> {
    let shared = Arc::new(ListenerState {
        protocol,
        tls: options.tls,
        closer: ConnectionCloser::default(),
        metrics: ConnectionMetrics::new(),
    });
    let slots = options.connections.0;
    let probe_slots = ConnectionSlots::new(PROBES_MAX);
    let mut sweeps = tokio::time::interval(SWEEP_INTERVAL);
    let tracker = TaskTracker::new();

    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            _ = sweeps.tick() => {
                // Wake the connections whose requests have become slow.
                slots.sweep();
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                pause_after_accept_error(&error).await;
                continue;
            }
        };

        // Slow down if clients connect faster than evicted connections close.
        slots.wait_for_evictions().await;
        let slot = acquire_slot(&slots, &probe_slots);
        spawn_connection(&tracker, Arc::clone(&shared), stream, peer, slot);
    }

    drop(listener);
    tracker.close();
    OpenConnections { shared, tracker, drain: options.drain }
}

/// The connections of a listener that has been closed.
pub struct OpenConnections<P> {
    shared: Arc<ListenerState<P>>,
    tracker: TaskTracker,
    drain: Duration,
}

impl<P: ListenerProtocol> OpenConnections<P> {
    /// Drains the connections within the configured time limit. Returns the number of connections
    /// that were closed forcibly.
    pub async fn drain(self) -> usize {
        let Self { shared, tracker, drain } = self;
        shared.protocol.stop_waiting();
        shared.closer.drain.trigger();

        if tokio::time::timeout(drain, tracker.wait()).await.is_err() {
            shared.closer.abort.trigger();
            tracker.wait().await;
        }
        shared.closer.aborted_count()
    }
}

/// Logs the error and waits before the next `accept`, unless only one connection was affected.
async fn pause_after_accept_error(error: &io::Error) {
    if is_per_connection_error(error) {
        return;
    }

    tracing::warn!(%error, "cannot accept a connection; the usual cause is the open-file limit");
    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
}

fn is_per_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
    )
}

/// Acquires an ordinary slot, or a slot for a health probe if there is none.
fn acquire_slot(
    slots: &Arc<ConnectionSlots>,
    probe_slots: &Arc<ConnectionSlots>,
) -> Option<(ConnectionPermit, AllowedRequests)> {
    match slots.acquire() {
        Some(permit) => Some((permit, AllowedRequests::All)),
        None => Some((probe_slots.acquire()?, AllowedRequests::Probes)),
    }
}

/// Starts a task that serves a connection, or rejects the connection if it has no slot.
fn spawn_connection<P: ListenerProtocol>(
    tracker: &TaskTracker,
    shared: Arc<ListenerState<P>>,
    stream: TcpStream,
    peer: SocketAddr,
    slot: Option<(ConnectionPermit, AllowedRequests)>,
) {
    if let Some((permit, allowed)) = slot {
        permit.state.peer.get_or_init(|| peer);
        tracker.spawn(serve_connection(shared, stream, permit, allowed));
    } else {
        shared.metrics.rejected.increment(1);
        tracker.spawn(reject_connection(shared, stream));
    }
}

/// Closes a connection for which there is no slot.
async fn reject_connection<P: ListenerProtocol>(shared: Arc<ListenerState<P>>, stream: TcpStream) {
    // A TLS handshake is too expensive for a client that is being rejected.
    if shared.tls.is_none() {
        shared.closer.reject(stream, &shared.protocol.overload_response()).await;
    }
}

/// Serves one connection until it ends, and updates the connection metrics.
#[expect(
    clippy::manual_async_fn,
    reason = "an `async fn` would store its arguments twice for the lifetime of the connection"
)]
fn serve_connection<P: ListenerProtocol>(
    shared: Arc<ListenerState<P>>,
    stream: TcpStream,
    permit: ConnectionPermit,
    allowed: AllowedRequests,
) -> impl Future<Output = ()> + Send {
    async move {
        record_opened(&shared.metrics, &permit, allowed);
        set_socket_options(&stream);

        let (stream, permit) = match &shared.tls {
            None => (ClientStream::Plain(stream), permit),
            // The future is boxed, because otherwise every connection would keep the memory of a
            // handshake.
            Some(tls) => match Box::pin(handshake(&shared, tls, stream, permit)).await {
                Some(encrypted) => encrypted,
                None => {
                    shared.metrics.open.decrement(1.0);
                    return;
                }
            },
        };

        start_protocol(&shared, stream, permit, allowed).await;
        shared.metrics.open.decrement(1.0);
    }
}

fn record_opened(metrics: &ConnectionMetrics, permit: &ConnectionPermit, allowed: AllowedRequests) {
    metrics.open.increment(1.0);
    if permit.caused_eviction {
        metrics.evicted.increment(1);
    }
    // A connection that may only send a health probe also counts as rejected.
    if allowed == AllowedRequests::Probes {
        metrics.rejected.increment(1);
    }
}

fn set_socket_options(stream: &TcpStream) {
    // Without this, Nagle's algorithm delays small responses until the peer acknowledges earlier
    // data.
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE);
}

/// Performs the TLS handshake. Returns `None` if it did not produce a usable connection.
async fn handshake<P: ListenerProtocol>(
    shared: &ListenerState<P>,
    tls: &ListenerTls,
    stream: TcpStream,
    permit: ConnectionPermit,
) -> Option<(ClientStream, ConnectionPermit)> {
    match tls.accept(stream, &permit, &shared.closer).await {
        HandshakeOutcome::Done(stream) => return Some((stream, permit)),
        HandshakeOutcome::Plain(stream) => {
            drop(permit);
            shared.closer.reject(stream, &shared.protocol.tls_required_response()).await;
        }
        HandshakeOutcome::Failed(error) => {
            shared.metrics.failed_handshakes.increment(1);
            tracing::debug!(%error, "TLS handshake failed");
        }
        HandshakeOutcome::Closed => {}
    }
    None
}

/// Restarts the idle time, so that a TLS handshake does not count toward it, and starts serving.
fn start_protocol<P: ListenerProtocol>(
    shared: &ListenerState<P>,
    stream: ClientStream,
    permit: ConnectionPermit,
    allowed: AllowedRequests,
) -> impl Future<Output = ()> + Send {
    permit.state.mark_idle();
    shared.protocol.serve(stream, permit, allowed, &shared.closer)
}
