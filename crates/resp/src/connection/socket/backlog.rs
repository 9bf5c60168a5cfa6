//! Sets replies aside for a client that sends its whole pipeline before it reads. Such a client and
//! the server would otherwise wait for each other forever.
//!
//! The *backlog* holds the replies that the socket has not accepted, and is sent before any later
//! reply. It may only be as large as the unparsed input, which is enough for a long pipeline of
//! writes.

use std::{
    io,
    task::{Context, Poll},
};

use bytes::BytesMut;

use super::{MEMORY_FACTOR, ReplyBacklog, RespSocket};
use crate::limits::ITERATION_BYTES_MAX;

impl RespSocket {
    /// Receives input until there is enough of it to allow `bytes` in the backlog. Returns whether
    /// they were appended.
    pub(super) fn read_ahead_until_backlogged(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> bool {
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

    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.bytes.len())
    }
}
