//! Encodes replies into the output buffer, and flushes that buffer when it is full. The connections
//! of a thread share one spare output buffer.

use std::{cell::Cell, io};

use super::RespSocket;
use crate::{
    limits::{RECEIVE_BYTES, SEND_BYTES},
    protocol::reply::{Reply, ReplyBody, RespVersion, write_value},
};

/// The buffer size for a write whose bytes are not in the output buffer.
const NO_BUFFER: usize = 0;

thread_local! {
    static SPARE_OUTPUT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

impl RespSocket {
    /// Appends a reply to the output buffer, and flushes whenever the buffer is full.
    ///
    /// A reply that does not fit is written in pieces, depth first. Each round of the loop writes
    /// the header of `unwritten`, and then takes the next element of the innermost aggregate.
    pub(crate) async fn send(&mut self, reply: Reply, version: RespVersion) -> io::Result<()> {
        let mut unwritten = self.buffer(reply, version);
        // The remaining elements of each array, set or map whose header has been written.
        let mut open_aggregates = Vec::new();

        loop {
            if let Some(reply) = unwritten {
                match reply.write_header(&mut self.output, version) {
                    ReplyBody::Empty => {}
                    ReplyBody::Elements(elements) => open_aggregates.push(elements.into_iter()),
                    ReplyBody::Bytes(bytes) => self.send_string_body(&bytes).await?,
                }
            } else {
                // The innermost aggregate, if there is one, has no more elements.
                open_aggregates.pop();
            }

            if self.is_full() {
                self.flush().await?;
                // The socket of a fast client never blocks, so this is the only pause.
                tokio::task::yield_now().await;
            }

            let Some(innermost) = open_aggregates.last_mut() else { return Ok(()) };
            unwritten = self.buffer_bulk_strings(innermost, version);
        }
    }

    async fn send_string_body(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() < SEND_BYTES {
            self.output.extend_from_slice(bytes);
        } else {
            // A large value bypasses the output buffer.
            self.flush().await?;
            self.write(bytes, NO_BUFFER).await?;
        }
        self.output.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Appends a reply to the output buffer, or returns it if it does not fit.
    #[inline]
    pub(crate) fn buffer(&mut self, reply: Reply, version: RespVersion) -> Option<Reply> {
        let bytes = reply.wire_bytes();
        if self.output.len() + bytes >= SEND_BYTES {
            return Some(reply);
        }
        // The size is only an estimate, so leave a margin that avoids a reallocation.
        let with_margin = bytes * 9 / 8 + 16;
        reply.write(self.output_for(with_margin), version);
        None
    }

    /// Appends elements to the output buffer as long as they are bulk strings that fit. Returns the
    /// first element that is not.
    fn buffer_bulk_strings(
        &mut self,
        elements: &mut impl Iterator<Item = Reply>,
        version: RespVersion,
    ) -> Option<Reply> {
        let output = self.output_for(SEND_BYTES);
        for element in elements {
            match &element {
                Reply::Bulk(bytes) if output.len() + bytes.len() < SEND_BYTES => {
                    write_value(output, Some(bytes), version);
                }
                _ => return Some(element),
            }
        }
        None
    }

    /// Returns the output buffer, with room for about this many more bytes.
    pub(crate) fn output_for(&mut self, bytes: usize) -> &mut Vec<u8> {
        if self.output.capacity() == 0 {
            self.output = SPARE_OUTPUT.take();
            // The spare buffer may be large, and this connection keeps it if its client is slow.
            self.output.shrink_to(RECEIVE_BYTES.max(2 * bytes));
        }
        self.output.reserve(bytes.min(SEND_BYTES.saturating_sub(self.output.len())));
        &mut self.output
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.output.len() >= SEND_BYTES
    }

    /// Writes the output buffer, and leaves it as the thread's spare buffer. This first writes the
    /// *backlog*, which holds earlier replies for a client that was not reading yet.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        if self.output.capacity() > 0 || self.backlog.is_some() {
            let mut output = std::mem::take(&mut self.output);
            self.write(&output, output.capacity()).await?;
            output.clear();
            SPARE_OUTPUT.set(output);
        }
        Ok(())
    }
}
