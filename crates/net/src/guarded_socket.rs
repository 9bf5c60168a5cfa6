//! A wrapper for any stream that adds write timeouts and a memory limit for read buffers.
//!
//! It only assumes that the protocol has requests, made of headers and an optional body, and that
//! each request is followed by a response. The protocol records these boundaries in the
//! `RequestTracker`.
//!
//! Two protocol handlers can take turns on one connection, such as a fast path for simple HTTP
//! requests and a complete HTTP server. A handoff has these steps:
//!
//! 1. The current handler calls `RequestTracker::set_between_requests`, which enables the check.
//! 2. A read finds the start of a request that the predicate of `with_handoff` accepts. The read
//!    pushes those bytes back and returns `Pending`.
//! 3. The current handler sees `RequestTracker::is_handoff_pending` and stops without closing the
//!    socket. The other handler then reads the same bytes.
//!
//! Headers and bodies are limited differently. The protocol buffers all headers of a request, so
//! their total size must fit in `buffer_limit`, and the read fails if that limit cannot grow. For a
//! body, `buffer_limit` only bounds the size of each read, so growing it is optional.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::{
    drop_reason::DropReason,
    request_tracker::RequestTracker,
    send_progress::{SendProgress, SendQueue},
};

/// The buffer size that a connection may use without reserving memory. It fits most request headers
/// and small bodies.
const INITIAL_BUFFER_BYTES: usize = 8 << 10;

/// The size up to which the buffer for a request body grows if memory is available.
pub const BUFFER_BYTES_MAX: usize = 64 << 10;

/// The time within which a write must make progress.
#[derive(Debug, Clone, Copy)]
pub struct SendTimeouts {
    /// The timeout for ordinary responses.
    pub response: Duration,
    /// The timeout for streaming responses, which continue until the server shuts down.
    pub streaming: Duration,
}

/// A stream with write timeouts and a memory limit for reads. `R` reserves memory for the
/// protocol's read buffers, which may keep their largest size for the lifetime of the connection.
/// It receives the total number of bytes needed and returns whether they were reserved.
pub struct GuardedIo<S, R> {
    stream: S,
    tracker: Arc<RequestTracker>,
    reserve: R,
    /// The number of bytes that the read buffers may hold.
    buffer_limit: usize,
    timeouts: SendTimeouts,
    /// Set while a write is waiting for the peer.
    blocked_write: Option<SendProgress>,
    /// The waker of a read that is paused while a write is waiting.
    read_waker: Option<Waker>,
    /// Bytes that were read ahead, or that another protocol handler has read but not consumed.
    unread: Bytes,
    /// Returns whether a request that starts with these bytes should be handed to the other
    /// protocol handler.
    should_hand_off: fn(&[u8]) -> bool,
}

impl<S, R: FnMut(u64) -> bool> GuardedIo<S, R> {
    pub fn new(
        stream: S,
        tracker: Arc<RequestTracker>,
        timeouts: SendTimeouts,
        reserve: R,
    ) -> Self {
        Self {
            stream,
            tracker,
            reserve,
            buffer_limit: INITIAL_BUFFER_BYTES,
            timeouts,
            blocked_write: None,
            read_waker: None,
            unread: Bytes::new(),
            should_hand_off: |_| false,
        }
    }

    /// Returns the underlying stream, for use by another protocol.
    pub fn into_inner(self) -> S {
        self.stream
    }

    /// Lets two protocol handlers share the connection. A request for which `should_hand_off`
    /// returns `true` is left unread for the other handler. The check only runs between requests.
    #[must_use]
    pub fn with_handoff(self, should_hand_off: fn(&[u8]) -> bool) -> Self {
        Self { should_hand_off, ..self }
    }

    /// Pushes back the most recently read bytes, so that the next read returns them again.
    pub fn unread(&mut self, bytes: impl Into<Bytes>) {
        let bytes = bytes.into();
        self.unread =
            if self.unread.is_empty() { bytes } else { [&*bytes, &*self.unread].concat().into() };
        self.tracker.header_bytes.store(0, Ordering::Relaxed);
        self.tracker.handoff_pending.store(false, Ordering::Relaxed);
    }

