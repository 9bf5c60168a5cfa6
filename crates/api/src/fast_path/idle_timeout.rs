//! Tells the fast path when to stop waiting for the next request.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use kvstore_net::{ConnectionCloser, DropReason, RequestTracker};
use tokio::time::{Instant, Sleep};

/// The idle timeout of a connection. The timer is reset only when it fires, not on every request.
pub(crate) struct IdleTimeout<'a> {
    pub(crate) timer: Pin<&'a mut Sleep>,
    pub(crate) limit: Duration,
}

impl IdleTimeout<'_> {
    /// Completes when the connection has been idle for `limit`, or when the server is draining.
    pub(super) fn poll_expired(
        &mut self,
        cx: &mut Context<'_>,
        tracker: &RequestTracker,
        closer: &ConnectionCloser,
    ) -> Poll<()> {
        while !closer.is_draining() {
            ready!(self.timer.as_mut().poll(cx));

            // Requests may have been served since the timer was set.
            let remaining = self.limit.saturating_sub(tracker.state.idle_for());
            if remaining.is_zero() {
                tracker.state.report_drop(DropReason::IdleTimeout);
                break;
            }
            self.timer.as_mut().reset(Instant::now() + remaining);
        }
        Poll::Ready(())
    }
}
