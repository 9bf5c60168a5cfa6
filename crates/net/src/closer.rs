//! Closes connections through eviction, graceful shutdown with a time limit, and lingering close.
//!
//! This module treats a protocol as a future that completes when its connection ends, and that can
//! be asked to finish after the request in flight.
//!
//! An eviction closes an idle or stalled connection to free its slot for a new connection. A
//! shutdown has two stages. The drain lets each connection finish its request in flight, and the
//! abort closes the connections that remain when the drain times out. A lingering close reads and
//! discards input for a short time, so that a TCP reset does not destroy the last response.

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::atomic::{AtomicUsize, Ordering},
    task::Poll,
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::Semaphore,
};

use crate::{
    close_signals::CloseSignals, connection_limit::ConnectionPermit,
    request_tracker::RequestTracker, shutdown_signal::ShutdownSignal,
};

/// How long the server keeps reading after it closes a connection on which the client is still
/// sending. This lets the client read the response.
const LINGER: Duration = Duration::from_secs(2);
/// The maximum number of lingering connections. They do not count toward the connection limit.
/// Further connections are closed immediately.
const LINGERING_MAX: usize = 128;
/// The size of the buffer into which a closing connection reads the bytes that it discards.
const SCRATCH_BYTES: usize = 4 << 10;

/// Coordinates the closing of a listener's connections.
#[derive(Debug)]
pub struct ConnectionCloser {
    pub(crate) drain: ShutdownSignal,
    pub(crate) abort: ShutdownSignal,
    aborted_count: AtomicUsize,
    lingering: Semaphore,
}

/// The reason why a connection ended.
#[derive(Debug)]
pub enum CloseReason<T> {
    /// The protocol's future completed, because the client or the protocol closed the connection.
    Protocol(T),
    /// The connection was idle or stalled, and it was closed to admit a new connection or because
    /// the server is shutting down.
    Evicted,
    /// The connection was still open when the drain timed out.
    Aborted,
}

impl Default for ConnectionCloser {
    fn default() -> Self {
        Self {
            drain: ShutdownSignal::default(),
            abort: ShutdownSignal::default(),
            aborted_count: AtomicUsize::new(0),
            lingering: Semaphore::new(LINGERING_MAX),
        }
    }
}

impl ConnectionCloser {
    /// Returns whether the server is shutting down.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drain.is_set()
    }

    /// Returns the number of connections that were closed because the drain timed out.
    pub(crate) fn aborted_count(&self) -> usize {
        self.aborted_count.load(Ordering::Relaxed)
    }

    /// Polls a connection's protocol future until it completes, the connection is evicted or the
    /// server shuts down.
    ///
    /// `finish` is called once, when the drain starts. It must make the protocol finish after the
    /// request in flight.
    pub async fn drive<P: Future + Unpin>(
        &self,
        permit: &ConnectionPermit,
        tracker: &RequestTracker,
        protocol: &mut P,
        finish: impl Fn(&mut P),
    ) -> CloseReason<P::Output> {
        let drain_started = pin!(self.drain.token.cancelled());
        let close_requested = pin!(permit.state.notify_close.notified());
        let mut signals = CloseSignals::new(permit, close_requested, drain_started);

        let reason = poll_fn(|cx| {
            // Poll the protocol first, so that a connection with a pending request is not evicted
            // as idle.
            if let Poll::Ready(result) = Pin::new(&mut *protocol).poll(cx) {
                return Poll::Ready(CloseReason::Protocol(result));
            }

            if !signals.need_polling(&self.drain) {
                return Poll::Pending;
            }
            signals.register(cx);

            if signals.poll_eviction(cx).is_ready() {
                return Poll::Ready(CloseReason::Evicted);
            }

            if signals.poll_drain_start(cx, &self.abort).is_ready() {
                finish(protocol);
                // Poll again, because an idle protocol can now complete immediately.
                if let Poll::Ready(result) = Pin::new(&mut *protocol).poll(cx) {
                    return Poll::Ready(CloseReason::Protocol(result));
                }
            }

            if signals.poll_abort(cx).is_ready() {
                return Poll::Ready(CloseReason::Aborted);
            }
            if signals.is_draining() && tracker.can_close_immediately() {
                return Poll::Ready(CloseReason::Evicted);
            }
            Poll::Pending
        })
        .await;

        if matches!(reason, CloseReason::Aborted) {
            self.aborted_count.fetch_add(1, Ordering::Relaxed);
        }
        reason
    }

    /// Keeps reading briefly after the last response. Closing a socket with unread bytes would
    /// reset the connection and could discard the response.
    pub async fn linger(&self, mut io: impl AsyncRead + Unpin) {
        let Ok(_permit) = self.lingering.try_acquire() else { return };

        let mut scratch = vec![0; SCRATCH_BYTES];
        let reading = async { while matches!(io.read(&mut scratch).await, Ok(1..)) {} };
        tokio::select! {
            () = reading => {}
            () = tokio::time::sleep(LINGER) => {}
            () = self.drain.token.cancelled() => {}
        }
    }

    /// Sends a final response that explains why the connection is being closed, and then closes it.
    pub async fn reject(&self, mut io: impl AsyncRead + AsyncWrite + Unpin, response: &[u8]) {
        let _ = io.write_all(response).await;
        let _ = io.shutdown().await;
        self.linger(io).await;
    }
}

/// Closes a connection whose last response must not be lost. Unlike [`ConnectionCloser::reject`],
/// this also lingers during a shutdown, but only until the client has been silent for `pause`.
pub async fn close_when_silent(mut io: impl AsyncRead + AsyncWrite + Unpin, pause: Duration) {
    let _ = io.shutdown().await;

    let mut scratch = vec![0; SCRATCH_BYTES];
    let reading = async {
        while matches!(tokio::time::timeout(pause, io.read(&mut scratch)).await, Ok(Ok(1..))) {}
    };
    let _ = tokio::time::timeout(LINGER, reading).await;
}
