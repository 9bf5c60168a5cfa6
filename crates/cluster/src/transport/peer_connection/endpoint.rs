//! The state that all of this node's peer connections share, including the handler of their
//! requests.

use std::sync::{OnceLock, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_storage::Reservation;
use tokio_util::sync::CancellationToken;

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
}
