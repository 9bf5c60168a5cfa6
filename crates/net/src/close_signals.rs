//! The three signals that can end a connection from outside: an eviction, the start of the drain at
//! shutdown, and the abort after the drain has timed out. `ConnectionCloser::drive` polls them.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::sync::futures::Notified;
use tokio_util::sync::WaitForCancellationFuture;

use crate::{
    connection_limit::ConnectionPermit, drop_reason::DropReason, shutdown_signal::ShutdownSignal,
};

/// The signals of one connection. The caller pins the futures, so that they need no allocation.
pub(crate) struct CloseSignals<'pin, 'a> {
    permit: &'a ConnectionPermit,
    close_requested: Pin<&'pin mut Notified<'a>>,
    drain_started: Pin<&'pin mut WaitForCancellationFuture<'a>>,
    stage: Stage<'a>,
}

enum Stage<'a> {
    /// The signals have never been polled, so they would not wake the connection's task.
    Unregistered,
    Serving,
    /// The future is boxed, so that a connection needs no memory for it before the drain.
    Draining {
        aborted: Pin<Box<WaitForCancellationFuture<'a>>>,
    },
}

impl<'pin, 'a> CloseSignals<'pin, 'a> {
    pub(crate) const fn new(
        permit: &'a ConnectionPermit,
        close_requested: Pin<&'pin mut Notified<'a>>,
        drain_started: Pin<&'pin mut WaitForCancellationFuture<'a>>,
    ) -> Self {
        Self { permit, close_requested, drain_started, stage: Stage::Unregistered }
    }

    /// Returns whether the signals must be polled. After the first poll, reading two flags is enough
    /// to see that none has fired.
    #[inline]
    pub(crate) fn need_polling(&self, drain: &ShutdownSignal) -> bool {
        matches!(self.stage, Stage::Unregistered)
            || drain.is_set()
            || self.permit.state.is_close_requested()
    }

    /// Records the first poll, and tells the connection's state which task it can wake.
    pub(crate) fn register(&mut self, cx: &Context<'_>) {
        if matches!(self.stage, Stage::Unregistered) {
            self.stage = Stage::Serving;
            self.permit.state.task.get_or_init(|| cx.waker().clone());
        }
    }

    /// Is ready once the connection has been asked to close and is still evictable.
    pub(crate) fn poll_eviction(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.close_requested.as_mut().poll(cx).is_ready() {
            if self.permit.confirm_eviction() {
                self.permit.state.report_drop(DropReason::ConnectionLimit);
                return Poll::Ready(());
            }
            // The connection has become busy, so wait for the next request to close.
            self.close_requested.set(self.permit.state.notify_close.notified());
        }
        Poll::Pending
    }

    /// Is ready exactly once, when the drain starts. From then on, `poll_abort` waits for `abort`.
    pub(crate) fn poll_drain_start(
        &mut self,
        cx: &mut Context<'_>,
        abort: &'a ShutdownSignal,
    ) -> Poll<()> {
        if self.is_draining() {
            return Poll::Pending;
        }

        ready!(self.drain_started.as_mut().poll(cx));
        self.stage = Stage::Draining { aborted: Box::pin(abort.token.cancelled()) };
        Poll::Ready(())
    }

    pub(crate) fn poll_abort(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.stage {
            Stage::Draining { aborted } => aborted.as_mut().poll(cx),
            Stage::Unregistered | Stage::Serving => Poll::Pending,
        }
    }

    pub(crate) const fn is_draining(&self) -> bool {
        matches!(self.stage, Stage::Draining { .. })
    }
}
