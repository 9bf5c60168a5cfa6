//! A connection's socket and its buffers, which it holds only while they contain data. This
//! module writes replies but does not interpret commands.
//!
//! Replies collect in `output` until they are flushed. If the client is not reading, `write`
//! continues as follows:
//!
//! 1. It *reads ahead*, which means that it receives more input without processing that input. A
//!    client that sends its whole pipeline before it reads would otherwise wait forever.
//! 2. If enough input is waiting, it moves the unsent bytes to the *backlog* and returns. The
//!    backlog is sent before any later reply.
//! 3. Otherwise it waits, and fails after a timeout without progress in either direction.
//!
//! The input, the backlog and the buffers of a waiting write each have a separate reservation.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use kvstore_net::{ClientStream, ConnectionState, DropReason, SendProgress};
use kvstore_service::{Budget, Reservation};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{
    limits::{
        DISCONNECT_CHECK_INTERVAL, ITERATION_BYTES_MAX, RECEIVE_BYTES, SEND_BYTES, SEND_TIMEOUT,
        SEND_TIMEOUT_WITHOUT_MEMORY, SPARE_INPUT_BYTES, SPARE_INPUTS_MAX,
    },
    node::{
        mailbox::Mailbox,
        metrics::{RECEIVED_BYTES, SENT_BYTES},
    },
    protocol::reply::{Reply, ReplyBody, RespVersion, write_value},
};

/// The factor by which the memory for received bytes may exceed their size. The buffer doubles as
/// it grows, and a value is copied once on its way to the disk.
const MEMORY_FACTOR: u64 = 2;

/// The factor by which parsed commands may be larger than their encoding.
const PARSED_SIZE_FACTOR: usize = 4;

/// The buffer size for a write whose bytes are not in the output buffer.
const NO_BUFFER: usize = 0;

