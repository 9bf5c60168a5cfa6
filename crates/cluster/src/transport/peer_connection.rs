//! A connection between two nodes that multiplexes calls in both directions.
//!
//! ```text
//! frame   body length (4 bytes), call number (8 bytes), kind (1 byte), body
//! ```
//!
//! A reply has the same call number as its request. Calls from the accepting end have the top bit
//! set. The accepting end makes calls only after the dialing end has offered to serve them, by
//! sending a keepalive frame whose body is the connection's `ConnectionPurpose` (the kind of
//! traffic that it carries).
//!
//! Both ends send keepalives. A connection that stays silent therefore indicates a suspended or
//! failed node, while a large body on a slow network does not time out.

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
use bytes::{Buf as _, Bytes};
use kvstore_storage::{Reservation, long_work};
use parking_lot::Mutex;
use tokio::{
    io::{
        AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter,
        ReadHalf, WriteHalf,
    },
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::messages::{FAILED, is_forwarded};
use crate::features::EnabledFeatures;

/// A byte stream over any transport.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for T {}

/// A connection to another node.
pub type BoxStream = Box<dyn PeerStream>;

const FRAME_HEADER_BYTES: usize = 13;
/// The size of the read buffer and of the write buffer.
const BUFFER_BYTES: usize = 64 << 10;
/// This is larger than any commit group.
const FRAME_BYTES_MAX: usize = 512 << 20;
/// The maximum number of frames queued for sending.
const QUEUE_MAX: usize = 256;
const KEEPALIVE: u8 = 0;
/// The bit that is set in the call numbers of the accepting end.
const REVERSE: u64 = 1 << 63;
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(300);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The ID and version that a node states in the handshake.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerIdentity {
    pub(crate) id: u64,
    /// The node's message version.
    pub(crate) version: u8,
}

/// A request or a reply.
struct PeerFrame {
    call: u64,
    kind: u8,
    body: Bytes,
}

/// The part of a frame that precedes its body.
struct FrameHeader {
    length: usize,
    call: u64,
    kind: u8,
}

impl FrameHeader {
    /// Decodes a header from `FRAME_HEADER_BYTES` bytes.
    fn decode(mut bytes: Bytes) -> Self {
        Self { length: bytes.get_u32_le() as usize, call: bytes.get_u64_le(), kind: bytes.get_u8() }
    }
}

/// The meaning of an incoming frame.
enum FrameRole {
    Keepalive,
    Reply,
    /// A request and its handler, which is absent while the node is starting or stopping.
    Request(Option<Arc<dyn PeerRequestHandler>>),
}

/// The reason why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// The request was not delivered.
    #[error("the node is unreachable: {0}")]
    NotSent(String),
    /// The connection was lost, and the peer may have processed the request.
    #[error("the connection closed before the reply arrived")]
    Lost,
    /// The peer replied with this error.
    #[error("{0}")]
    Rejected(String),
}

/// Handles requests from other nodes.
#[async_trait]
pub(crate) trait PeerRequestHandler: Send + Sync {
    async fn handle(&self, kind: u8, body: Bytes) -> Result<Bytes, String>;

    /// Reserves memory for the body of an incoming request. Nothing more is read from the
    /// connection until this returns.
    async fn reserve_memory(&self, kind: u8, bytes: u64) -> Option<Reservation>;
}

/// State shared by all of this node's peer connections.
#[derive(Default)]
pub(crate) struct PeerEndpoint {
    /// Set after the node has been created, because creating it already requires connections.
    pub(crate) handler: OnceLock<Weak<dyn PeerRequestHandler>>,
    /// Closes all connections when canceled.
    pub(crate) close_all: CancellationToken,
    /// The features that a peer must support (see `upgrade_gate.rs`).
    pub(crate) features: Arc<EnabledFeatures>,
}

impl PeerEndpoint {
    /// Fails if a peer is too old for the data of this cluster.
    pub(crate) fn admit(&self, peer: PeerIdentity) -> io::Result<PeerIdentity> {
        let Some(missing) = self.features.missing_from(peer.version) else { return Ok(peer) };

        let reason = format!(
            "node {:016x} runs a version without {}, but this cluster has enabled them; upgrade \
             that node",
            peer.id, missing.name
        );
        Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }
}

/// One end of a connection between two nodes. Dropping it closes the connection.
pub(crate) struct PeerConnection {
    /// The node at the other end.
    pub(crate) peer: PeerIdentity,
    state: Arc<PeerConnectionState>,
    _task: JoinSet<()>,
}

