//! A link: one connection between two nodes that multiplexes calls in both directions.
//!
//! ```text
//! frame   length of the body (4 bytes), number of the call (8 bytes), kind (1 byte), body
//! ```
//!
//! An answer has the number of its call. Calls of the accepting end have the top bit set, and are made only after an offer of the dialling end:
//! a keepalive frame whose body is the link's purpose. Nodes of version 1 make no offer, and pass over one.
//!
//! Both ends send keepalives. So a suspended or lost node is found out by its silence, and a large body over a slow line is not taken for that.

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use kvstore_storage::Reservation;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufWriter, ReadHalf, WriteHalf},
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::messages::FAILED;

/// A connection, whatever it goes over.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A connection to another node.
pub type BoxStream = Box<dyn Stream>;

const HEAD_BYTES: usize = 13;
/// No group of writes is as large.
const FRAME_BYTES_MAX: usize = 512 << 20;
/// Frames that wait to be sent.
const QUEUE_MAX: usize = 256;
const KEEPALIVE: u8 = 0;
/// Set in the numbers of the accepting end's calls.
const REVERSE: u64 = 1 << 63;
const KEEPALIVE_EVERY: Duration = Duration::from_millis(300);
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A request or an answer.
#[derive(Debug, Clone)]
pub(crate) struct Frame {
    call: u64,
    pub(crate) kind: u8,
    pub(crate) body: Bytes,
}

/// A call has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// The other node did not get it.
    #[error("the node can't be reached: {0}")]
    NotSent(String),
    /// The other node may have done what it was asked for.
    #[error("the connection ended before the answer came")]
    Lost,
}

/// The handler of other nodes' calls.
#[async_trait]
pub(crate) trait Answers: Send + Sync {
    async fn answer(&self, kind: u8, body: Bytes) -> (u8, Bytes);

    /// Memory for a body that is about to come. Until there is some, nothing more is read of the link.
    async fn room_for(&self, kind: u8, bytes: u64) -> Option<Reservation>;
}

/// This node's end of all its links.
#[derive(Default)]
pub(crate) struct Endpoint {
    /// Set once the node is made, which needs links before.
    pub(crate) handler: OnceLock<Weak<dyn Answers>>,
    /// Ends all links.
    pub(crate) hang_up: CancellationToken,
}

/// How this node came by a connection.
#[derive(Clone, Copy)]
pub(crate) enum Side {
    Dialled { purpose: u8 },
    Accepted,
}

/// One end of a link, which closes when this is dropped.
pub(crate) struct Link {
    /// The node at the other end.
    pub(crate) peer: u64,
    state: Arc<LinkState>,
    _task: JoinSet<()>,
}

struct LinkState {
    frames: mpsc::Sender<Frame>,
    /// Calls that await their answers; `None` once the link has ended.
    pending: Mutex<Option<HashMap<u64, oneshot::Sender<Frame>>>>,
    next_call: AtomicU64,
    /// The top bit of this end's calls.
    direction: u64,
    offer: OnceLock<u8>,
    ended: CancellationToken,
}

impl Link {
    pub(crate) fn start(stream: BoxStream, peer: u64, side: Side, endpoint: Arc<Endpoint>) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (frames, queue) = mpsc::channel(QUEUE_MAX);
        let direction = match side {
            Side::Dialled { purpose } => {
                // The queue is empty.
                let _ = frames.try_send(Frame { call: 0, kind: KEEPALIVE, body: vec![purpose].into() });
                0
            }
            Side::Accepted => REVERSE,
        };
        let (pending, next_call) = (Mutex::new(Some(HashMap::new())), AtomicU64::new(direction + 1));
        let state = Arc::new(LinkState { frames, pending, next_call, direction, offer: OnceLock::new(), ended: CancellationToken::new() });
        let (mut task, ending) = (JoinSet::new(), Ending(Arc::clone(&state)));
        task.spawn(async move {
            let ending = ending;
            tokio::select! {
                _ = ending.0.receive(reader, &endpoint) => {}
                _ = send(writer, queue) => {}
                () = endpoint.hang_up.cancelled() => {}
            }
        });
        Self { peer, state, _task: task }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.state.pending.lock().is_none()
    }

    pub(crate) async fn ended(&self) {
        self.state.ended.cancelled().await;
    }

    /// The purpose for which the dialling end takes calls over this accepted link, if it does.
    pub(crate) fn offered_for(&self) -> Option<u8> {
        self.state.offer.get().copied()
    }

    /// Calls the other node.
    pub(crate) async fn call(&self, kind: u8, body: Bytes) -> Result<Frame, CallError> {
        let ended = || CallError::NotSent("the connection has ended".into());
        let state = &*self.state;
        let call = state.next_call.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        state.pending.lock().as_mut().ok_or_else(ended)?.insert(call, sender);
        let _pending = PendingCall { state, call };
        state.frames.send(Frame { call, kind, body }).await.map_err(|_| ended())?;
        answer.await.map_err(|_| CallError::Lost)
    }
}

