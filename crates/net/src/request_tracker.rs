//! `RequestTracker`: what a guarded socket and the protocol on it tell each other: where requests
//! and answers begin and end, and why reading stopped.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use crate::connection_limit::{ConnectionPermit, ConnectionState};

/// What the socket and the connection's protocol tell each other.
#[derive(Debug)]
pub struct RequestTracker {
    /// Told when a request begins and when its answer has left.
    pub state: Arc<ConnectionState>,
    /// Bytes that came since the last request began and are not part of its body: the next head, as far as it is there.
    pub(crate) header_bytes: AtomicUsize,
    /// A request is being answered: what is read now is its body.
    pub(crate) handling_request: AtomicBool,
    /// The peer has closed its side.
    pub(crate) read_closed: AtomicBool,
    /// A head did not fit into the memory for buffers.
    pub(crate) out_of_memory: AtomicBool,
    /// The answer goes on until the server stops.
    pub(crate) streaming: AtomicBool,
    /// What is read next begins a request.
    pub(crate) between_requests: AtomicBool,
    /// It has been read, and another protocol wants it.
    pub(crate) handoff_pending: AtomicBool,
    /// The protocol ends, and another one goes on with the connection.
    pub(crate) keep_open: AtomicBool,
}

impl RequestTracker {
    /// Of the connection that has this place.
    #[must_use]
    pub fn new(permit: &ConnectionPermit) -> Self {
        let (
            header_bytes,
            [
                handling_request,
                read_closed,
                out_of_memory,
                streaming,
                between_requests,
                handoff_pending,
                keep_open,
            ],
        ) = Default::default();
        Self {
            state: Arc::clone(&permit.state),
            header_bytes,
            handling_request,
            read_closed,
            out_of_memory,
            streaming,
            between_requests,
            handoff_pending,
            keep_open,
        }
    }

    /// A request has come.
    pub fn start_request(&self) {
        self.handling_request.store(true, Ordering::Relaxed);
        self.header_bytes.store(0, Ordering::Relaxed);
        self.state.mark_busy();
    }

    /// The answer's head is ready.
    pub fn start_response(&self, is_streaming: bool) {
        self.handling_request.store(false, Ordering::Relaxed);
        self.streaming.store(is_streaming, Ordering::Relaxed);
    }

    /// Whether what is read after the answer will begin another request.
    pub fn set_between_requests(&self, is_between: bool) {
        self.between_requests.store(is_between, Ordering::Relaxed);
    }

    /// Whether another protocol is to go on: it wants the request that has come.
    #[must_use]
    pub fn is_handoff_pending(&self) -> bool {
        self.handoff_pending.load(Ordering::Relaxed)
    }

    /// Whether a protocol that shuts the connection down leaves it open, since another one goes on with it.
    pub fn set_keep_open(&self, keep_open: bool) {
        self.keep_open.store(keep_open, Ordering::Relaxed);
    }

    /// Whether a stop need not wait until the client has read its answer: it reads nothing now, and can resume it.
    pub(crate) fn can_close_immediately(&self) -> bool {
        self.streaming.load(Ordering::Relaxed) && self.state.is_stalled()
    }

    /// Whether a request waits for its answer.
    #[must_use]
    pub fn is_handling_request(&self) -> bool {
        self.handling_request.load(Ordering::Relaxed)
    }

    /// Whether the peer has closed its side.
    #[must_use]
    pub fn is_read_closed(&self) -> bool {
        self.read_closed.load(Ordering::Relaxed)
    }

    /// Whether a part of a head has come.
    #[must_use]
    pub fn has_partial_headers(&self) -> bool {
        self.header_bytes.load(Ordering::Relaxed) > 0
    }

    /// Whether the connection ended for want of memory.
    #[must_use]
    pub fn ran_out_of_memory(&self) -> bool {
        self.out_of_memory.load(Ordering::Relaxed)
    }
}
