//! The end of connections: eviction, graceful shutdown with a limit, and lingering close.
//!
//! It knows no protocol, but as a future that ends with its connection and can be asked to end after the request under way.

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
    connection_limit::ConnectionPermit, request_tracker::RequestTracker,
    shutdown_signal::ShutdownSignal,
};

/// How long a connection that is closed before the client has sent everything still reads, so that the client can read its answer.
const LINGER: Duration = Duration::from_secs(2);
/// Connections that do so at one time, beyond the limit; more are closed at once.
const LINGERING_MAX: usize = 128;

/// What ends the connections of a listener.
#[derive(Debug)]
pub struct ConnectionCloser {
    pub(crate) drain: ShutdownSignal,
    pub(crate) abort: ShutdownSignal,
    aborted_count: AtomicUsize,
    lingering: Semaphore,
}

/// Why a connection ended.
#[derive(Debug)]
pub enum CloseReason<T> {
    /// By itself, or by its protocol.
    Protocol(T),
    /// It was idle or stalled, and another one took its place, or the server stops.
    Evicted,
    /// The drain's time was over.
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
    /// Whether the server stops.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.drain.is_set()
    }

    /// Connections that were cut.
    pub(crate) fn aborted_count(&self) -> usize {
        self.aborted_count.load(Ordering::Relaxed)
    }

    /// Lets a connection work until it ends, has to give its place away, or the server stops.
    ///
    /// `finish` is called once, when a drain begins: the protocol is to end after the request under way.
    pub async fn drive<P: Future + Unpin>(
        &self,
        permit: &ConnectionPermit,
        tracker: &RequestTracker,
        protocol: &mut P,
        finish: impl Fn(&mut P),
    ) -> CloseReason<P::Output> {
        let state = &permit.state;
        let (mut drain, mut abort) =
            (pin!(self.drain.token.cancelled()), pin!(self.abort.token.cancelled()));
        let mut close_requested = pin!(state.notify_close.notified());
        let mut is_registered = false;
        let mut is_closing = false;
        let reason = poll_fn(|cx| {
            // Comes first: what the client has sent counts before its connection does as idle.
            if let Poll::Ready(result) = Pin::new(&mut *protocol).poll(cx) {
                return Poll::Ready(CloseReason::Protocol(result));
            }
            if is_registered && !self.drain.is_set() && !state.is_close_requested() {
                return Poll::Pending;
            }
            is_registered = true;
            state.task.get_or_init(|| cx.waker().clone());
            if abort.as_mut().poll(cx).is_ready() {
                return Poll::Ready(CloseReason::Aborted);
            }
            while close_requested.as_mut().poll(cx).is_ready() {
                if permit.confirm_eviction() {
                    return Poll::Ready(CloseReason::Evicted);
                }
                close_requested.set(state.notify_close.notified());
            }
            if !is_closing && drain.as_mut().poll(cx).is_ready() {
                is_closing = true;
                finish(protocol);
                if let Poll::Ready(result) = Pin::new(&mut *protocol).poll(cx) {
                    return Poll::Ready(CloseReason::Protocol(result));
                }
            }
            if is_closing && tracker.can_close_immediately() {
                Poll::Ready(CloseReason::Evicted)
            } else {
                Poll::Pending
            }
        })
        .await;
        if matches!(reason, CloseReason::Aborted) {
            self.aborted_count.fetch_add(1, Ordering::Relaxed);
        }
        reason
    }

    /// Reads on for a moment after the last answer: closing a socket with unread bytes would make the system discard the answer.
    pub async fn linger(&self, mut io: impl AsyncRead + Unpin) {
        let Ok(_permit) = self.lingering.try_acquire() else { return };
        let mut scratch = vec![0; 4 << 10];
        let reading = async { while matches!(io.read(&mut scratch).await, Ok(1..)) {} };
        tokio::select! {
            () = reading => {}
            () = tokio::time::sleep(LINGER) => {}
            () = self.drain.token.cancelled() => {}
        }
    }

    /// Sends a client the protocol's last answer, which says why its connection is closed.
    pub async fn reject(&self, mut io: impl AsyncRead + AsyncWrite + Unpin, response: &[u8]) {
        let _ = io.write_all(response).await;
        let _ = io.shutdown().await;
        self.linger(io).await;
    }
}