/// Fails all pending calls when the link's task ends, also with its runtime.
struct Ending(Arc<LinkState>);

impl Drop for Ending {
    fn drop(&mut self) {
        drop(self.0.pending.lock().take());
        self.0.ended.cancel();
    }
}

/// Forgets a call whose caller goes away.
struct PendingCall<'a> {
    state: &'a LinkState,
    call: u64,
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.state.take_pending(self.call);
    }
}

impl LinkState {
    fn take_pending(&self, call: u64) -> Option<oneshot::Sender<Frame>> {
        self.pending.lock().as_mut()?.remove(&call)
    }

    /// Delivers answers, and answers calls, several at a time, until the connection ends or is silent.
    async fn receive(&self, mut reader: ReadHalf<BoxStream>, endpoint: &Endpoint) -> io::Result<()> {
        let mut buffer = BytesMut::with_capacity(64 << 10);
        let mut calls = JoinSet::new();
        loop {
            let head = take(&mut reader, &mut buffer, HEAD_BYTES).await?;
            let (length, rest) = head.split_first_chunk::<4>().ok_or(io::ErrorKind::InvalidData)?;
            let (call, kind) = rest.split_first_chunk::<8>().ok_or(io::ErrorKind::InvalidData)?;
            let (length, call) = (u32::from_le_bytes(*length) as usize, u64::from_le_bytes(*call));
            if length > FRAME_BYTES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let kind = kind.first().copied().unwrap_or(KEEPALIVE);
            if kind == KEEPALIVE {
                if let Some(purpose) = take(&mut reader, &mut buffer, length).await?.first() {
                    self.offer.get_or_init(|| *purpose);
                }
            } else if call & REVERSE == self.direction {
                let body = take(&mut reader, &mut buffer, length).await?;
                // The caller may have given up.
                let _ = self.take_pending(call).map(|caller| caller.send(Frame { call, kind, body }));
            } else {
                let handler = endpoint.handler.get().and_then(Weak::upgrade);
                let room = if let Some(handler) = &handler { handler.room_for(kind, length as u64).await } else { None };
                let (body, frames) = (take(&mut reader, &mut buffer, length).await?, self.frames.clone());
                calls.spawn(async move {
                    let _room = room;
                    let (kind, body) = match handler {
                        Some(handler) => handler.answer(kind, body).await,
                        None => (FAILED, "the node is starting".into()),
                    };
                    // The link may have ended.
                    let _ = frames.send(Frame { call, kind, body }).await;
                });
                while calls.try_join_next().is_some() {}
            }
        }
    }
}

async fn take(reader: &mut ReadHalf<BoxStream>, buffer: &mut BytesMut, length: usize) -> io::Result<Bytes> {
    buffer.reserve(length.saturating_sub(buffer.len()));
    while buffer.len() < length {
        more(reader, buffer).await?;
    }
    Ok(buffer.split_to(length).freeze())
}

async fn more(reader: &mut ReadHalf<BoxStream>, buffer: &mut BytesMut) -> io::Result<()> {
    buffer.reserve(1);
    match timeout(SILENCE_MAX, reader.read_buf(buffer)).await {
        Ok(Ok(0)) => Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(read) => read.map(drop),
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

async fn send(writer: WriteHalf<BoxStream>, mut queue: mpsc::Receiver<Frame>) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(64 << 10, writer);
    loop {
        let next = match queue.try_recv() {
            Ok(frame) => Some(frame),
            Err(_) => {
                writer.flush().await?;
                match timeout(KEEPALIVE_EVERY, queue.recv()).await {
                    Ok(Some(frame)) => Some(frame),
                    Ok(None) => return Ok(()),
                    Err(_) => None,
                }
            }
        };
        let Frame { call, kind, body } = next.unwrap_or(Frame { call: 0, kind: KEEPALIVE, body: Bytes::new() });
        writer.write_all(&u32::try_from(body.len()).map_err(io::Error::other)?.to_le_bytes()).await?;
        writer.write_all(&call.to_le_bytes()).await?;
        writer.write_all(&[kind]).await?;
        writer.write_all(&body).await?;
    }
}