    /// Fails a write that has made no progress for too long.
    fn apply_write_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>>
    where
        S: SendQueue,
    {
        if written.is_ready() {
            self.end_blocked_write();
            return written;
        }

        let is_streaming = self.tracker.streaming.load(Ordering::Relaxed);
        let timeout = if is_streaming { self.timeouts.streaming } else { self.timeouts.response };
        let state = &self.tracker.state;
        let progress =
            self.blocked_write.get_or_insert_with(|| SendProgress::start(&self.stream, state));
        ready!(progress.poll_stopped(cx, &self.stream, state, timeout));

        state.report_drop(DropReason::SendTimeout);
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the client is not reading the response",
        )))
    }

    /// If a write was blocked, records that the client is reading again and resumes a paused read.
    #[inline]
    fn end_blocked_write(&mut self) {
        let was_blocked = self.blocked_write.take().is_some();
        if !was_blocked {
            return;
        }

        self.tracker.state.clear_stalled();
        if let Some(read_waker) = self.read_waker.take() {
            read_waker.wake();
        }
    }

    /// Doubles the allowed buffer size. Returns `false` if the memory cannot be reserved.
    fn grow(&mut self) -> bool {
        let is_reserved = (self.reserve)(self.buffer_limit as u64 * 2);
        if is_reserved {
            self.buffer_limit *= 2;
        }
        is_reserved
    }

    /// Checks that the buffers have space for more header bytes, and grows them if necessary.
    fn ensure_capacity(&mut self, header_bytes: usize) -> io::Result<()> {
        if header_bytes < self.buffer_limit {
            return Ok(());
        }

        let has_grown = self.grow();
        if !has_grown {
            self.tracker.out_of_memory.store(true, Ordering::Relaxed);
            self.tracker.state.report_drop(DropReason::MemoryFull);
            return Err(io::Error::other("not enough memory for the request headers"));
        }
        Ok(())
    }

    /// Returns whether the bytes start a request that belongs to the other protocol handler.
    fn starts_handoff(&self, read: &[u8]) -> bool {
        self.tracker.between_requests.load(Ordering::Relaxed)
            && self.tracker.state.is_idle()
            && (self.should_hand_off)(read)
    }
}

