//! The pool of connections to the other nodes. There is one connection per peer and purpose, dialed
//! on demand. A call may also use a connection that the peer dialed, so two nodes can communicate
//! as long as either one can connect to the other.
//!
//! A connection is *outbound* if this node dialed it, and *inbound* otherwise. Outbound connections
//! are stored by URL, and the node behind a URL can change, so a call checks the peer's ID first.
//! Inbound connections are stored by node ID. A member's *URL* comes from the Raft membership, and
//! its *address* is where `locate` last found it, which differs only if the member has moved.
//!
//! The dialing end of a connection *offers* to serve calls for one purpose over that connection.
//! For example, if A cannot dial B, then B dials A once for each purpose (`offer_connections`), and
//! A's `route` sends its calls over those inbound connections.
//!
//! `mutant::is_enabled` is only true in test builds that inject a deliberate bug.

use std::{
    collections::HashMap,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use kvstore_embedded::replication::mutant;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    handshake::{self, HandshakeSecrets},
    messages::NODE_STATUS,
    peer_connection::{BoxStream, CallError, PeerConnection, PeerEndpoint},
};
use crate::features::EnabledFeatures;
use crate::health::node_status::NodeStatus;

/// Connects to the node at a URL.
pub type PeerConnector =
    Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<BoxStream>> + Send + Sync>;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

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

#[derive(Default)]
struct PeerState {
    /// The address that `locate` last chose for the peer. It overrides the address in the
    /// membership, which is out of date if the peer has moved.
    address: Option<String>,
    /// The error from the last attempt to dial the peer at its membership URL.
    dial_error: Option<String>,
    /// The inbound connections from this peer.
    inbound: Vec<Arc<PeerConnection>>,
}

pub(crate) struct Peers {
    /// The ID of this node.
    id: u64,
    secrets: HandshakeSecrets,
    connect: PeerConnector,
    connect_timeout: Duration,
    pub(crate) endpoint: Arc<PeerEndpoint>,
    outbound: Mutex<HashMap<(String, ConnectionPurpose), ConnectionSlot>>,
    known: Mutex<HashMap<u64, PeerState>>,
    last_warning: Mutex<Option<Instant>>,
}

impl Peers {
    pub(crate) fn new(
        id: u64,
        secrets: HandshakeSecrets,
        connect: PeerConnector,
        connect_timeout: Duration,
        features: Arc<EnabledFeatures>,
    ) -> Self {
        Self {
            id,
            secrets,
            connect,
            connect_timeout,
            endpoint: Arc::new(PeerEndpoint { features, ..PeerEndpoint::default() }),
            outbound: Mutex::default(),
            known: Mutex::default(),
            last_warning: Mutex::default(),
        }
    }

    /// Sends a request to the node with this ID. If a different node is now at the URL, the request
    /// is not sent to that node.
    pub(crate) async fn call(
        &self,
        id: u64,
        url: &str,
        purpose: ConnectionPurpose,
        kind: u8,
        body: Bytes,
    ) -> Result<Bytes, CallError> {
        self.route(id, url, purpose).await?.call(kind, body).await
    }

    /// Returns the status of whichever node is at `url`.
    pub(crate) async fn identify(&self, url: &str) -> Result<NodeStatus, String> {
        let connection = self.dial(url, ConnectionPurpose::Control).await;
        fetch_status(connection).await.map_err(|error| format!("{url}: {error}"))
    }

    /// Returns the status of a member.
    pub(crate) async fn poll(&self, id: u64, url: &str) -> Result<NodeStatus, CallError> {
        fetch_status(self.route(id, url, ConnectionPurpose::Control).await).await
    }

    /// Returns the ID of the node at `url`, if a connection to that URL is open.
    pub(crate) fn node_at(&self, url: &str) -> Option<u64> {
        self.open_outbound(url, ConnectionPurpose::Control).map(|connection| connection.peer.id)
    }

