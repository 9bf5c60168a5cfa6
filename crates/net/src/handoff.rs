//! Lets two protocol handlers take turns on one connection, such as a complete HTTP server and a
//! fast path for simple requests. A *handoff* from the current handler to the other has these steps:
//!
//! 1. The current handler reports that it is between requests.
//! 2. `GuardedIo` reads the start of a request that is meant for the other handler. It pushes those
//!    bytes back and marks the handoff as pending.
//! 3. The current handler sees the pending handoff and shuts down, but keeps the socket open.
//! 4. The other handler reads the bytes that were pushed back.

use std::sync::atomic::{AtomicBool, Ordering};

/// The flags through which `GuardedIo` and the current handler coordinate a handoff.
#[derive(Debug, Default)]
pub(crate) struct Handoff {
    /// Whether the next byte that is read starts a new request (step 1).
    is_between_requests: AtomicBool,
    /// Whether a request for the other handler has arrived (step 2).
    is_pending: AtomicBool,
    /// Whether a shutdown must leave the socket open (step 3).
    keeps_socket_open: AtomicBool,
}

impl Handoff {
    pub(crate) fn set_between_requests(&self, is_between: bool) {
        self.is_between_requests.store(is_between, Ordering::Relaxed);
    }

    pub(crate) fn is_between_requests(&self) -> bool {
        self.is_between_requests.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_pending(&self) {
        self.is_pending.store(true, Ordering::Relaxed);
    }

    pub(crate) fn clear_pending(&self) {
        self.is_pending.store(false, Ordering::Relaxed);
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }

    pub(crate) fn set_keep_open(&self, keep_open: bool) {
        self.keeps_socket_open.store(keep_open, Ordering::Relaxed);
    }

    pub(crate) fn keeps_socket_open(&self) -> bool {
        self.keeps_socket_open.load(Ordering::Relaxed)
    }
}
