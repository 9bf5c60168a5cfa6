//! A socket with write time-outs and a memory limit for its buffers, over any stream.
//!
//! It knows no protocol but in this: a request has a head and perhaps a body, and then comes its answer. Where they begin and end, the
//! protocol notes in the `Watch`.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    time::{Instant, Sleep},
};

use crate::watch::Watch;

/// What a connection reads into without asking for memory: most heads, and small bodies.
const FREE_BYTES: usize = 8 << 10;

/// The same at most, where there is memory for it.
pub const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Time in which a write must make progress.
#[derive(Debug, Clone, Copy)]
pub struct SendTimeouts {
    /// Of most answers.
    pub answer: Duration,
    /// Of an answer that goes on until the server stops.
    pub endless: Duration,
}

/// The socket. `R` reserves memory for the buffers that the protocol reads into, which may keep their largest size for as long as the
/// connection lives: it is asked for a number of bytes in all, and says whether they are there.
pub struct GuardedIo<S, R> {
    stream: S,
    watch: Arc<Watch>,
    reserve: R,
    /// Bytes that the buffers may hold.
    held: usize,
    timeouts: SendTimeouts,
    /// Runs while a write waits for the peer.
    waiting: Option<Pin<Box<Sleep>>>,
    is_waiting: bool,
    /// The reader that waits meanwhile.
    reader: Option<Waker>,
    /// What was read ahead, or what another protocol has read and left.
    unread: Bytes,
    /// Whether another protocol wants a request that begins with these bytes.
    wants: fn(&[u8]) -> bool,
}

impl<S, R: FnMut(u64) -> bool> GuardedIo<S, R> {
    pub fn new(stream: S, watch: Arc<Watch>, timeouts: SendTimeouts, reserve: R) -> Self {
        Self {
            stream,
            watch,
            reserve,
            held: FREE_BYTES,
            timeouts,
            waiting: None,
            is_waiting: false,
            reader: None,
            unread: Bytes::new(),
            wants: |_| false,
        }
    }

    /// The stream itself, for another protocol.
    pub fn into_inner(self) -> S {
        self.stream
    }

    /// Lets two protocols take turns: a request that the other one wants is kept for it. This is asked between two requests alone.
    #[must_use]
    pub fn shared(self, wants: fn(&[u8]) -> bool) -> Self {
        Self { wants, ..self }
    }

    /// Gives bytes back that were read last: they come again.
    pub fn unread(&mut self, bytes: impl Into<Bytes>) {
        let bytes = bytes.into();
        self.unread =
            if self.unread.is_empty() { bytes } else { [&*bytes, &*self.unread].concat().into() };
        self.watch.head.store(0, Ordering::Relaxed);
        self.watch.wanted.store(false, Ordering::Relaxed);
    }

    /// Fails a write that has made no progress for too long.
    fn guard<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            if std::mem::take(&mut self.is_waiting) {
                self.watch.seat.goes_on();
                if let Some(reader) = self.reader.take() {
                    reader.wake();
                }
            }
            return written;
        }
        let is_endless = self.watch.endless.load(Ordering::Relaxed);
        let timeout = if is_endless { self.timeouts.endless } else { self.timeouts.answer };
        let until = Instant::now() + timeout;
        let sleep = self.waiting.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        if !self.is_waiting {
            self.is_waiting = true;
            self.watch.seat.waits_for_client();
            sleep.as_mut().reset(until);
        }
        ready!(sleep.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the client does not read its answer",
        )))
    }

    /// Lets the buffers grow to twice their size; `false` where there is no memory for that.
    fn grow(&mut self) -> bool {
        let is_there = (self.reserve)(self.held as u64 * 2);
        if is_there {
            self.held *= 2;
        }
        is_there
    }
}

