//! Holds the bytes that `GuardedIo` has taken from its socket, but that no protocol handler has
//! consumed yet.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use crate::read_limit::INITIAL_BUFFER_BYTES;

/// The bytes that a read returns before it continues with the socket.
#[derive(Default)]
pub(crate) struct ReadAhead {
    unread: Bytes,
}

impl ReadAhead {
    /// Makes `bytes` the next bytes that are read.
    pub(crate) fn push_front(&mut self, bytes: Bytes) {
        self.unread =
            if self.unread.is_empty() { bytes } else { [&*bytes, &*self.unread].concat().into() };
    }

    /// Reads up to `limit` bytes. Bytes that were pushed back or read ahead come first.
    #[inline]
    pub(crate) fn poll_read_at_most(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        limit: usize,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let mut limited = stream.take(limit as u64);
            return Pin::new(&mut limited).poll_read(cx, buffer);
        }

        let replayed = self.unread.len().min(limit).min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(replayed));
        Poll::Ready(Ok(()))
    }

    /// Reads ahead to detect the end of the stream, buffering no more than about
    /// `INITIAL_BUFFER_BYTES`.
    pub(crate) fn has_peer_disconnected(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> bool {
        let mut scratch = [0; INITIAL_BUFFER_BYTES / 2];
        while self.unread.len() < INITIAL_BUFFER_BYTES {
            let mut chunk = ReadBuf::new(&mut scratch);
            match Pin::new(&mut *stream).poll_read(cx, &mut chunk) {
                Poll::Pending => break,
                Poll::Ready(Ok(())) if !chunk.filled().is_empty() => {
                    self.unread = [&*self.unread, chunk.filled()].concat().into()
                }
                // The stream has ended or failed.
                Poll::Ready(_) => return true,
            }
        }
        false
    }
}
