//! Records which part of a request a connection is reading, and why its reading stopped.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The part of a request to which the next input belongs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RequestPart {
    Headers { bytes_read: usize },
    Body,
}

/// The progress of a connection's input. A new connection expects headers.
#[derive(Debug, Default)]
pub(crate) struct InputProgress {
    is_in_body: AtomicBool,
    /// The number of bytes of the next request's headers that have been read so far.
    header_bytes: AtomicUsize,
    /// Whether the peer has closed its sending side.
    is_closed: AtomicBool,
    /// Whether request headers exceeded the memory available for buffers.
    is_out_of_memory: AtomicBool,
}

impl InputProgress {
    pub(crate) fn expect_body(&self) {
        self.is_in_body.store(true, Ordering::Relaxed);
        self.reset_header_bytes();
    }

    pub(crate) fn expect_headers(&self) {
        self.is_in_body.store(false, Ordering::Relaxed);
    }

    pub(crate) fn current_part(&self) -> RequestPart {
        if self.is_in_body.load(Ordering::Relaxed) {
            RequestPart::Body
        } else {
            RequestPart::Headers { bytes_read: self.header_bytes() }
        }
    }

    pub(crate) fn set_header_bytes(&self, bytes: usize) {
        self.header_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn reset_header_bytes(&self) {
        self.set_header_bytes(0);
    }

    pub(crate) fn header_bytes(&self) -> usize {
        self.header_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_closed(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_out_of_memory(&self) {
        self.is_out_of_memory.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.is_out_of_memory.load(Ordering::Relaxed)
    }
}
