//! Routes calls to the other nodes. A call normally uses an *outbound* connection, which this node
//! dials on demand. It may also use an *inbound* one, so two nodes can communicate as long as
//! either can connect to the other. For example, if A cannot dial B, then B dials A once for each
//! purpose (`offer_connections`), and A's `route` sends its calls over those connections.
//!
//! A member's *URL* comes from the Raft membership, and its *address* is where `locate` last found
//! it, which differs only if the member has moved. The node behind a URL can change, so a call
//! checks the peer's ID first.

mod connector;
mod directory;

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::join_all;
use kvstore_embedded::replication::deliberate_bug;
use parking_lot::Mutex;

pub(crate) use self::connector::ConnectionPurpose;
pub use self::connector::PeerConnector;
use self::{connector::Connector, directory::PeerDirectory};
use super::{
    handshake::HandshakeSecrets,
    messages::NODE_STATUS,
    node_status::NodeStatus,
    peer_connection::{BoxStream, CallError, PeerConnection, PeerEndpoint},
};

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Peers {
    pub(crate) endpoint: Arc<PeerEndpoint>,
    connector: Connector,
    directory: PeerDirectory,
    last_warning: Mutex<Option<Instant>>,
}

impl Peers {
    pub(crate) fn new(
        id: u64,
        secrets: HandshakeSecrets,
        connect: PeerConnector,
        connect_timeout: Duration,
    ) -> Self {
        let endpoint = Arc::new(PeerEndpoint::default());
        Self {
            connector: Connector::new(id, secrets, connect, connect_timeout, Arc::clone(&endpoint)),
            endpoint,
            directory: PeerDirectory::default(),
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
        let address = self.directory.address(id, url);
        if let Some(connection) = self.connector.open_outbound(&address, purpose)
            && connection.peer_id == id
        {
            return Ok(connection);
        }

        // If the last dial failed, do not wait for another dial before using an inbound connection.
        if self.dial_error(id).is_some()
            && let Some(connection) = self.directory.inbound_or_control(id, purpose)
        {
            return Ok(connection);
        }

        let dialed = self.connector.dial_node(id, &address, purpose).await;
        dialed.or_else(|error| self.directory.inbound_or_control(id, purpose).ok_or(error))
    }

    /// Returns the status of whichever node is at `url`.
    pub(crate) async fn identify(&self, url: &str) -> Result<NodeStatus, String> {
        let connection = self.connector.dial(url, ConnectionPurpose::Control).await;
        fetch_status(connection).await.map_err(|error| format!("{url}: {error}"))
    }

    /// Returns the status of a member.
    pub(crate) async fn poll(&self, id: u64, url: &str) -> Result<NodeStatus, CallError> {
        fetch_status(self.route(id, url, ConnectionPurpose::Control).await).await
    }

    /// Returns the ID of the node at `url`, if a connection to that URL is open.
    pub(crate) fn node_at(&self, url: &str) -> Option<u64> {
        self.connector
            .open_outbound(url, ConnectionPurpose::Control)
            .map(|connection| connection.peer_id)
    }

    /// Returns whether a connection to a member is open, in either direction.
    pub(crate) fn is_connected(&self, id: u64, url: &str) -> bool {
        self.node_at(&self.directory.address(id, url)) == Some(id)
            || self.directory.inbound(id, ConnectionPurpose::Control).is_some()
    }

    /// Checks whether a member can be dialed at its URL. If it cannot, looks for the member at
    /// `other_urls`.
    pub(crate) async fn locate(&self, id: u64, url: &str, other_urls: &[String]) {
        let dial_error = self.connector.dial_node(id, url, ConnectionPurpose::Control).await.err();

        let mut address = url;
        if dial_error.is_some() && !deliberate_bug::is_enabled("ignores-new-addresses") {
            address = self.find_elsewhere(id, url, other_urls).await.unwrap_or(url);
        }

        let cause = dial_error.map(|error| match error {
            CallError::NotSent(cause) => cause,
            other => other.to_string(),
        });
        self.directory.record_location(id, address, cause);
    }

    /// Dials all of `urls` except `failed_url`, and returns the first at which the node `id` is.
    async fn find_elsewhere<'a>(
        &self,
        id: u64,
        failed_url: &str,
        urls: &'a [String],
    ) -> Option<&'a str> {
        let attempts = urls.iter().filter(|url| *url != failed_url).map(async |url| {
            let dialed = self.connector.dial_node(id, url, ConnectionPurpose::Control).await;
            dialed.is_ok().then_some(url)
        });
        join_all(attempts).await.into_iter().flatten().next().map(String::as_str)
    }

    /// Returns the error from the last attempt to dial a member at its URL, if that attempt failed.
    pub(crate) fn dial_error(&self, id: u64) -> Option<String> {
        self.directory.dial_error(id)
    }

    /// Opens a connection for each purpose to a member that cannot dial this node. `locate` already
    /// opens the control connection.
    pub(crate) async fn offer_connections(&self, id: u64, url: &str) {
        let address = self.directory.address(id, url);
        let purposes =
            [ConnectionPurpose::Entries, ConnectionPurpose::Bulk, ConnectionPurpose::Writes];
        join_all(purposes.map(|purpose| self.connector.dial(&address, purpose))).await;
    }

    /// Serves an inbound connection until it closes.
    pub(crate) async fn accept(self: Arc<Self>, stream: BoxStream) {
        let connection = match self.connector.accept(stream).await {
            Ok(connection) => Arc::new(connection),
            Err(error) => return self.warn_if_rejected(&error),
        };

        self.directory.add_inbound(Arc::clone(&connection));
        connection.closed().await;
        self.directory.remove_closed_inbound(connection.peer_id);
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
}

async fn fetch_status(
    connection: Result<Arc<PeerConnection>, CallError>,
) -> Result<NodeStatus, CallError> {
    let body = connection?.call(NODE_STATUS, Bytes::new()).await?;
    NodeStatus::decode(&body)
        .map_err(|error| CallError::Rejected(format!("the peer's reply is invalid: {error}")))
}