    /// Returns the message version that a member currently runs, if a connection to it is open.
    pub(crate) fn version(&self, id: u64, url: &str) -> Option<u8> {
        self.open_outbound(&self.address(id, url), ConnectionPurpose::Control)
            .filter(|connection| connection.peer.id == id)
            .or_else(|| self.inbound(id, ConnectionPurpose::Control))
            .map(|connection| connection.peer.version)
    }

    /// Checks whether a member can be dialed at its URL. If it cannot, looks for the member at
    /// `other_urls`.
    pub(crate) async fn locate(&self, id: u64, url: &str, other_urls: &[String]) {
        let dial_error = self.dial_node(id, url, ConnectionPurpose::Control).await.err();

        let mut address = url;
        if dial_error.is_some() && !mutant::is_enabled("ignores-new-addresses") {
            address = self.find_elsewhere(id, url, other_urls).await.unwrap_or(url);
        }

        let mut known = self.known.lock();
        let peer = known.entry(id).or_default();
        peer.address = Some(address.to_owned());
        peer.dial_error = dial_error.map(|error| match error {
            CallError::NotSent(cause) => cause,
            other => other.to_string(),
        });
    }

    /// Dials all of `urls` except `failed_url`, and returns the first at which the node `id` is.
    async fn find_elsewhere<'a>(
        &self,
        id: u64,
        failed_url: &str,
        urls: &'a [String],
    ) -> Option<&'a str> {
        let attempts = urls.iter().filter(|url| *url != failed_url).map(async |url| {
            let dialed = self.dial_node(id, url, ConnectionPurpose::Control).await;
            dialed.is_ok().then_some(url)
        });
        join_all(attempts).await.into_iter().flatten().next().map(String::as_str)
    }

    /// Returns the error from the last attempt to dial a member at its URL, if that attempt failed.
    pub(crate) fn dial_error(&self, id: u64) -> Option<String> {
        self.known.lock().get(&id)?.dial_error.clone()
    }

    /// Opens a connection for each purpose to a member that cannot dial this node. `locate` already
    /// opens the control connection.
    pub(crate) async fn offer_connections(&self, id: u64, url: &str) {
        let address = self.address(id, url);
        let purposes =
            [ConnectionPurpose::Entries, ConnectionPurpose::Bulk, ConnectionPurpose::Writes];
        join_all(purposes.map(|purpose| self.dial(&address, purpose))).await;
    }

    /// Serves an inbound connection until it closes.
    pub(crate) async fn accept(self: Arc<Self>, mut stream: BoxStream) {
        let handshake = handshake::respond(&mut stream, self.id, &self.secrets);
        let peer = timeout(self.connect_timeout * 2, handshake)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        let peer = match peer.and_then(|peer| self.endpoint.admit(peer)) {
            Ok(peer) => peer,
            Err(error) => return self.warn_if_rejected(&error),
        };

        let connection =
            Arc::new(PeerConnection::start(stream, peer, None, Arc::clone(&self.endpoint)));
        self.known.lock().entry(peer.id).or_default().inbound.push(Arc::clone(&connection));

        connection.closed().await;
        let mut known = self.known.lock();
        known.entry(peer.id).or_default().inbound.retain(|connection| !connection.is_closed());
    }

    /// Logs the error of an inbound connection if this node has rejected the peer.
    fn warn_if_rejected(&self, error: &io::Error) {
        // After any other error, the peer abandoned the handshake and logs the reason on its side.
        if error.kind() != io::ErrorKind::PermissionDenied {
            return;
        }

        // The peer keeps retrying, so the warning is rate-limited.
        let is_due = self.last_warning.lock().is_none_or(|last| last.elapsed() > WARNING_INTERVAL);
        if is_due {
            *self.last_warning.lock() = Some(Instant::now());
            tracing::warn!(%error, "rejected a connection from another node");
        }
    }

    /// Selects the connection for a call. Outbound connections are preferred, because any process
    /// with a copy of a member's data directory can connect with that member's ID. If the member
    /// cannot be dialed, this uses the member's inbound connection for the purpose, or its inbound
    /// control connection as a fallback.
    pub(crate) async fn route(
        &self,
        id: u64,
        url: &str,
        purpose: ConnectionPurpose,
    ) -> Result<Arc<PeerConnection>, CallError> {
        let address = self.address(id, url);
        if let Some(connection) = self.open_outbound(&address, purpose)
            && connection.peer.id == id
        {
            return Ok(connection);
        }

        // If the last dial failed, do not wait for another dial before using an inbound connection.
        if self.dial_error(id).is_some()
            && let Some(connection) = self.inbound_or_control(id, purpose)
        {
            return Ok(connection);
        }

        let dialed = self.dial_node(id, &address, purpose).await;
        dialed.or_else(|error| self.inbound_or_control(id, purpose).ok_or(error))
    }

    /// Returns the outbound connection to `url`, unless it is closed or is being dialed.
    fn open_outbound(&self, url: &str, purpose: ConnectionPurpose) -> Option<Arc<PeerConnection>> {
        let slot = self.slot(url, purpose);
        let connection = slot.try_lock().ok()?;
        connection.clone().filter(|connection| !connection.is_closed())
    }

    fn inbound_or_control(
        &self,
        id: u64,
        purpose: ConnectionPurpose,
    ) -> Option<Arc<PeerConnection>> {
        self.inbound(id, purpose).or_else(|| self.inbound(id, ConnectionPurpose::Control))
    }

    /// Returns the newest open connection that the node `id` has dialed and offered for `purpose`.
    fn inbound(&self, id: u64, purpose: ConnectionPurpose) -> Option<Arc<PeerConnection>> {
        let known = self.known.lock();
        let mut connections = known.get(&id)?.inbound.iter().rev();
        connections
            .find(|connection| {
                connection.offered_for() == Some(purpose as u8)
                    && !connection.is_closed()
                    && !mutant::is_enabled("ignores-new-addresses")
            })
            .cloned()
    }

    /// Returns the address that `locate` last chose for the node `id`, or else `url`.
    fn address(&self, id: u64, url: &str) -> String {
        self.known
            .lock()
            .get(&id)
            .and_then(|peer| peer.address.clone())
            .unwrap_or_else(|| url.to_owned())
    }

    fn slot(&self, url: &str, purpose: ConnectionPurpose) -> ConnectionSlot {
        Arc::clone(self.outbound.lock().entry((url.to_owned(), purpose)).or_default())
    }

    /// Like [`Self::dial`], but fails unless the node at `url` has the ID `id`.
    async fn dial_node(
        &self,
        id: u64,
        url: &str,
        purpose: ConnectionPurpose,
    ) -> Result<Arc<PeerConnection>, CallError> {
        let connection = self.dial(url, purpose).await?;

        if connection.peer.id == id {
            Ok(connection)
        } else {
            Err(CallError::NotSent(format!(
                "a different node ({:016x}) is at {url}",
                connection.peer.id
            )))
        }
    }

    /// Returns the open outbound connection to `url`, or opens a new one.
    async fn dial(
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
            let peer = handshake::initiate(&mut stream, self.id, &self.secrets).await?;
            self.endpoint.admit(peer)?;

            let connection = PeerConnection::start(
                stream,
                peer,
                Some(purpose as u8),
                Arc::clone(&self.endpoint),
            );
            Ok(Arc::clone(slot.insert(Arc::new(connection))))
        };

        let connected = timeout(self.connect_timeout, connect)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        connected.map_err(|error: io::Error| CallError::NotSent(error.to_string()))
    }
}

async fn fetch_status(
    connection: Result<Arc<PeerConnection>, CallError>,
) -> Result<NodeStatus, CallError> {
    let body = connection?.call(NODE_STATUS, Bytes::new()).await?;
    NodeStatus::decode(&body).map_err(|error| {
        CallError::Rejected(format!(
            "the peer's version is too old or its reply is invalid: {error}"
        ))
    })
}
