//! Receives input, and reserves and frees the memory for it. Small input buffers are reused by the
//! connections of a thread.

use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::Pin,
    sync::atomic::Ordering,
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use kvstore_service::Budget;
use tokio::io::{AsyncRead, ReadBuf};

use super::{MEMORY_FACTOR, RespSocket};
use crate::{
    limits::{
        DISCONNECT_CHECK_INTERVAL, ITERATION_BYTES_MAX, RECEIVE_BYTES, SPARE_INPUT_BYTES,
        SPARE_INPUTS_MAX,
    },
    node::metrics::RECEIVED_BYTES,
};

thread_local! {
    // A connection needs its input until its writes are durable, so a thread needs many buffers.
    static SPARE_INPUTS: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

impl RespSocket {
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
        // `self.received` counts the input of this iteration, including any that is left from
        // earlier ones. The input of a single read needs no reservation.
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

    /// Removes the first `length` bytes from the input and returns them.
    #[inline]
    pub(crate) fn take_input(&mut self, length: usize) -> Bytes {
        // If no command is complete yet, leave the input buffer as it is. It is still growing, and
        // splitting it would force a copy.
        if length == 0 {
            return Bytes::new();
        }

        self.input.split_to(length).freeze()
    }

    /// Frees the memory of the input that has been processed.
    #[inline]
    pub(super) fn shrink_input(&mut self) {
        if self.input.len() <= RECEIVE_BYTES {
            self.release_input_buffer();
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

    /// Gives up the current input buffer, which may be large, and keeps a copy of any bytes in it.
    #[inline]
    fn release_input_buffer(&mut self) {
        let mut buffer = std::mem::take(&mut self.input);
        if !buffer.is_empty() {
            self.input.extend_from_slice(&buffer);
            return;
        }

        // Reclaiming fails if a command still refers to the buffer.
        let is_small = self.received <= SPARE_INPUT_BYTES;
        if is_small && buffer.try_reclaim(SPARE_INPUT_BYTES) {
            keep_as_spare_input(buffer);
        }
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
}

fn keep_as_spare_input(buffer: BytesMut) {
    SPARE_INPUTS.with_borrow_mut(|spare| {
        if spare.len() < SPARE_INPUTS_MAX {
            spare.push(buffer);
        }
    });
}