struct PeerConnectionState {
    frames: mpsc::Sender<PeerFrame>,
    /// Calls that await their responses.
    pending: Mutex<HashMap<u64, oneshot::Sender<PeerFrame>>>,
    next_call: AtomicU64,
    /// The top bit of this end's call numbers.
    direction: u64,
    /// The `ConnectionPurpose` for which the dialing end has offered to serve calls.
    offered_purpose: OnceLock<u8>,
    closed: CancellationToken,
}

impl PeerConnection {
    /// Starts the connection's I/O task. `purpose` is set if this node dialed the connection.
    pub(crate) fn start(
        stream: BoxStream,
        peer: PeerIdentity,
        purpose: Option<u8>,
        endpoint: Arc<PeerEndpoint>,
    ) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (frames, queue) = mpsc::channel(QUEUE_MAX);
        let is_dialing_end = purpose.is_some();
        if let Some(purpose) = purpose {
            let offer = PeerFrame { call: 0, kind: KEEPALIVE, body: vec![purpose].into() };
            // This cannot fail, because the queue is empty.
            let _ = frames.try_send(offer);
        }

        let direction = if is_dialing_end { 0 } else { REVERSE };
        let state = Arc::new(PeerConnectionState {
            frames,
            pending: Mutex::default(),
            next_call: AtomicU64::new(direction + 1),
            direction,
            offered_purpose: OnceLock::new(),
            closed: CancellationToken::new(),
        });

        let mut task = JoinSet::new();
        let shared = Arc::clone(&state);
        let guard = state.closed.clone().drop_guard();
        task.spawn(async move {
            let _close_on_exit = guard;
            tokio::select! {
                _ = shared.receive(reader, peer, &endpoint) => {}
                _ = send(writer, queue) => {}
                () = endpoint.close_all.cancelled() => {}
            }
        });

        Self { peer, state, _task: task }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.closed.is_cancelled()
    }

    pub(crate) async fn closed(&self) {
        self.state.closed.cancelled().await;
    }

    /// Returns the purpose of an accepted connection, or `None` until the dialing end has offered
    /// to serve calls over it.
    pub(crate) fn offered_for(&self) -> Option<u8> {
        self.state.offered_purpose.get().copied()
    }

    /// Sends a request to the peer and waits for the reply.
    pub(crate) async fn call(&self, kind: u8, body: Bytes) -> Result<Bytes, CallError> {
        // Nothing is awaited between registering and queueing the call, so a canceled caller cannot
        // leave a pending entry for a request that was never sent.
        let Ok(permit) = self.state.frames.reserve().await else {
            return Err(CallError::NotSent("the connection is closed".into()));
        };
        let call = self.state.next_call.fetch_add(1, Ordering::Relaxed);
        let (sender, reply) = oneshot::channel();
        self.state.pending.lock().insert(call, sender);
        permit.send(PeerFrame { call, kind, body });

        let reply = tokio::select! {
            biased;
            reply = reply => reply.ok(),
            () = self.closed() => None,
        };

        let PeerFrame { kind, body, .. } = reply.ok_or(CallError::Lost)?;
        if kind == FAILED {
            Err(CallError::Rejected(String::from_utf8_lossy(&body).into_owned()))
        } else {
            Ok(body)
        }
    }
}

impl PeerConnectionState {
    /// Delivers replies and handles requests concurrently, until the connection closes or times
    /// out.
    async fn receive(
        &self,
        reader: ReadHalf<BoxStream>,
        peer: PeerIdentity,
        endpoint: &PeerEndpoint,
    ) -> io::Result<()> {
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
        let mut calls = JoinSet::new();

        loop {
            let header = read_bytes(&mut reader, FRAME_HEADER_BYTES).await?;
            let FrameHeader { length, call, kind } = FrameHeader::decode(header);
            check_frame(endpoint, peer, length)?;

            // Memory for a request is reserved before its body is read.
            let role = self.role_of(call, kind, endpoint);
            let reservation = match &role {
                FrameRole::Request(Some(handler)) => {
                    handler.reserve_memory(kind, length as u64).await
                }
                FrameRole::Request(None) | FrameRole::Keepalive | FrameRole::Reply => None,
            };
            let frame = PeerFrame { call, kind, body: read_bytes(&mut reader, length).await? };

            match role {
                FrameRole::Keepalive => self.record_offer(&frame.body),
                FrameRole::Reply => self.deliver_reply(frame),
                FrameRole::Request(handler) => {
                    self.spawn_handler(&mut calls, handler, reservation, frame)
                }
            }
        }
    }

    fn role_of(&self, call: u64, kind: u8, endpoint: &PeerEndpoint) -> FrameRole {
        let is_own_call = call & REVERSE == self.direction;
        if kind == KEEPALIVE {
            FrameRole::Keepalive
        } else if is_own_call {
            FrameRole::Reply
        } else {
            FrameRole::Request(endpoint.handler.get().and_then(Weak::upgrade))
        }
    }

