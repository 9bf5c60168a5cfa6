//! A wrapper for any stream that adds write timeouts and a memory limit for read buffers.
//!
//! It only assumes that the protocol has requests, made of headers and an optional body, and that
//! each request is followed by a response. The protocol records these boundaries in the
//! `RequestTracker`.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{
    drop_reason::DropReason,
    input_progress::RequestPart,
    read_ahead::ReadAhead,
    read_limit::ReadLimit,
    request_tracker::RequestTracker,
    send_progress::SendQueue,
    write_timeout::{SendTimeouts, WriteTimeout},
};

/// A stream with write timeouts and a memory limit for reads. `R` reserves memory for the
/// protocol's read buffers, which may keep their largest size for the lifetime of the connection.
/// It receives the total number of bytes needed and returns whether they were reserved.
pub struct GuardedIo<S, R> {
    stream: S,
    tracker: Arc<RequestTracker>,
    read_limit: ReadLimit<R>,
    write_timeout: WriteTimeout,
    read_ahead: ReadAhead,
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
            read_limit: ReadLimit::new(reserve),
            write_timeout: WriteTimeout::new(timeouts),
            read_ahead: ReadAhead::default(),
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
        self.read_ahead.push_front(bytes.into());
        self.tracker.input.reset_header_bytes();
        self.tracker.handoff.clear_pending();
    }
}

impl<S: AsyncRead + Unpin, R> GuardedIo<S, R> {
    /// Awaits `work`, or returns `None` if the client disconnects first.
    ///
    /// The socket is only monitored once a request is slow. Fast requests therefore have no
    /// overhead, and they still get a response if the client has only half-closed the connection.
    pub fn unless_abandoned<F: Future>(
        &mut self,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |cx| {
            if let Poll::Ready(output) = work.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }

            let is_abandoned = self.tracker.state.is_slow()
                && self.read_ahead.has_peer_disconnected(&mut self.stream, cx);
            if is_abandoned { Poll::Ready(None) } else { Poll::Pending }
        })
    }
}

impl<S: AsyncRead + Unpin, R: FnMut(u64) -> bool + Unpin> AsyncRead for GuardedIo<S, R> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Stop reading requests from a client that is not reading responses, because the protocol
        // would otherwise buffer response headers without limit.
        ready!(this.write_timeout.poll_unblocked(cx));

        let part = this.tracker.input.current_part();
        let room = this.room_for(part)?;
        let start = buffer.filled().len();
        ready!(this.read_ahead.poll_read_at_most(&mut this.stream, cx, buffer, room))?;

        // A read only appends to the buffer, so this range always exists.
        let new_bytes = buffer.filled().get(start..).unwrap_or_default();
        if this.is_for_other_handler(new_bytes) {
            this.unread(Bytes::copy_from_slice(new_bytes));
            buffer.set_filled(start);
            this.tracker.handoff.mark_pending();
            // No waker is registered, because the caller checks `is_handoff_pending` after polling.
            return Poll::Pending;
        }

        let is_end_of_stream = new_bytes.is_empty() && buffer.remaining() > 0;
        if is_end_of_stream {
            this.tracker.input.mark_closed();
        } else {
            this.record_read(part, new_bytes.len());
        }
        Poll::Ready(Ok(()))
    }
}

impl<S, R: FnMut(u64) -> bool> GuardedIo<S, R> {
    /// Returns how many bytes the next read may return.
    fn room_for(&mut self, part: RequestPart) -> io::Result<usize> {
        let room = match part {
            RequestPart::Headers { bytes_read } => self.read_limit.room_for_headers(bytes_read),
            RequestPart::Body => Some(self.read_limit.room_for_body()),
        };
        let Some(room) = room else {
            self.tracker.input.mark_out_of_memory();
            self.tracker.state.report_drop(DropReason::MemoryFull);
            return Err(io::Error::other("not enough memory for the request headers"));
        };
        Ok(room)
    }

    /// Returns whether the bytes start a request that belongs to the other protocol handler.
    fn is_for_other_handler(&self, bytes: &[u8]) -> bool {
        self.tracker.handoff.is_between_requests()
            && self.tracker.state.is_idle()
            && (self.should_hand_off)(bytes)
    }

    fn record_read(&mut self, part: RequestPart, count: usize) {
        match part {
            RequestPart::Headers { bytes_read } => {
                self.tracker.input.set_header_bytes(bytes_read + count);
            }
            RequestPart::Body => self.read_limit.record_body_read(count),
        }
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
        if self.tracker.handoff.keeps_socket_open() {
            return Poll::Ready(Ok(()));
        }

        let shut = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.apply_write_timeout(cx, shut)
    }
}

impl<S: SendQueue, R> GuardedIo<S, R> {
    fn apply_write_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.write_timeout.apply(cx, written, &self.stream, &self.tracker)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream, duplex};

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
