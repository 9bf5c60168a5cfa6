//! Opens connections to other nodes and accepts theirs, including the handshake. It keeps one
//! outbound connection for each URL and purpose.

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::transport::{
    handshake::{self, HandshakeSecrets},
    peer_connection::{BoxStream, CallError, ConnectionEnd, PeerConnection, PeerEndpoint},
};

/// Connects to the node at a URL.
pub type PeerConnector =
    Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<BoxStream>> + Send + Sync>;

/// The kind of traffic that a connection carries. Separate connections keep a large message of one
/// kind from delaying the other kinds. The discriminants are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ConnectionPurpose {
    /// Votes, heartbeats and queries.
    Control = 0,
    Entries = 1,
    /// Snapshots, membership changes and large forwarded writes.
    Bulk = 2,
    /// All other forwarded writes.
    Writes = 3,
}

/// An outbound connection. The lock is held while the connection is being dialed.
type ConnectionSlot = Arc<tokio::sync::Mutex<Option<Arc<PeerConnection>>>>;

pub(super) struct Connector {
    /// The ID of this node.
    id: u64,
    secrets: HandshakeSecrets,
    connect: PeerConnector,
    connect_timeout: Duration,
    endpoint: Arc<PeerEndpoint>,
    outbound: Mutex<HashMap<(String, ConnectionPurpose), ConnectionSlot>>,
}

impl Connector {
    pub(super) fn new(
        id: u64,
        secrets: HandshakeSecrets,
        connect: PeerConnector,
        connect_timeout: Duration,
        endpoint: Arc<PeerEndpoint>,
    ) -> Self {
        Self { id, secrets, connect, connect_timeout, endpoint, outbound: Mutex::default() }
    }

    /// Starts a connection that another node has dialed.
    pub(super) async fn accept(&self, mut stream: BoxStream) -> io::Result<PeerConnection> {
        let handshake = handshake::respond(&mut stream, self.id, &self.secrets);
        let peer_id = timeout(self.connect_timeout * 2, handshake).await??;
        Ok(PeerConnection::start(
            stream,
            peer_id,
            ConnectionEnd::Accepting,
            Arc::clone(&self.endpoint),
        ))
    }

    /// Returns the outbound connection to `url`, unless it is closed or is being dialed.
    pub(super) fn open_outbound(
        &self,
        url: &str,
        purpose: ConnectionPurpose,
    ) -> Option<Arc<PeerConnection>> {
        let slot = self.slot(url, purpose);
        let connection = slot.try_lock().ok()?;
        connection.clone().filter(|connection| !connection.is_closed())
    }

    /// Like [`Self::dial`], but fails unless the node at `url` has the ID `id`.
    pub(super) async fn dial_node(
        &self,
        id: u64,
        url: &str,
        purpose: ConnectionPurpose,
    ) -> Result<Arc<PeerConnection>, CallError> {
        let connection = self.dial(url, purpose).await?;

        if connection.peer_id == id {
            Ok(connection)
        } else {
            Err(CallError::NotSent(format!(
                "a different node ({:016x}) is at {url}",
                connection.peer_id
            )))
        }
    }

    /// Returns the open outbound connection to `url`, or opens a new one.
    pub(super) async fn dial(
        &self,
        url: &str,
        purpose: ConnectionPurpose,
    ) -> Result<Arc<PeerConnection>, CallError> {
        let slot = self.slot(url, purpose);
        let connect = async {
            let mut slot = slot.lock().await;
            if let Some(connection) = slot.as_ref().filter(|connection| !connection.is_closed()) {
                return Ok(Arc::clone(connection));
            }

            let mut stream = (self.connect)(url.to_owned()).await?;
            let peer_id = handshake::initiate(&mut stream, self.id, &self.secrets).await?;

            let connection = PeerConnection::start(
                stream,
                peer_id,
                ConnectionEnd::Dialing { purpose: purpose as u8 },
                Arc::clone(&self.endpoint),
            );
            Ok(Arc::clone(slot.insert(Arc::new(connection))))
        };

        let connected = timeout(self.connect_timeout, connect)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        connected.map_err(|error: io::Error| CallError::NotSent(error.to_string()))
    }

    fn slot(&self, url: &str, purpose: ConnectionPurpose) -> ConnectionSlot {
        Arc::clone(self.outbound.lock().entry((url.to_owned(), purpose)).or_default())
    }
}