impl<S: AsyncRead + Unpin, R> GuardedIo<S, R> {
    /// Awaits `work`, or returns `None` if the client disconnects first. The caller should then
    /// drop the work, which also removes it from any queues. The socket is only monitored once a
    /// request is slow, so fast requests have no overhead and still get a response if the client
    /// has only half-closed the connection. Bytes that arrive during the wait are kept for the next
    /// read.
    pub fn unless_abandoned<F: Future>(
        &mut self,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |cx| {
            if let Poll::Ready(output) = work.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }

            let is_abandoned = self.tracker.state.is_slow() && self.has_peer_disconnected(cx);
            if is_abandoned { Poll::Ready(None) } else { Poll::Pending }
        })
    }

    /// Reads ahead to detect the end of the stream, buffering no more than about
    /// `INITIAL_BUFFER_BYTES`.
    fn has_peer_disconnected(&mut self, cx: &mut Context<'_>) -> bool {
        let mut scratch = [0; INITIAL_BUFFER_BYTES / 2];
        while self.unread.len() < INITIAL_BUFFER_BYTES {
            let mut chunk = ReadBuf::new(&mut scratch);
            match Pin::new(&mut self.stream).poll_read(cx, &mut chunk) {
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

    /// Reads up to `limit` bytes. Bytes that were pushed back or read ahead come first.
    #[inline]
    fn poll_read_at_most(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        limit: usize,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let mut limited = (&mut self.stream).take(limit as u64);
            return Pin::new(&mut limited).poll_read(cx, buffer);
        }

        let replayed = self.unread.len().min(limit).min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(replayed));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin, R: FnMut(u64) -> bool + Unpin> AsyncRead for GuardedIo<S, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.blocked_write.is_some() {
            // Stop reading requests from a client that is not reading responses, because the
            // protocol would otherwise buffer response headers without limit.
            self.read_waker = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let is_body = self.tracker.handling_request.load(Ordering::Relaxed);
        let header_bytes =
            if is_body { 0 } else { self.tracker.header_bytes.load(Ordering::Relaxed) };
        self.ensure_capacity(header_bytes)?;

        let before = buffer.filled().len();
        let capacity = self.buffer_limit - header_bytes;
        ready!(self.poll_read_at_most(cx, buffer, capacity))?;

        // A read only appends to the buffer, so this range always exists.
        let read = buffer.filled().get(before..).unwrap_or_default();
        if self.starts_handoff(read) {
            let read = Bytes::copy_from_slice(read);
            buffer.set_filled(before);
            self.unread(read);
            self.tracker.handoff_pending.store(true, Ordering::Relaxed);
            // No waker is registered, because the caller checks `is_handoff_pending` after polling.
            return Poll::Pending;
        }

        let count = buffer.filled().len() - before;
        let is_end_of_stream = count == 0 && buffer.remaining() > 0;
        if is_end_of_stream {
            self.tracker.read_closed.store(true, Ordering::Relaxed);
        } else if !is_body {
            self.tracker.header_bytes.store(header_bytes + count, Ordering::Relaxed);
        } else if count == capacity && capacity < BUFFER_BYTES_MAX {
            // Read a large body in larger chunks if memory is available.
            let _ = self.grow();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + SendQueue + Unpin, R: FnMut(u64) -> bool + Unpin> AsyncWrite
    for GuardedIo<S, R>
{
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.apply_write_timeout(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.apply_write_timeout(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A TLS stream may have buffered bytes that do not fit in the peer's receive window, so a
        // flush can block too.
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.apply_write_timeout(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.tracker.keep_open.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }

        let shut = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.apply_write_timeout(cx, shut)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, BufWriter, DuplexStream, duplex};

    use super::*;
    use crate::connection_limit::ConnectionSlots;

    const HOUR: Duration = Duration::from_secs(3_600);
    const SHORT_TIMEOUT: Duration = Duration::from_millis(20);

    impl SendQueue for DuplexStream {
        fn unacknowledged_bytes(&self) -> Option<usize> {
            None
        }
    }

    impl SendQueue for BufWriter<DuplexStream> {
        fn unacknowledged_bytes(&self) -> Option<usize> {
            None
        }
    }

    fn tracker() -> Arc<RequestTracker> {
        Arc::new(RequestTracker::new(&ConnectionSlots::new(1).acquire().unwrap()))
    }

    /// Returns a guarded in-memory stream, its peer and its tracker.
    fn guarded<R: FnMut(u64) -> bool>(
        timeouts: SendTimeouts,
        reserve: R,
    ) -> (GuardedIo<DuplexStream, R>, DuplexStream, Arc<RequestTracker>) {
        let (stream, peer) = duplex(64 << 10);
        let watch = tracker();
        (GuardedIo::new(stream, Arc::clone(&watch), timeouts, reserve), peer, watch)
    }

    #[tokio::test]
    async fn write_times_out_if_client_does_not_read() {
        for (is_streaming, timeouts) in [
            (false, SendTimeouts { response: SHORT_TIMEOUT, streaming: HOUR }),
            (true, SendTimeouts { response: HOUR, streaming: SHORT_TIMEOUT }),
        ] {
            let (mut io, _peer, tracker) = guarded(timeouts, |_| true);
            tracker.start_request();
            tracker.start_response(is_streaming);
            let written = tokio::time::timeout(HOUR / 60, io.write_all(&[b'x'; 65 << 10]))
                .await
                .expect("the socket's own timeout fires first");
            assert_eq!(
                written.unwrap_err().kind(),
                io::ErrorKind::TimedOut,
                "streaming: {is_streaming}"
            );
            assert!(tracker.state.is_stalled());
            assert_eq!(tracker.can_close_immediately(), is_streaming);
        }
    }

    #[tokio::test]
    async fn flush_and_shutdown_time_out_on_buffered_bytes() {
        let (stream, _peer) = duplex(1);
        let timeouts = SendTimeouts { response: SHORT_TIMEOUT, streaming: HOUR };
        let mut io = GuardedIo::new(BufWriter::new(stream), tracker(), timeouts, |_| true);
        io.write_all(b"answer").await.unwrap();
        let flushed = tokio::time::timeout(HOUR / 60, io.flush())
            .await
            .expect("the socket's own timeout fires first");
        assert_eq!(flushed.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let shut = tokio::time::timeout(HOUR / 60, io.shutdown())
            .await
            .expect("the socket's own timeout fires first");
        assert_eq!(shut.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn headers_are_read_until_memory_runs_out() {
        let mut requested = Vec::new();
        let (mut io, mut peer, tracker) =
            guarded(SendTimeouts { response: HOUR, streaming: HOUR }, |bytes| {
                requested.push(bytes);
                bytes <= 16 << 10
            });
        peer.write_all(&[b'x'; 20 << 10]).await.unwrap();
        let mut header_bytes = Vec::new();
        assert!(io.read_to_end(&mut header_bytes).await.is_err());
        assert_eq!(header_bytes.len(), 16 << 10);
        assert!(
            tracker.ran_out_of_memory()
                && tracker.has_partial_headers()
                && !tracker.is_read_closed()
        );
        drop(io);
        assert_eq!(requested, [16 << 10, 32 << 10]);
    }

    #[tokio::test]
    async fn pushed_back_bytes_are_read_first() {
        let (mut io, mut peer, tracker) =
            guarded(SendTimeouts { response: HOUR, streaming: HOUR }, |_| true);
        peer.write_all(b"ef").await.unwrap();
        io.unread("cd");
        io.unread("ab");
        let mut read = [0; 6];
        io.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"abcdef");
        tracker.set_keep_open(true);
        io.shutdown().await.unwrap();
        io.write_all(b"g").await.unwrap();
        let mut byte = [0];
        peer.read_exact(&mut byte).await.unwrap();
        assert_eq!(&byte, b"g", "the connection is still open");
    }

    #[tokio::test]
    async fn handed_off_request_is_left_unread() {
        let (io, mut peer, tracker) =
            guarded(SendTimeouts { response: HOUR, streaming: HOUR }, |_| true);
        let mut io = io.with_handoff(|bytes| bytes.starts_with(b"G"));
        let mut read = [0; 8];
        for (sent, is_between, is_handed_off) in
            [("GET", false, false), ("PUT", true, false), ("GET", true, true)]
        {
            tracker.set_between_requests(is_between);
            peer.write_all(sent.as_bytes()).await.unwrap();
            let count = futures_util::poll!(std::pin::pin!(io.read(&mut read)));
            assert_eq!(
                (count.is_pending(), tracker.is_handoff_pending()),
                (is_handed_off, is_handed_off),
                "{sent}"
            );
        }
        tracker.set_between_requests(false);
        assert_eq!(io.read(&mut read).await.unwrap(), 3, "the request is read again");
    }

    #[tokio::test]
    async fn large_bodies_are_read_in_growing_chunks() {
        let (mut io, mut peer, tracker) =
            guarded(SendTimeouts { response: HOUR, streaming: HOUR }, |_| true);
        tracker.start_request();
        peer.write_all(&[b'x'; 60 << 10]).await.unwrap();
        let mut buffer = vec![0; 64 << 10];
        let mut chunks = Vec::new();
        for _ in 0..3 {
            chunks.push(io.read(&mut buffer).await.unwrap() >> 10);
        }
        assert_eq!(chunks, [8, 16, 32]);
        assert!(!tracker.has_partial_headers(), "a body does not count as headers");
    }
}
