//! The state that all of this node's peer connections share, including the handler of their
//! requests.

use std::{
    io,
    sync::{Arc, OnceLock, Weak},
};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_storage::Reservation;
use tokio_util::sync::CancellationToken;

use crate::features::EnabledFeatures;

/// The ID and version that a node states in the handshake.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerIdentity {
    pub(crate) id: u64,
    /// The node's message version.
    pub(crate) version: u8,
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
