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
//!
//! `between_requests`, `handoff_pending` and `keep_open` let the complete HTTP server hand the
//! connection back to the fast path for simple requests. `GuardedIo` sets `handoff_pending`, and
//! the HTTP server sets the other two flags.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use crate::connection_limit::{ConnectionPermit, ConnectionState};

/// Tracks the progress of requests on one connection, for both the socket and the protocol.
#[derive(Debug)]
pub struct RequestTracker {
    /// The connection's eviction state, which is updated when a request starts and when its
    /// response has been sent.
    pub state: Arc<ConnectionState>,
    /// The number of bytes of the next request's headers that have been read so far.
    pub(crate) header_bytes: AtomicUsize,
    /// Whether a request is being handled, in which case any bytes that are read belong to its
    /// body.
    pub(crate) handling_request: AtomicBool,
    /// Whether the current request has a body that has not been read to its end.
    pub(crate) body_unread: AtomicBool,
    /// Whether the peer has closed its sending side.
    pub(crate) read_closed: AtomicBool,
    /// Whether request headers exceeded the memory available for buffers.
    pub(crate) out_of_memory: AtomicBool,
    /// Whether the response is a stream that continues until the server shuts down.
    pub(crate) streaming: AtomicBool,
    /// Whether the next byte that is read starts a new request.
    pub(crate) between_requests: AtomicBool,
    /// Whether a request has arrived that must be handed to the other protocol handler.
    pub(crate) handoff_pending: AtomicBool,
    /// Whether the connection must stay open when the protocol handler shuts down, because another
    /// handler takes it over.
    pub(crate) keep_open: AtomicBool,
}

impl RequestTracker {
    /// Creates a tracker for the connection that holds `permit`.
    #[must_use]
    pub fn new(permit: &ConnectionPermit) -> Self {
        Self {
            state: Arc::clone(&permit.state),
            header_bytes: AtomicUsize::new(0),
            handling_request: AtomicBool::new(false),
            body_unread: AtomicBool::new(false),
            read_closed: AtomicBool::new(false),
            out_of_memory: AtomicBool::new(false),
            streaming: AtomicBool::new(false),
            between_requests: AtomicBool::new(false),
            handoff_pending: AtomicBool::new(false),
            keep_open: AtomicBool::new(false),
        }
    }

    /// Records that a request has arrived.
    pub fn start_request(&self) {
        self.handling_request.store(true, Ordering::Relaxed);
        self.header_bytes.store(0, Ordering::Relaxed);
        self.state.mark_busy();
    }

    /// Records that the response headers are ready.
    pub fn start_response(&self, is_streaming: bool) {
        self.handling_request.store(false, Ordering::Relaxed);
        self.streaming.store(is_streaming, Ordering::Relaxed);
    }

    /// Sets whether the current request has a body that has not been read to its end.
    pub fn set_body_unread(&self, is_unread: bool) {
        self.body_unread.store(is_unread, Ordering::Relaxed);
    }

    /// Returns whether a body was left unread, and resets that state for the next request.
    pub fn take_body_unread(&self) -> bool {
        self.body_unread.swap(false, Ordering::Relaxed)
    }

    /// Sets whether the next byte that is read after the response starts a new request.
    pub fn set_between_requests(&self, is_between: bool) {
        self.between_requests.store(is_between, Ordering::Relaxed);
    }

    /// Returns whether the pending request must be handed to the other protocol handler.
    #[must_use]
    pub fn is_handoff_pending(&self) -> bool {
        self.handoff_pending.load(Ordering::Relaxed)
    }

    /// Sets whether the connection stays open when the protocol handler shuts it down, so that
    /// another handler can take it over.
    pub fn set_keep_open(&self, keep_open: bool) {
        self.keep_open.store(keep_open, Ordering::Relaxed);
    }

    /// Returns whether shutdown may close the connection without waiting. This is the case for a
    /// streaming response that the client is not reading, because the client can resume the stream
    /// later.
    pub(crate) fn can_close_immediately(&self) -> bool {
        self.streaming.load(Ordering::Relaxed) && self.state.is_stalled()
    }

    /// Returns whether a request is waiting for its response.
    #[must_use]
    pub fn is_handling_request(&self) -> bool {
        self.handling_request.load(Ordering::Relaxed)
    }

    /// Returns whether the peer has closed its sending side.
    #[must_use]
    pub fn is_read_closed(&self) -> bool {
        self.read_closed.load(Ordering::Relaxed)
    }

    /// Returns whether incomplete request headers have been received.
    #[must_use]
    pub fn has_partial_headers(&self) -> bool {
        self.header_bytes.load(Ordering::Relaxed) > 0
    }

    /// Returns whether the connection failed because there was not enough memory.
    #[must_use]
    pub fn ran_out_of_memory(&self) -> bool {
        self.out_of_memory.load(Ordering::Relaxed)
    }
}
