//! The listener: accepts connections, finds a place for each, and drains them at a shutdown.
//!
//! It knows no protocol, but what `Protocol` says.

use std::{future::Future, io, sync::Arc, time::Duration};

use tokio::net::{TcpListener, TcpStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    closer::ConnectionCloser,
    connection_limit::{ConnectionLimit, ConnectionPermit, ConnectionSlots, SWEEP_INTERVAL},
    metrics::ConnectionMetrics,
    stream::Stream,
    tls::{Handshake, Tls},
};

/// Places beyond the limit, for probes alone: a supervisor must not take a node for dead that has much to do.
const PROBES_MAX: usize = 64;
/// Wait after the system refused to accept, for want of file descriptors most likely.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Limits of a listener.
#[derive(Clone)]
pub struct ListenerOptions {
    /// The connection limit, which other listeners may share.
    pub connections: ConnectionLimit,
    /// How long a shutdown waits for requests under way.
    pub drain: Duration,
    /// What encrypts the connections; `None` leaves them as they are.
    pub tls: Option<Tls>,
}

/// What a connection may ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedRequests {
    All,
    /// One probe.
    Probes,
}

/// What is spoken on the connections of a listener.
pub trait Protocol: Send + Sync + 'static {
    /// Serves a connection to its end, by `ConnectionCloser::drive`. The place is free for another
    /// one as soon as it is dropped.
    fn serve(
        &self,
        stream: Stream,
        permit: ConnectionPermit,
        allowed: AllowedRequests,
        closer: &ConnectionCloser,
    ) -> impl Future<Output = ()> + Send;

    /// What a client is sent for which there is no place, not even for a probe.
    fn overload_response(&self) -> Vec<u8>;

    /// What a client is sent that does not speak TLS, where the listener does.
    fn tls_required_response(&self) -> Vec<u8>;

    /// A drain begins: requests that wait for something to happen are to be answered now.
    fn stop_waiting(&self);
}

/// What the connections of a listener share.
struct ListenerState<P> {
    protocol: P,
    tls: Option<Tls>,
    closer: ConnectionCloser,
    metrics: ConnectionMetrics,
}

/// Serves until `shutdown` is cancelled, then drains within the limit. Returns how many connections were cut.
pub async fn listen<P: Protocol>(
    listener: TcpListener,
    protocol: P,
    options: ListenerOptions,
    shutdown: CancellationToken,
) -> usize {
    let shared = Arc::new(ListenerState {
        protocol,
        tls: options.tls,
        closer: ConnectionCloser::default(),
        metrics: ConnectionMetrics::new(),
    });
    let (slots, probe_slots) = (options.connections.0, ConnectionSlots::new(PROBES_MAX));
    let mut sweeps = tokio::time::interval(SWEEP_INTERVAL);
    let tracker = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            _ = sweeps.tick() => {
                slots.sweep();
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) if is_per_connection_error(&error) => continue,
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        slots.wait_for_evictions().await;
        let admitted = slots
            .acquire()
            .map(|permit| (permit, AllowedRequests::All))
            .or_else(|| Some((probe_slots.acquire()?, AllowedRequests::Probes)));
        let shared = Arc::clone(&shared);
        match admitted {
            Some((permit, allowed)) => {
                tracker.spawn(serve_connection(shared, stream, permit, allowed))
            }
            None => {
                shared.metrics.rejected.increment(1);
                tracker.spawn(async move {
                    // A handshake costs too much for a client that is turned away.
                    if shared.tls.is_none() {
                        shared.closer.reject(stream, &shared.protocol.overload_response()).await;
                    }
                })
            }
        };
    }
    drop(listener);
    tracker.close();
    shared.protocol.stop_waiting();
    shared.closer.drain.trigger();
    if tokio::time::timeout(options.drain, tracker.wait()).await.is_err() {
        shared.closer.abort.trigger();
        tracker.wait().await;
    }
    shared.closer.aborted_count()
}

fn is_per_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
    )
}

/// Serves one connection to its end, and counts it.
#[expect(
    clippy::manual_async_fn,
    reason = "an `async fn` would keep its arguments twice for as long as the connection lives"
)]
fn serve_connection<P: Protocol>(
    shared: Arc<ListenerState<P>>,
    stream: TcpStream,
    permit: ConnectionPermit,
    allowed: AllowedRequests,
) -> impl Future<Output = ()> + Send {
    async move {
        shared.metrics.open.increment(1.0);
        if permit.caused_eviction {
            shared.metrics.evicted.increment(1);
        }
        if allowed == AllowedRequests::Probes {
            shared.metrics.rejected.increment(1);
        }
        // Without this, small answers wait for the peer's acknowledgements.
        let _ = stream.set_nodelay(true);
        'served: {
            let (stream, permit) = match &shared.tls {
                // Boxed, or each connection would keep the memory of a handshake.
                Some(tls) => match Box::pin(handshake(&shared, tls, stream, permit)).await {
                    Some(encrypted) => encrypted,
                    None => break 'served,
                },
                None => (Stream::Plain(stream), permit),
            };
            start_protocol(&shared, stream, permit, allowed).await;
        }
        shared.metrics.open.decrement(1.0);
    }
}

fn start_protocol<P: Protocol>(
    shared: &ListenerState<P>,
    stream: Stream,
    permit: ConnectionPermit,
    allowed: AllowedRequests,
) -> impl Future<Output = ()> + Send {
    permit.state.mark_idle();
    shared.protocol.serve(stream, permit, allowed, &shared.closer)
}

/// `None` where the connection has ended with it.
async fn handshake<P: Protocol>(
    shared: &ListenerState<P>,
    tls: &Tls,
    stream: TcpStream,
    permit: ConnectionPermit,
) -> Option<(Stream, ConnectionPermit)> {
    match tls.accept(stream, &permit, &shared.closer).await {
        Handshake::Done(stream) => return Some((stream, permit)),
        Handshake::Plain(stream) => {
            drop(permit);
            shared.closer.reject(stream, &shared.protocol.tls_required_response()).await;
        }
        Handshake::Failed(error) => {
            shared.metrics.failed_handshakes.increment(1);
            tracing::debug!(%error, "a TLS handshake failed");
        }
        Handshake::Closed => {}
    }
    None
}
