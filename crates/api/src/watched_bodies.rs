//! Body wrappers that report progress to the connection, so it knows when it is waiting for the
//! client and when a response has ended.
//!
//! The wrappers report to the connection's `RequestTracker`:
//!
//! - The connection is *stalled* while a handler waits for more of the request body.
//! - The body is *unread* until its end has been polled. After that, the next byte from a
//!   keep-alive client starts a new request, so the connection is *between requests*.
//! - The connection is *idle* once the response body has been dropped.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum_core::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use kvstore_net::RequestTracker;

/// A request body that records when the server is waiting for more data from the client.
pub(crate) struct WatchedRequestBody {
    body: Incoming,
    tracker: Arc<RequestTracker>,
    /// Whether another request may follow on this connection.
    keeps_alive: bool,
}

impl WatchedRequestBody {
    pub(crate) fn new(body: Incoming, tracker: Arc<RequestTracker>, keeps_alive: bool) -> Self {
        tracker.set_body_unread(true);
        Self { body, tracker, keeps_alive }
    }
}

impl http_body::Body for WatchedRequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if frame.is_pending() {
            self.tracker.state.mark_stalled();
        } else {
            self.tracker.state.clear_stalled();
        }

        if matches!(frame, Poll::Ready(None)) {
            self.tracker.set_body_unread(false);
            self.tracker.set_between_requests(self.keeps_alive);
        }

        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for WatchedRequestBody {
    fn drop(&mut self) {
        self.tracker.state.clear_stalled();
    }
}

/// A response body that notifies the connection state when it is dropped.
pub(crate) struct WatchedResponseBody {
    body: Body,
    tracker: Arc<RequestTracker>,
}

impl WatchedResponseBody {
    pub(crate) fn new(body: Body, tracker: Arc<RequestTracker>) -> Self {
        Self { body, tracker }
    }
}

impl http_body::Body for WatchedResponseBody {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum_core::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for WatchedResponseBody {
    fn drop(&mut self) {
        self.tracker.state.mark_idle();
    }
}