    /// Records the purpose that the body of a keepalive offers. Ordinary keepalives are empty.
    fn record_offer(&self, body: &[u8]) {
        if let Some(purpose) = body.first() {
            self.offered_purpose.get_or_init(|| *purpose);
        }
    }

    fn deliver_reply(&self, reply: PeerFrame) {
        if let Some(caller) = self.pending.lock().remove(&reply.call) {
            // The caller may have stopped waiting.
            let _ = caller.send(reply);
        }
    }

    /// Adds a task to `calls` that handles a request and queues its reply. The task holds
    /// `reservation` until then.
    fn spawn_handler(
        &self,
        calls: &mut JoinSet<()>,
        handler: Option<Arc<dyn PeerRequestHandler>>,
        reservation: Option<Reservation>,
        PeerFrame { call, kind, body }: PeerFrame,
    ) {
        let frames = self.frames.clone();
        calls.spawn(async move {
            let _reservation = reservation;
            let result = if let Some(handler) = handler {
                // A large forwarded request must not stall the other tasks of this worker thread.
                let is_long = body.len() >= long_work::BYTES_MIN && is_forwarded(kind);
                long_work::run(|| is_long, handler.handle(kind, body)).await
            } else {
                Err("the node is starting".into())
            };

            let reply = match result {
                Ok(body) => PeerFrame { call, kind, body },
                Err(reason) => PeerFrame { call, kind: FAILED, body: reason.into() },
            };
            // The connection may have closed.
            let _ = frames.send(reply).await;
        });

        // A finished task stays in the set until it is joined.
        while calls.try_join_next().is_some() {}
    }
}

/// Fails if the connection must be closed instead of reading a body of `length` bytes from `peer`.
fn check_frame(endpoint: &PeerEndpoint, peer: PeerIdentity, length: usize) -> io::Result<()> {
    // The cluster may have enabled a feature since the handshake.
    endpoint.admit(peer)?;
    if length > FRAME_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(())
}

/// Reads `length` bytes into a dedicated allocation. The Raft log caches slices of a body, and
/// a slice of a shared buffer would keep that whole buffer in memory.
async fn read_bytes(reader: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Bytes> {
    let mut reader = reader.take(length as u64);
    let mut bytes = Vec::with_capacity(length);

    while bytes.len() < length {
        let read = timeout(READ_TIMEOUT, reader.read_buf(&mut bytes)).await??;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes.into())
}

/// Writes the queued frames, and a keepalive whenever there is nothing to send for a while.
async fn send(
    writer: WriteHalf<BoxStream>,
    mut queue: mpsc::Receiver<PeerFrame>,
) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
    loop {
        // Frames that are already queued share one flush.
        if queue.is_empty() {
            writer.flush().await?;
        }

        let PeerFrame { call, kind, body } = match timeout(KEEPALIVE_INTERVAL, queue.recv()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Ok(()),
            Err(_) => PeerFrame { call: 0, kind: KEEPALIVE, body: Bytes::new() },
        };

        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        writer.write_all(&length.to_le_bytes()).await?;
        writer.write_all(&call.to_le_bytes()).await?;
        writer.write_all(&[kind]).await?;
        writer.write_all(&body).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::messages::{APPEND, VERSION};

    struct Echo;

    #[async_trait]
    impl PeerRequestHandler for Echo {
        async fn handle(&self, _: u8, body: Bytes) -> Result<Bytes, String> {
            Ok(body)
        }

        async fn reserve_memory(&self, _: u8, _: u64) -> Option<Reservation> {
            None
        }
    }

    #[tokio::test]
    async fn received_body_holds_only_its_own_memory() {
        let handler: Arc<dyn PeerRequestHandler> = Arc::new(Echo);
        let endpoint = Arc::new(PeerEndpoint::default());
        endpoint.handler.get_or_init(|| Arc::downgrade(&handler));
        let (near, far) = tokio::io::duplex(1 << 18);
        let peer = PeerIdentity { id: 1, version: VERSION };
        let caller = PeerConnection::start(Box::new(near), peer, Some(0), Arc::clone(&endpoint));
        let _callee = PeerConnection::start(Box::new(far), peer, None, endpoint);
        let round_trip = async |length| {
            let sent: Bytes = (0..251).cycle().take(length).collect();
            let received = caller.call(APPEND, sent.clone()).await.expect("a reply");
            assert!(received == sent, "a body of {length} bytes has changed");
            assert_eq!(received.try_into_mut().ok().map(|body| body.capacity()), Some(length));
        };
        tokio::join!(round_trip(10), round_trip(1 << 20), round_trip(1));
    }
}
