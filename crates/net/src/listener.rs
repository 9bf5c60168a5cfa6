//! The listener: accepts connections, finds a place for each, and drains them at a shutdown.
//!
//! It knows no protocol, but what `Protocol` says.

use std::{future::Future, io, sync::Arc, time::Duration};

use tokio::net::{TcpListener, TcpStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    closing::Closing,
    metrics::ConnectionMetrics,
    places::{ConnectionLimit, Place, Places, SWEEP_INTERVAL},
    stream::Stream,
    tls::{Handshake, Tls},
};

/// Places beyond the limit, for probes alone: a supervisor must not take a node for dead that has much to do.
const PROBES_MAX: usize = 64;
/// Wait after the system refused to accept, for want of file descriptors most likely.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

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
pub enum Serves {
    All,
    /// One probe.
    Probes,
}

/// What is spoken on the connections of a listener.
pub trait Protocol: Send + Sync + 'static {
    /// Serves a connection to its end, by `Closing::drive`. The place is free for another one as soon as it is dropped.
    fn serve(
        &self,
        stream: Stream,
        place: Place,
        serves: Serves,
        closing: &Closing,
    ) -> impl Future<Output = ()> + Send;

    /// What a client is sent for which there is no place, not even for a probe.
    fn refusal(&self) -> Vec<u8>;

    /// What a client is sent that does not speak TLS, where the listener does.
    fn refusal_without_tls(&self) -> Vec<u8>;

    /// A drain begins: requests that wait for something to happen are to be answered now.
    fn stop_waiting(&self);
}

/// What the connections of a listener share.
struct Shared<P> {
    protocol: P,
    tls: Option<Tls>,
    closing: Closing,
    metrics: ConnectionMetrics,
}

/// Serves until `shutdown` is cancelled, then drains within the limit. Returns how many connections were cut.
pub async fn listen<P: Protocol>(
    listener: TcpListener,
    protocol: P,
    options: ListenerOptions,
    shutdown: CancellationToken,
) -> usize {
    let shared = Arc::new(Shared {
        protocol,
        tls: options.tls,
        closing: Closing::default(),
        metrics: ConnectionMetrics::new(),
    });
    let (places, probes) = (options.connections.0, Places::new(PROBES_MAX));
    let mut sweeps = tokio::time::interval(SWEEP_INTERVAL);
    let tracker = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            _ = sweeps.tick() => {
                places.sweep();
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) if is_about_one_connection(&error) => continue,
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        places.settle().await;
        let taken = places
            .take()
            .map(|place| (place, Serves::All))
            .or_else(|| Some((probes.take()?, Serves::Probes)));
        let shared = Arc::clone(&shared);
        match taken {
            Some((place, serves)) => tracker.spawn(connection(shared, stream, place, serves)),
            None => {
                shared.metrics.refused.increment(1);
                tracker.spawn(async move {
                    // A handshake costs too much for a client that is turned away.
                    if shared.tls.is_none() {
                        shared.closing.refuse(stream, &shared.protocol.refusal()).await;
                    }
                })
            }
        };
    }
    drop(listener);
    tracker.close();
    shared.protocol.stop_waiting();
    shared.closing.drain.now();
    if tokio::time::timeout(options.drain, tracker.wait()).await.is_err() {
        shared.closing.cut.now();
        tracker.wait().await;
    }
    shared.closing.cut_count()
}

fn is_about_one_connection(error: &io::Error) -> bool {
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
fn connection<P: Protocol>(
    shared: Arc<Shared<P>>,
    stream: TcpStream,
    place: Place,
    serves: Serves,
) -> impl Future<Output = ()> + Send {
    async move {
        shared.metrics.open.increment(1.0);
        if place.evicts {
            shared.metrics.evicted.increment(1);
        }
        if serves == Serves::Probes {
            shared.metrics.refused.increment(1);
        }
        // Without this, small answers wait for the peer's acknowledgements.
        let _ = stream.set_nodelay(true);
        'served: {
            let (stream, place) = match &shared.tls {
                // Boxed, or each connection would keep the memory of a handshake.
                Some(tls) => match Box::pin(handshake(&shared, tls, stream, place)).await {
                    Some(encrypted) => encrypted,
                    None => break 'served,
                },
                None => (Stream::Plain(stream), place),
            };
            ready(&shared, stream, place, serves).await;
        }
        shared.metrics.open.decrement(1.0);
    }
}

fn ready<P: Protocol>(
    shared: &Shared<P>,
    stream: Stream,
    place: Place,
    serves: Serves,
) -> impl Future<Output = ()> + Send {
    place.seat.ended();
    shared.protocol.serve(stream, place, serves, &shared.closing)
}

/// `None` where the connection has ended with it.
async fn handshake<P: Protocol>(
    shared: &Shared<P>,
    tls: &Tls,
    stream: TcpStream,
    place: Place,
) -> Option<(Stream, Place)> {
    match tls.accept(stream, &place, &shared.closing).await {
        Handshake::Done(stream) => return Some((stream, place)),
        Handshake::Plain(stream) => {
            drop(place);
            shared.closing.refuse(stream, &shared.protocol.refusal_without_tls()).await;
        }
        Handshake::Failed(error) => {
            shared.metrics.failed_handshakes.increment(1);
            tracing::debug!(%error, "a TLS handshake failed");
        }
        Handshake::Gone => {}
    }
    None
}
