//! Writes bytes to the socket. If the client is not reading, a write tries to move its bytes to the
//! backlog (`backlog.rs`). Otherwise it waits, and fails after a timeout without progress in either
//! direction.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::atomic::Ordering,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Buf;
use kvstore_net::{ClientStream, DropReason, SendProgress};
use kvstore_service::Reservation;
use tokio::io::AsyncWrite;

use super::RespSocket;
use crate::{
    limits::{ITERATION_BYTES_MAX, SEND_TIMEOUT, SEND_TIMEOUT_WITHOUT_MEMORY},
    node::metrics::SENT_BYTES,
};

/// The factor by which parsed commands may be larger than their encoding.
const PARSED_SIZE_FACTOR: usize = 4;

impl RespSocket {
    /// Writes `bytes` to the socket or the backlog. `buffer_bytes` is the size of the output
    /// buffer. If the write has to wait, this memory is reserved in the meantime.
    pub(super) async fn write(&mut self, mut bytes: &[u8], buffer_bytes: usize) -> io::Result<()> {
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
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &mut &[u8],
    ) -> Poll<io::Result<()>> {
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
