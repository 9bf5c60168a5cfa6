//! A link: one connection between two nodes, over which calls are made in one direction, many at a time.
//!
//! ```text
//! frame   length of the rest (4 bytes), number of the call (8 bytes), kind (1 byte), body
//! ```
//!
//! Both ends send a frame now and then that says nothing. So a node that stands still, or that the network lost, is found out by its silence,
//! and a large body over a slow line is not taken for that.

use std::{
    collections::HashMap,
    future::{Future, ready},
    io,
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use kvstore_storage::Reservation;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufWriter, ReadHalf, WriteHalf},
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::timeout,
};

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
const SIGN_OF_LIFE: u8 = 0;
const SIGN_EVERY: Duration = Duration::from_millis(300);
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

type Pending = Mutex<Option<HashMap<u64, oneshot::Sender<Frame>>>>;

/// The calling end of a link. It ends with this.
pub(crate) struct Link {
    frames: mpsc::Sender<Frame>,
    /// `None` once the link has ended.
    pending: Arc<Pending>,
    numbered: Mutex<u64>,
    _tasks: JoinSet<()>,
}

impl Link {
    pub(crate) fn start(stream: BoxStream) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (frames, queue) = mpsc::channel(QUEUE_MAX);
        let pending = Arc::new(Mutex::new(Some(HashMap::new())));
        let mut tasks = JoinSet::new();
        let answers = Arc::clone(&pending);
        tasks.spawn(async move {
            tokio::select! {
                _ = receive(reader, |_, _| ready(None), |frame, _| deliver(&answers, frame)) => {}
                _ = send(writer, queue) => {}
            }
            // Whoever waits is told by the end of its channel.
            drop(answers.lock().take());
        });
        Self { frames, pending, numbered: Mutex::new(0), _tasks: tasks }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.pending.lock().is_none()
    }

    /// Calls the other node.
    pub(crate) async fn call(&self, kind: u8, body: Bytes) -> Result<Frame, CallError> {
        let ended = || CallError::NotSent("the connection has ended".into());
        let call = {
            let mut numbered = self.numbered.lock();
            *numbered += 1;
            *numbered
        };
        let (tell, answer) = oneshot::channel();
        self.pending.lock().as_mut().ok_or_else(ended)?.insert(call, tell);
        // A caller that goes away leaves nothing behind.
        let _forget = Forget { pending: &self.pending, call };
        self.frames.send(Frame { call, kind, body }).await.map_err(|_| ended())?;
        answer.await.map_err(|_| CallError::Lost)
    }
}

struct Forget<'a> {
    pending: &'a Pending,
    call: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        if let Some(pending) = &mut *self.pending.lock() {
            pending.remove(&self.call);
        }
    }
}

fn deliver(pending: &Pending, frame: Frame) {
    let waiting = pending.lock().as_mut().and_then(|pending| pending.remove(&frame.call));
    if let Some(waiting) = waiting {
        // It may have given up.
        let _ = waiting.send(frame);
    }
}

/// What answers calls.
pub(crate) trait Answers: Clone + Send + Sync + 'static {
    fn answer(&self, kind: u8, body: Bytes) -> impl Future<Output = (u8, Bytes)> + Send;

    /// Memory for a body that is about to come. Until there is some, nothing more is read of the link.
    fn room_for(&self, kind: u8, bytes: u64) -> impl Future<Output = Option<Reservation>> + Send;
}

/// The answering end: answers calls, several at a time, until the link ends.
pub(crate) async fn answer<A: Answers>(stream: BoxStream, answers: A) {
    let (reader, writer) = tokio::io::split(stream);
    let (frames, queue) = mpsc::channel(QUEUE_MAX);
    let mut calls = JoinSet::new();
    let take = |Frame { call, kind, body }, room| {
        let (frames, answers) = (frames.clone(), answers.clone());
        calls.spawn(async move {
            let _room = room;
            let (kind, body) = answers.answer(kind, body).await;
            // The link may have ended.
            let _ = frames.send(Frame { call, kind, body }).await;
        });
        while calls.try_join_next().is_some() {}
    };
    tokio::select! {
        _ = receive(reader, |kind, bytes| answers.room_for(kind, bytes), take) => {}
        _ = send(writer, queue) => {}
    }
}

/// Gives all frames that come, until the connection ends or is silent.
async fn receive<R: Future<Output = Option<Reservation>>>(
    mut reader: ReadHalf<BoxStream>,
    room_for: impl Fn(u8, u64) -> R,
    mut take: impl FnMut(Frame, Option<Reservation>),
) -> io::Result<()> {
    let mut buffer = BytesMut::with_capacity(64 << 10);
    loop {
        while buffer.len() < HEAD_BYTES {
            more(&mut reader, &mut buffer).await?;
        }
        let head = buffer.split_to(HEAD_BYTES);
        let (length, rest) = head.split_first_chunk::<4>().ok_or(io::ErrorKind::InvalidData)?;
        let (call, kind) = rest.split_first_chunk::<8>().ok_or(io::ErrorKind::InvalidData)?;
        let length = u32::from_le_bytes(*length) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let kind = kind.first().copied().unwrap_or(SIGN_OF_LIFE);
        let room = room_for(kind, length as u64).await;
        buffer.reserve(length.saturating_sub(buffer.len()));
        while buffer.len() < length {
            more(&mut reader, &mut buffer).await?;
        }
        let body = buffer.split_to(length).freeze();
        if kind != SIGN_OF_LIFE {
            take(Frame { call: u64::from_le_bytes(*call), kind, body }, room);
        }
    }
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
                match timeout(SIGN_EVERY, queue.recv()).await {
                    Ok(Some(frame)) => Some(frame),
                    Ok(None) => return Ok(()),
                    Err(_) => None,
                }
            }
        };
        let Frame { call, kind, body } = next.unwrap_or(Frame { call: 0, kind: SIGN_OF_LIFE, body: Bytes::new() });
        writer.write_all(&u32::try_from(body.len()).map_err(io::Error::other)?.to_le_bytes()).await?;
        writer.write_all(&call.to_le_bytes()).await?;
        writer.write_all(&[kind]).await?;
        writer.write_all(&body).await?;
    }
}