impl<S: AsyncRead + Unpin, R> GuardedIo<S, R> {
    /// Awaits the work of a request, or returns `None` once its client has gone: the work is to be dropped then, with its places in
    /// queues. The socket is watched for slow requests alone, so quick ones pay nothing, and are answered to a client that has closed
    /// only its sending side. Bytes that come meanwhile are kept for the next read.
    pub fn unless_abandoned<F: Future>(
        &mut self,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |cx| match work.as_mut().poll(cx) {
            Poll::Pending if self.watch.seat.is_slow() && self.has_peer_gone(cx) => {
                Poll::Ready(None)
            }
            polled => polled.map(Some),
        })
    }

    /// Reads ahead to the end of the stream, but not beyond `FREE_BYTES`.
    fn has_peer_gone(&mut self, cx: &mut Context<'_>) -> bool {
        let mut piece = [0; FREE_BYTES / 2];
        while self.unread.len() < FREE_BYTES {
            let mut piece = ReadBuf::new(&mut piece);
            match Pin::new(&mut self.stream).poll_read(cx, &mut piece) {
                Poll::Pending => break,
                Poll::Ready(Ok(())) if !piece.filled().is_empty() => {
                    self.unread = [&*self.unread, piece.filled()].concat().into()
                }
                Poll::Ready(_) => return true,
            }
        }
        false
    }
}