thread_local! {
    // A connection needs its input until its writes are durable, but its output only briefly.
    static SPARE_INPUTS: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
    static SPARE_OUTPUT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

pub(crate) struct RespSocket {
    pub(crate) stream: ClientStream,
    state: Arc<ConnectionState>,
    /// Received bytes that have not been parsed yet.
    pub(crate) input: BytesMut,
    pub(crate) output: Vec<u8>,
    /// The number of bytes received in this iteration of the connection's main loop, plus the
    /// earlier bytes that have not been processed yet. `reservation` covers their memory.
    received: usize,
    reservation: Reservation,
    /// The maximum input that is buffered while the client is not reading. Many clients send a
    /// whole pipeline before they read any reply.
    read_ahead_bytes: usize,
    backlog: Option<Box<ReplyBacklog>>,
    /// The budget for the backlog, or `None` if no backlog is allowed.
    backlog_budget: Option<Budget>,
    /// The budget for the buffers of a connection that is waiting for its client to read.
    reply_budget: Budget,
    /// Set while the connection sends messages. Their mailbox then limits how long it may wait.
    subscriber: Option<Arc<Mailbox>>,
}

/// Buffers replies for a client that is still sending a pipeline and is not reading yet, so that
/// the server can process the pipeline as it arrives. Replies are only added while the backlog is
/// no larger than the unparsed input. That is enough for a long pipeline of writes, whose replies
/// are short.
struct ReplyBacklog {
    bytes: BytesMut,
    reservation: Reservation,
}

impl RespSocket {
    pub(crate) fn new(stream: ClientStream, state: Arc<ConnectionState>, budget: &Budget) -> Self {
        Self {
            stream,
            state,
            input: BytesMut::new(),
            output: Vec::new(),
            received: 0,
            reservation: budget.empty_reservation(),
            read_ahead_bytes: 0,
            backlog: None,
            backlog_budget: None,
            reply_budget: budget.clone(),
            subscriber: None,
        }
    }

    /// Switches to the budgets and the read-ahead limit of an authenticated connection.
    pub(crate) fn set_authenticated(
        &mut self,
        budget: &Budget,
        reply_budget: &Budget,
        read_ahead_bytes: usize,
    ) {
        // Every iteration calls this. Switching again would release the input's reservation.
        let is_up_to_date = self.read_ahead_bytes == read_ahead_bytes;
        if !is_up_to_date {
            self.reservation = budget.empty_reservation();
            self.read_ahead_bytes = read_ahead_bytes;
            self.backlog_budget = Some(budget.clone());
            self.reply_budget = reply_budget.clone();
        }
    }

    pub(crate) fn set_subscriber(&mut self, mailbox: Option<Arc<Mailbox>>) {
        self.subscriber = mailbox;
    }

    pub(crate) fn state(&self) -> Arc<ConnectionState> {
        Arc::clone(&self.state)
    }

    pub(crate) fn report_drop(&self, reason: DropReason) {
        self.state.report_drop(reason);
    }

    pub(crate) const fn is_authenticated(&self) -> bool {
        // Only `set_authenticated` allows reading ahead.
        self.read_ahead_bytes > 0
    }

    /// Moves the memory of the input to another budget, and returns whether it fits. If it does
    /// not, no further input is received until it does.
    pub(crate) fn charge_input_to(&mut self, budget: &Budget) -> bool {
        self.reservation = budget.empty_reservation();
        // As in `poll_read`, the input of a single read needs no reservation.
        if self.received <= RECEIVE_BYTES {
            return true;
        }
        self.reservation.grow(self.received as u64 * MEMORY_FACTOR)
    }

    /// Resolves when the client disconnects. Until then, this buffers the commands that it sends,
    /// because the end of the stream arrives after them. Long pipelines leave half of `budget`, to
    /// which the input is charged, for other clients.
    pub(crate) async fn disconnected(&mut self, budget: &Budget) -> io::Error {
        while !self.stream.is_closed_by_peer() {
            let received = poll_fn(|cx| {
                self.send_backlog(cx)?;
                let is_long_pipeline = self.input.len() >= ITERATION_BYTES_MAX;
                if is_long_pipeline && budget.used() >= budget.limit() / 2 {
                    return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
                }
                self.poll_receive(cx)
            });

            match received.await {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                    tokio::time::sleep(DISCONNECT_CHECK_INTERVAL).await;
                }
                Err(error) => return error,
            }
        }
        io::ErrorKind::UnexpectedEof.into()
    }

    /// Receives more input, up to the limit of one iteration. Fails with `OutOfMemory` if the
    /// budget is exhausted, and with `UnexpectedEof` at the end of the stream.
    pub(crate) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let before = self.input.len();
        let mut read = ready!(self.poll_read(cx))?;
        // A read that fills its buffer suggests that more input is waiting.
        while read == RECEIVE_BYTES && self.input.len() - before < ITERATION_BYTES_MAX {
            // An error can be ignored here, because it recurs after the received commands have been
            // processed.
            let Poll::Ready(Ok(more)) = self.poll_read(cx) else { break };
            read = more;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        // The input of a single read needs no reservation.
        if self.received > RECEIVE_BYTES {
            let needed = (self.received + RECEIVE_BYTES) as u64 * MEMORY_FACTOR;
            let is_reserved = self.reservation.resize(needed);
            if !is_reserved {
                return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
            }
        }

        let mut space = [MaybeUninit::uninit(); RECEIVE_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;
        let received = buffer.filled();

        let has_no_buffer = self.input.capacity() == 0 && self.received == 0;
        if has_no_buffer && received.len() <= SPARE_INPUT_BYTES {
            let spare = SPARE_INPUTS.with_borrow_mut(Vec::pop);
            self.input = spare.unwrap_or_else(|| BytesMut::with_capacity(SPARE_INPUT_BYTES));
        }

        self.input.extend_from_slice(received);
        RECEIVED_BYTES.fetch_add(received.len() as u64, Ordering::Relaxed);
        self.received += received.len();

        if received.is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        Poll::Ready(Ok(received.len()))
    }

    /// Flushes the remaining output of an iteration and frees its buffers.
    pub(crate) async fn end_iteration(&mut self) -> io::Result<()> {
        self.flush().await?;
        self.shrink_input();
        Ok(())
    }

    /// Frees the memory of the input that has been processed. If little input remains, it needs no
    /// reservation, and an empty buffer may become a spare. A long pipeline keeps a reservation.
    #[inline]
    fn shrink_input(&mut self) {
        if self.input.len() <= RECEIVE_BYTES {
            // Copy the remaining input, because it would keep a large buffer alive.
            let mut used = std::mem::take(&mut self.input);
            if !used.is_empty() {
                self.input.extend_from_slice(&used);
            } else if self.received <= SPARE_INPUT_BYTES {
                // Reclaiming fails if a command still refers to the buffer.
                let is_reusable = used.try_reclaim(SPARE_INPUT_BYTES);
                if is_reusable {
                    keep_as_spare_input(used);
                }
            }

            self.received = self.input.len();
            let _ = self.reservation.resize(0);
        } else if self.input.len() < self.received / 2 {
            // Copying a long pipeline only after half of it has been processed keeps the cost
            // linear.
            self.input = BytesMut::from(&*self.input);

            self.received = self.input.len();
            let needed = self.received as u64 * MEMORY_FACTOR;
            let _ = self.reservation.resize(self.reservation.bytes().min(needed));
        }
    }

    /// Sends the final replies.
    pub(crate) async fn finish(&mut self) -> io::Result<()> {
        self.backlog_budget = None;
        self.flush().await
    }

    /// Sends as much of the backlog as the socket accepts without blocking.
    pub(crate) fn send_backlog(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.backlog.is_some() {
            let mut no_new_bytes: &[u8] = &[];
            let _ = self.poll_write(cx, &mut no_new_bytes)?;
        }
        Ok(())
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.output.len() >= SEND_BYTES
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
                    ReplyBody::Bytes(bytes) => {
                        if bytes.len() < SEND_BYTES {
                            self.output.extend_from_slice(&bytes);
                        } else {
                            // A large value bypasses the output buffer.
                            self.flush().await?;
                            self.write(&bytes, NO_BUFFER).await?;
                        }
                        self.output.extend_from_slice(b"\r\n");
                    }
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

        // While it waits, the connection keeps its output buffer and its parsed commands, which are
        // a few times larger than their encoding.
        let parsed_bytes = (PARSED_SIZE_FACTOR * self.received).min(2 * ITERATION_BYTES_MAX);
        let needed = buffer_bytes + parsed_bytes;
        let budget = self.subscriber.as_ref().map_or(&self.reply_budget, |mailbox| &mailbox.budget);
        let reservation = budget.reserve(needed as u64);

        let mut progress = SendProgress::start(&self.stream, &self.state);
        let done = poll_fn(|cx| {
            let unsent_before = bytes.len() + self.backlog_bytes();
            let received_before = self.received;
            if let Poll::Ready(done) = self.poll_write(cx, &mut bytes) {
                return Poll::Ready(done);
            }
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

    fn backlog_bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.bytes.len())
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
}

fn keep_as_spare_input(buffer: BytesMut) {
    SPARE_INPUTS.with_borrow_mut(|spare| {
        if spare.len() < SPARE_INPUTS_MAX {
            spare.push(buffer);
        }
    });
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
