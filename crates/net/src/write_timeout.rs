//! Fails a write of `GuardedIo` if the client has stopped reading, and pauses reads while a write is
//! blocked.

use std::{
    io,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use crate::{
    drop_reason::DropReason,
    request_tracker::RequestTracker,
    send_progress::{SendProgress, SendQueue},
};

/// The time within which a write must make progress.
#[derive(Debug, Clone, Copy)]
pub struct SendTimeouts {
    /// The timeout for ordinary responses.
    pub response: Duration,
    /// The timeout for streaming responses, which continue until the server shuts down.
    pub streaming: Duration,
}

pub(crate) struct WriteTimeout {
    timeouts: SendTimeouts,
    /// Set while a write is waiting for the peer.
    blocked_write: Option<SendProgress>,
    /// The waker of a read that is paused while a write is waiting.
    read_waker: Option<Waker>,
}

impl WriteTimeout {
    pub(crate) const fn new(timeouts: SendTimeouts) -> Self {
        Self { timeouts, blocked_write: None, read_waker: None }
    }

    /// Is ready unless a write is blocked.
    #[inline]
    pub(crate) fn poll_unblocked(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.blocked_write.is_some() {
            self.read_waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Passes on `written`, which is the result of polling a write to `stream`. Returns an error
    /// instead if the write has made no progress for too long.
    pub(crate) fn apply<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
        stream: &impl SendQueue,
        tracker: &RequestTracker,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.end_blocked_write(tracker);
            return written;
        }

        let timeout =
            if tracker.is_streaming() { self.timeouts.streaming } else { self.timeouts.response };
        let state = &tracker.state;
        let progress = self.blocked_write.get_or_insert_with(|| SendProgress::start(stream, state));
        ready!(progress.poll_stopped(cx, stream, state, timeout));

        state.report_drop(DropReason::SendTimeout);
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the client is not reading the response",
        )))
    }

    /// If a write was blocked, records that the client is reading again and resumes a paused read.
    #[inline]
    fn end_blocked_write(&mut self, tracker: &RequestTracker) {
        let was_blocked = self.blocked_write.take().is_some();
        if !was_blocked {
            return;
        }

        tracker.state.clear_stalled();
        if let Some(read_waker) = self.read_waker.take() {
            read_waker.wake();
        }
    }
}
