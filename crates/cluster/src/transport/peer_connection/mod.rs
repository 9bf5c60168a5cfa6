//! A connection between two nodes that multiplexes calls in both directions.
//!
//! A reply has the same call number as its request. Calls from the accepting end have the top bit
//! set. The accepting end makes calls only after the dialing end has offered to serve them, by
//! sending a keepalive frame whose body is the connection's `ConnectionPurpose` (the kind of
//! traffic that it carries).

mod endpoint;
mod frames;

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use kvstore_storage::{Reservation, StartOrder, long_work};
use parking_lot::Mutex;
use tokio::{
    io::{BufReader, ReadHalf},
    sync::{mpsc, oneshot},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::endpoint::{PeerEndpoint, PeerRequestHandler};
use self::frames::{
    BUFFER_BYTES, FrameHeader, KEEPALIVE, PeerFrame, read_bytes, read_header, send,
};
pub use self::frames::{BoxStream, PeerStream};
use super::messages::{FAILED, is_forwarded};

/// The maximum number of frames queued for sending.
const QUEUE_MAX: usize = 256;
/// The bit that is set in the call numbers of the accepting end.
const ACCEPTING_END_BIT: u64 = 1 << 63;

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

#[derive(Clone, Copy)]
pub(crate) enum ConnectionEnd {
    /// This node opened the connection, and offers to serve calls for this `ConnectionPurpose`.
    Dialing {
        purpose: u8,
    },
    Accepting,
}

/// One end of a connection between two nodes. Dropping it closes the connection.
pub(crate) struct PeerConnection {
    /// The ID of the node at the other end.
    pub(crate) peer_id: u64,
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
    /// Starts the connection's I/O task.
    pub(crate) fn start(
        stream: BoxStream,
        peer_id: u64,
        end: ConnectionEnd,
        endpoint: Arc<PeerEndpoint>,
    ) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (frames, queue) = mpsc::channel(QUEUE_MAX);
        if let ConnectionEnd::Dialing { purpose } = end {
            // This cannot fail, because the queue is empty.
            let _ = frames.try_send(PeerFrame::keepalive(vec![purpose].into()));
        }

        let direction = match end {
            ConnectionEnd::Dialing { .. } => 0,
            ConnectionEnd::Accepting => ACCEPTING_END_BIT,
        };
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
                _ = shared.receive(reader, &endpoint) => {}
                _ = send(writer, queue) => {}
                () = endpoint.close_all.cancelled() => {}
            }
        });

        Self { peer_id, state, _task: task }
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
        endpoint: &PeerEndpoint,
    ) -> io::Result<()> {
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
        let mut calls = IncomingCalls::default();

        loop {
            let FrameHeader { length, call, kind } = read_header(&mut reader).await?;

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
        let is_own_call = call & ACCEPTING_END_BIT == self.direction;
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
        calls: &mut IncomingCalls,
        handler: Option<Arc<dyn PeerRequestHandler>>,
        reservation: Option<Reservation>,
        PeerFrame { call, kind, body }: PeerFrame,
    ) {
        // A large forwarded request must not stall the other tasks of this worker thread.
        let is_long = body.len() >= long_work::BYTES_MIN && is_forwarded(kind);
        let frames = self.frames.clone();
        let handling = async move {
            let _reservation = reservation;
            let result = if let Some(handler) = handler {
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
        };

        // Raft messages and long requests can block in their first step, so nothing waits for them.
        if is_forwarded(kind) && !is_long {
            calls.tasks.spawn(calls.forwarded_order.add(handling));
        } else {
            calls.tasks.spawn(handling);
        }

        // A finished task stays in the set until it is joined.
        while calls.tasks.try_join_next().is_some() {}
    }
}

/// The requests of the peer that this node is handling. Dropping this cancels all of them.
#[derive(Default)]
struct IncomingCalls {
    tasks: JoinSet<()>,
    /// Keeps the writes of a follower's client in the order in which they were sent.
    forwarded_order: StartOrder<()>,
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::transport::messages::APPEND;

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
        let peer_id = 1;
        let caller = PeerConnection::start(
            Box::new(near),
            peer_id,
            ConnectionEnd::Dialing { purpose: 0 },
            Arc::clone(&endpoint),
        );
        let _callee =
            PeerConnection::start(Box::new(far), peer_id, ConnectionEnd::Accepting, endpoint);
        let round_trip = async |length| {
            let sent: Bytes = (0..251).cycle().take(length).collect();
            let received = caller.call(APPEND, sent.clone()).await.expect("a reply");
            assert!(received == sent, "a body of {length} bytes has changed");
            assert_eq!(received.try_into_mut().ok().map(|body| body.capacity()), Some(length));
        };
        tokio::join!(round_trip(10), round_trip(1 << 20), round_trip(1));
    }
}
