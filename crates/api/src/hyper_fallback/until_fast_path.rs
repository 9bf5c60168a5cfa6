//! Stops hyper as soon as the fast path can handle the next request.
//!
//! If such a request arrives, the socket wrapper `GuardedIo` withholds its bytes from hyper and
//! reports a pending *handoff* to the `RequestTracker`. `UntilFastPath` then shuts hyper down
//! without closing the socket.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use hyper::{body::Incoming, server::conn::http1::Connection, service::HttpService};
use kvstore_net::RequestTracker;

/// The next step after a hyper connection future completes.
pub(super) enum NextStep {
    ResumeFastPath,
    Finish,
}

/// A hyper connection future that completes as soon as the fast path can handle the next request.
pub(super) struct UntilFastPath<'a, S: HttpService<Incoming>, I> {
    pub(super) connection: Connection<I, S>,
    pub(super) tracker: &'a RequestTracker,
}

impl<S, I, B> Future for UntilFastPath<'_, S, I>
where
    S: HttpService<Incoming, ResBody = B>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    I: hyper::rt::Read + hyper::rt::Write + Unpin,
    B: http_body::Body + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Output = hyper::Result<NextStep>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(ended) = Pin::new(&mut self.connection).poll(cx) {
            return Poll::Ready(ended.map(|()| NextStep::Finish));
        }
        if !self.tracker.is_handoff_pending() {
            return Poll::Pending;
        }

        // Between requests, a graceful shutdown completes immediately. `set_keep_open` prevents it
        // from closing the socket.
        self.tracker.set_keep_open(true);
        Pin::new(&mut self.connection).graceful_shutdown();
        let ended = Pin::new(&mut self.connection).poll(cx);
        self.tracker.set_keep_open(false);

        let Poll::Ready(ended) = ended else {
            // hyper did not stop at once. Let it read the waiting request, and poll it again.
            self.tracker.set_between_requests(false);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };
        Poll::Ready(ended.map(|()| NextStep::ResumeFastPath))
    }
}
