//! Encodes replies into the output buffer, and writes them to the socket. The connections of a
//! thread share one spare output buffer.
//!
//! Some clients send their whole pipeline before they read, so they and the server could wait for
//! each other forever. The replies that the socket does not accept therefore move to a *backlog*,
//! which is sent before any later reply. It may only be as large as the unparsed input, which is
//! enough for a long pipeline of writes. Otherwise a write waits, and fails after a timeout without
//! progress in either direction.

use std::{
    cell::Cell,
    future::poll_fn,
    io,
    pin::Pin,
    sync::atomic::Ordering,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use kvstore_net::{ClientStream, DropReason, SendProgress};
use kvstore_service::Reservation;
use tokio::io::AsyncWrite;

use super::{MEMORY_FACTOR, ReplyBacklog, RespSocket};
use crate::{
    limits::{
        ITERATION_BYTES_MAX, RECEIVE_BYTES, SEND_BYTES, SEND_TIMEOUT, SEND_TIMEOUT_WITHOUT_MEMORY,
    },
    node::metrics::SENT_BYTES,
    protocol::reply::{Reply, ReplyBody, RespVersion, write_value},
};

/// The buffer size for a write whose bytes are not in the output buffer.
const NO_BUFFER: usize = 0;

/// The factor by which parsed commands may be larger than their encoding.
const PARSED_SIZE_FACTOR: usize = 4;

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

    /// Writes the backlog and the output buffer, and leaves that as the thread's spare buffer.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        if self.output.capacity() > 0 || self.backlog.is_some() {
            let mut output = std::mem::take(&mut self.output);
            self.write(&output, output.capacity()).await?;
            output.clear();
            SPARE_OUTPUT.set(output);
        }
        Ok(())
    }

    /// Writes `bytes` to the socket or the backlog. `buffer_bytes` is the size of the output
    /// buffer. If the write has to wait, this memory is reserved in the meantime.
    async fn write(&mut self, mut bytes: &[u8], buffer_bytes: usize) -> io::Result<()> {
        let first_try = poll_fn(|cx| Poll::Ready(self.poll_write(cx, &mut bytes))).await;
        if let Poll::Ready(done) = first_try {
            return done;
        }

        let reservation = self.reserve_for_wait(buffer_bytes);
        let mut progress = SendProgress::start(&self.stream, &self.state);
        let done = poll_fn(|cx| {
            let unsent_before = bytes.len() + self.backlog_bytes();
            let received_before = self.received;
            if let Poll::Ready(done) = self.poll_write(cx, &mut bytes) {
                return Poll::Ready(done);
            }
            // The backlog may only be as large as the unparsed input, so receiving more of a long
            // pipeline can make room for `bytes`.
            let is_backlogged = self.read_ahead_until_backlogged(cx, bytes);
            if is_backlogged {
                return Poll::Ready(Ok(()));
            }

            let unsent = bytes.len() + self.backlog_bytes();
            let has_progressed = unsent != unsent_before || self.received != received_before;
            if has_progressed {
                progress = SendProgress::start(&self.stream, &self.state);
            }

            // If the buffers did not fit into the budget, a separate timeout applies.
            let (timeout, reason) = match reservation {
                Some(_) => (self.send_timeout(), DropReason::SendTimeout),
                None => (SEND_TIMEOUT_WITHOUT_MEMORY, DropReason::MemoryFull),
            };
            ready!(progress.poll_stopped(cx, &self.stream, &self.state, timeout));
            self.report_drop(reason);
            Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
        })
        .await;

        self.state.clear_stalled();
        done
    }

    /// Reserves the memory that the connection keeps while a write waits, which consists of its
    /// output buffer and its parsed commands.
    fn reserve_for_wait(&self, buffer_bytes: usize) -> Option<Reservation> {
        let parsed_bytes = (PARSED_SIZE_FACTOR * self.received).min(2 * ITERATION_BYTES_MAX);
        let budget = match &self.subscriber {
            Some(mailbox) => &mailbox.budget,
            None => &self.reply_budget,
        };
        budget.reserve((buffer_bytes + parsed_bytes) as u64)
    }

    /// Writes the backlog and then `bytes`.
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &mut &[u8]) -> Poll<io::Result<()>> {
        if let Some(backlog) = &mut self.backlog {
            ready!(poll_write_all(&mut self.stream, cx, &mut backlog.bytes))?;
        }
        ready!(poll_write_all(&mut self.stream, cx, bytes))?;
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.backlog = None;
        Poll::Ready(Ok(()))
    }

    /// Returns how long a write may make no progress. A subscriber normally has no timeout, because
    /// its mailbox disconnects it once too many messages are queued.
    fn send_timeout(&self) -> Duration {
        // A long pipeline that waits behind the messages holds memory that other requests need.
        let holds_requests = self.reservation.bytes() > 0;
        match &self.subscriber {
            Some(mailbox) if !mailbox.has_failed() && !holds_requests => Duration::MAX,
            _ => SEND_TIMEOUT,
        }
    }

    /// Receives input until there is enough of it to allow `bytes` in the backlog. Returns whether
    /// they were appended.
    fn read_ahead_until_backlogged(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> bool {
        while !self.append_to_backlog(bytes) {
            if self.input.len() >= self.read_ahead_bytes {
                return false;
            }
            let Poll::Ready(Ok(())) = self.poll_receive(cx) else { return false };
        }
        true
    }

    /// Appends bytes to the backlog if they fit, and returns whether they did.
    fn append_to_backlog(&mut self, bytes: &[u8]) -> bool {
        let Some(budget) = &self.backlog_budget else { return false };
        let length = self.backlog_bytes() + bytes.len();
        // A backlog needs a long pipeline of unparsed input, and must not outgrow that input.
        if self.input.len() < length.max(ITERATION_BYTES_MAX) {
            return false;
        }

        let backlog = self.backlog.get_or_insert_with(|| {
            let reservation = budget.empty_reservation();
            Box::new(ReplyBacklog { bytes: BytesMut::new(), reservation })
        });

        let needed = length as u64 * MEMORY_FACTOR;
        let is_reserved = backlog.reservation.resize(backlog.reservation.bytes().max(needed));
        if is_reserved {
            backlog.bytes.extend_from_slice(bytes);
        }
        is_reserved
    }

    /// Sends as much of the backlog as the socket accepts without blocking.
    pub(crate) fn send_backlog(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.backlog.is_some() {
            let mut no_new_bytes: &[u8] = &[];
            let _ = self.poll_write(cx, &mut no_new_bytes)?;
        }
        Ok(())
    }

    fn backlog_bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.bytes.len())
    }
}

fn poll_write_all(
    stream: &mut ClientStream,
    cx: &mut Context<'_>,
    bytes: &mut impl Buf,
) -> Poll<io::Result<()>> {
    while bytes.has_remaining() {
        match ready!(Pin::new(&mut *stream).poll_write(cx, bytes.chunk()))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => {
                SENT_BYTES.fetch_add(written as u64, Ordering::Relaxed);
                bytes.advance(written);
            }
        }
    }
    Poll::Ready(Ok(()))
}