impl<S: AsyncRead + Unpin, R: FnMut(u64) -> bool + Unpin> AsyncRead for GuardedIo<S, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_waiting {
            // Requests of a client that reads no answers: the protocol would gather the heads of the answers without end.
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let is_body = self.watch.answering.load(Ordering::Relaxed);
        let head = if is_body { 0 } else { self.watch.head.load(Ordering::Relaxed) };
        if head >= self.held && !self.grow() {
            self.watch.no_room.store(true, Ordering::Relaxed);
            return Poll::Ready(Err(io::Error::other(
                "no memory is left for the head of a request",
            )));
        }
        let (before, room) = (buffer.filled().len(), self.held - head);
        if self.unread.is_empty() {
            ready!(Pin::new(&mut (&mut self.stream).take(room as u64)).poll_read(cx, buffer))?;
        } else {
            let again = self.unread.len().min(room).min(buffer.remaining());
            buffer.put_slice(&self.unread.split_to(again));
        }
        let read = buffer.filled().get(before..).unwrap_or_default();
        if self.watch.between.load(Ordering::Relaxed)
            && self.watch.seat.is_idle()
            && (self.wants)(read)
        {
            let read = Bytes::copy_from_slice(read);
            buffer.set_filled(before);
            self.unread(read);
            self.watch.wanted.store(true, Ordering::Relaxed);
            return Poll::Pending;
        }
        let count = buffer.filled().len() - before;
        if count == 0 && buffer.remaining() > 0 {
            self.watch.ended.store(true, Ordering::Relaxed);
        } else if !is_body {
            self.watch.head.store(head + count, Ordering::Relaxed);
        } else if count == room && room < BUFFER_BYTES_MAX {
            // A large body is read in larger pieces, where there is memory for them.
            let _ = self.grow();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin, R: FnMut(u64) -> bool + Unpin> AsyncWrite for GuardedIo<S, R> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.guard(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.guard(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A stream that encrypts has taken bytes that the peer's window has no room for.
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.guard(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.watch.stays_open.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let shut = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.guard(cx, shut)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, BufWriter, DuplexStream, duplex};

    use super::*;
    use crate::places::Places;

    const HOUR: Duration = Duration::from_secs(3_600);
    const MOMENT: Duration = Duration::from_millis(20);

    fn watch() -> Arc<Watch> {
        Arc::new(Watch::new(&Places::new(1).take().unwrap()))
    }

    /// A guarded stream that is no TCP, and its peer.
    fn guarded<R: FnMut(u64) -> bool>(
        timeouts: SendTimeouts,
        reserve: R,
    ) -> (GuardedIo<DuplexStream, R>, DuplexStream, Arc<Watch>) {
        let (stream, peer) = duplex(64 << 10);
        let watch = watch();
        (GuardedIo::new(stream, Arc::clone(&watch), timeouts, reserve), peer, watch)
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_its_answer_is_given_up() {
        for (is_endless, timeouts) in [
            (false, SendTimeouts { answer: MOMENT, endless: HOUR }),
            (true, SendTimeouts { answer: HOUR, endless: MOMENT }),
        ] {
            let (mut io, _peer, watch) = guarded(timeouts, |_| true);
            watch.begin();
            watch.answered(is_endless);
            let written = tokio::time::timeout(HOUR / 60, io.write_all(&[b'x'; 65 << 10]))
                .await
                .expect("a time-out of the socket's own");
            assert_eq!(
                written.unwrap_err().kind(),
                io::ErrorKind::TimedOut,
                "endless: {is_endless}"
            );
            assert!(watch.seat.is_stalled());
            assert_eq!(watch.can_be_cut(), is_endless);
        }
    }

    #[tokio::test]
    async fn bytes_that_a_stream_keeps_back_have_a_time_out_too() {
        let (stream, _peer) = duplex(1);
        let timeouts = SendTimeouts { answer: MOMENT, endless: HOUR };
        let mut io = GuardedIo::new(BufWriter::new(stream), watch(), timeouts, |_| true);
        io.write_all(b"answer").await.unwrap();
        let flushed = tokio::time::timeout(HOUR / 60, io.flush())
            .await
            .expect("a time-out of the socket's own");
        assert_eq!(flushed.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let shut = tokio::time::timeout(HOUR / 60, io.shutdown())
            .await
            .expect("a time-out of the socket's own");
        assert_eq!(shut.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_head_is_read_as_far_as_there_is_memory() {
        let mut asked = Vec::new();
        let (mut io, mut peer, watch) =
            guarded(SendTimeouts { answer: HOUR, endless: HOUR }, |bytes| {
                asked.push(bytes);
                bytes <= 16 << 10
            });
        peer.write_all(&[b'x'; 20 << 10]).await.unwrap();
        let mut head = Vec::new();
        assert!(io.read_to_end(&mut head).await.is_err());
        assert_eq!(head.len(), 16 << 10);
        assert!(watch.had_no_room() && watch.has_partial_head() && !watch.has_ended());
        drop(io);
        assert_eq!(asked, [16 << 10, 32 << 10]);
    }

    #[tokio::test]
    async fn what_another_protocol_left_is_read_first() {
        let (mut io, mut peer, watch) =
            guarded(SendTimeouts { answer: HOUR, endless: HOUR }, |_| true);
        peer.write_all(b"ef").await.unwrap();
        io.unread("cd");
        io.unread("ab");
        let mut read = [0; 6];
        io.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"abcdef");
        watch.stay_open(true);
        io.shutdown().await.unwrap();
        io.write_all(b"g").await.unwrap();
        let mut byte = [0];
        peer.read_exact(&mut byte).await.unwrap();
        assert_eq!(&byte, b"g", "it is still open");
    }

    #[tokio::test]
    async fn a_request_for_another_protocol_is_kept_for_it() {
        let (io, mut peer, watch) = guarded(SendTimeouts { answer: HOUR, endless: HOUR }, |_| true);
        let mut io = io.shared(|bytes| bytes.starts_with(b"G"));
        let mut read = [0; 8];
        for (sent, is_between, is_wanted) in
            [("GET", false, false), ("PUT", true, false), ("GET", true, true)]
        {
            watch.set_between(is_between);
            peer.write_all(sent.as_bytes()).await.unwrap();
            let count = futures_util::poll!(std::pin::pin!(io.read(&mut read)));
            assert_eq!((count.is_pending(), watch.is_wanted()), (is_wanted, is_wanted), "{sent}");
        }
        watch.set_between(false);
        assert_eq!(io.read(&mut read).await.unwrap(), 3, "it comes again");
    }

    #[tokio::test]
    async fn large_bodies_are_read_in_larger_pieces() {
        let (mut io, mut peer, watch) =
            guarded(SendTimeouts { answer: HOUR, endless: HOUR }, |_| true);
        watch.begin();
        peer.write_all(&[b'x'; 60 << 10]).await.unwrap();
        let mut buffer = vec![0; 64 << 10];
        let mut pieces = Vec::new();
        for _ in 0..3 {
            pieces.push(io.read(&mut buffer).await.unwrap() >> 10);
        }
        assert_eq!(pieces, [8, 16, 32]);
        assert!(!watch.has_partial_head(), "a body is no head");
    }
}
