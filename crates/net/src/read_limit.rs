//! Limits how much `GuardedIo` reads, so that the protocol's buffers stay within reserved memory.
//!
//! The protocol buffers all headers of a request, so their total size must fit in the limit. It
//! consumes a body in chunks, so the limit only applies to each read of a body.

/// The buffer size that a connection may use without reserving memory. It fits most request headers
/// and small bodies.
pub(crate) const INITIAL_BUFFER_BYTES: usize = 8 << 10;

/// The size up to which the buffer for a request body grows if memory is available.
pub const BUFFER_BYTES_MAX: usize = 64 << 10;

/// The number of bytes that the read buffers may hold. It only grows.
pub(crate) struct ReadLimit<R> {
    /// Receives the total number of bytes needed and returns whether they were reserved.
    reserve: R,
    bytes: usize,
}

impl<R: FnMut(u64) -> bool> ReadLimit<R> {
    pub(crate) const fn new(reserve: R) -> Self {
        Self { reserve, bytes: INITIAL_BUFFER_BYTES }
    }

    /// Returns how many more header bytes may be read, and grows the limit if it has been reached.
    /// Returns `None` if there is no memory for that.
    pub(crate) fn room_for_headers(&mut self, bytes_read: usize) -> Option<usize> {
        if bytes_read >= self.bytes {
            let has_grown = self.grow();
            if !has_grown {
                return None;
            }
        }
        Some(self.bytes - bytes_read)
    }

    pub(crate) const fn room_for_body(&self) -> usize {
        self.bytes
    }

    /// Allows larger reads if this read of a body reached the limit and memory is available.
    pub(crate) fn record_body_read(&mut self, count: usize) {
        if count == self.bytes && self.bytes < BUFFER_BYTES_MAX {
            let _ = self.grow();
        }
    }

    /// Doubles the limit. Returns `false` if the memory cannot be reserved.
    fn grow(&mut self) -> bool {
        let is_reserved = (self.reserve)(self.bytes as u64 * 2);
        if is_reserved {
            self.bytes *= 2;
        }
        is_reserved
    }
}
