//! Bodies that note in their connection's `Watch` what it waits for: the client, to go on with a request, or the end of an answer.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use kvstore_net::Watch;

/// The body of a request, which tells when the client is waited for.
pub(crate) struct Receiving {
    body: Incoming,
    watch: Arc<Watch>,
    /// Whether another request may come behind it.
    keeps_alive: bool,
}

impl Receiving {
    pub(crate) fn new(body: Incoming, watch: Arc<Watch>, keeps_alive: bool) -> Self {
        Self { body, watch, keeps_alive }
    }
}

impl http_body::Body for Receiving {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if frame.is_pending() {
            self.watch.seat.waits_for_client();
        } else {
            self.watch.seat.goes_on();
        }
        if matches!(frame, Poll::Ready(None)) {
            self.watch.set_between(self.keeps_alive);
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

impl Drop for Receiving {
    fn drop(&mut self) {
        self.watch.seat.goes_on();
    }
}

/// The body of an answer, which tells the connection's seat when there is no more of it.
pub(crate) struct Answering {
    body: Body,
    watch: Arc<Watch>,
}

impl Answering {
    pub(crate) fn new(body: Body, watch: Arc<Watch>) -> Self {
        Self { body, watch }
    }
}

impl http_body::Body for Answering {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Answering {
    fn drop(&mut self) {
        self.watch.seat.ended();
    }
}
