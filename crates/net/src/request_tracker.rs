//! The state that a `GuardedIo` shares with its protocol: where requests and responses start and
//! end, and why reading stopped.
//!
//! The HTTP server makes these calls for each request:
//!
//! 1. It calls `start_request` when the headers are complete. The connection is then busy, and
//!    further input counts as the body.
//! 2. It calls `start_response` when the response headers are ready. Further input counts as the
//!    headers of the next request.
//! 3. It calls `state.mark_idle` when the response is complete, which allows an eviction.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use crate::{
    connection_limit::ConnectionPermit,
    connection_state::ConnectionState,
    handoff::Handoff,
    input_progress::{InputProgress, RequestPart},
};

/// Tracks the progress of requests on one connection, for both the socket and the protocol.
#[derive(Debug)]
pub struct RequestTracker {
    /// Whether the connection is busy, idle or stalled, which decides whether it can be evicted.
    pub state: Arc<ConnectionState>,
    pub(crate) input: InputProgress,
    /// Lets the HTTP server hand the connection back to its fast path for simple requests.
    pub(crate) handoff: Handoff,
    /// Whether the current request has a body that has not been read to its end.
    body_unread: AtomicBool,
    /// Whether the response is a stream that continues until the server shuts down.
    streaming: AtomicBool,
}

impl RequestTracker {
    /// Creates a tracker for the connection that holds `permit`.
    #[must_use]
    pub fn new(permit: &ConnectionPermit) -> Self {
        Self {
            state: Arc::clone(&permit.state),
            input: InputProgress::default(),
            handoff: Handoff::default(),
            body_unread: AtomicBool::new(false),
            streaming: AtomicBool::new(false),
        }
    }

    /// Records that a request has arrived.
    pub fn start_request(&self) {
        self.input.expect_body();
        self.state.mark_busy();
    }

    /// Records that the response headers are ready.
    pub fn start_response(&self, is_streaming: bool) {
        self.input.expect_headers();
        self.streaming.store(is_streaming, Ordering::Relaxed);
    }

    /// Returns whether a request is waiting for its response.
    #[must_use]
    pub fn is_handling_request(&self) -> bool {
        matches!(self.input.current_part(), RequestPart::Body)
    }

    pub(crate) fn is_streaming(&self) -> bool {
        self.streaming.load(Ordering::Relaxed)
    }

    /// Returns whether shutdown may close the connection without waiting. This is the case for a
    /// streaming response that the client is not reading, because the client can resume the stream
    /// later.
    pub(crate) fn can_close_immediately(&self) -> bool {
        self.is_streaming() && self.state.is_stalled()
    }

    /// Sets whether the current request has a body that has not been read to its end.
    pub fn set_body_unread(&self, is_unread: bool) {
        self.body_unread.store(is_unread, Ordering::Relaxed);
    }

    /// Returns whether a body was left unread, and resets that state for the next request.
    pub fn take_body_unread(&self) -> bool {
        self.body_unread.swap(false, Ordering::Relaxed)
    }

    /// Returns whether the peer has closed its sending side.
    #[must_use]
    pub fn is_read_closed(&self) -> bool {
        self.input.is_closed()
    }

    /// Returns whether incomplete request headers have been received.
    #[must_use]
    pub fn has_partial_headers(&self) -> bool {
        self.input.header_bytes() > 0
    }

    /// Returns whether the connection failed because there was not enough memory.
    #[must_use]
    pub fn ran_out_of_memory(&self) -> bool {
        self.input.is_out_of_memory()
    }

    /// Sets whether the next byte that is read after the response starts a new request.
    pub fn set_between_requests(&self, is_between: bool) {
        self.handoff.set_between_requests(is_between);
    }

    /// Returns whether the pending request must be handed to the other protocol handler.
    #[must_use]
    pub fn is_handoff_pending(&self) -> bool {
        self.handoff.is_pending()
    }

    /// Sets whether the connection stays open when the protocol handler shuts it down, so that
    /// another handler can take it over.
    pub fn set_keep_open(&self, keep_open: bool) {
        self.handoff.set_keep_open(keep_open);
    }
}
