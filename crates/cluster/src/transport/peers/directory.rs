//! Remembers how each member can be reached: its address, and the connections that it has dialed.

use std::{collections::HashMap, sync::Arc};

use kvstore_embedded::replication::deliberate_bug;
use parking_lot::Mutex;

use super::connector::ConnectionPurpose;
use crate::transport::peer_connection::PeerConnection;

#[derive(Default)]
pub(super) struct PeerDirectory(Mutex<HashMap<u64, PeerState>>);

#[derive(Default)]
struct PeerState {
    /// The address that `Peers::locate` last chose for the peer. It overrides the address in the
    /// membership, which is out of date if the peer has moved.
    address: Option<String>,
    /// The error from the last attempt to dial the peer at its membership URL.
    dial_error: Option<String>,
    /// The inbound connections from this peer.
    inbound: Vec<Arc<PeerConnection>>,
}

impl PeerDirectory {
    pub(super) fn record_location(&self, id: u64, address: &str, dial_error: Option<String>) {
        let mut peers = self.0.lock();
        let peer = peers.entry(id).or_default();
        peer.address = Some(address.to_owned());
        peer.dial_error = dial_error;
    }

    /// Returns the recorded address of the node `id`, or else `url`.
    pub(super) fn address(&self, id: u64, url: &str) -> String {
        let recorded = self.0.lock().get(&id).and_then(|peer| peer.address.clone());
        recorded.unwrap_or_else(|| url.to_owned())
    }

    pub(super) fn dial_error(&self, id: u64) -> Option<String> {
        self.0.lock().get(&id)?.dial_error.clone()
    }

    pub(super) fn add_inbound(&self, connection: Arc<PeerConnection>) {
        self.0.lock().entry(connection.peer_id).or_default().inbound.push(connection);
    }

    pub(super) fn remove_closed_inbound(&self, id: u64) {
        self.0.lock().entry(id).or_default().inbound.retain(|connection| !connection.is_closed());
    }

    pub(super) fn inbound_or_control(
        &self,
        id: u64,
        purpose: ConnectionPurpose,
    ) -> Option<Arc<PeerConnection>> {
        self.inbound(id, purpose).or_else(|| self.inbound(id, ConnectionPurpose::Control))
    }

    /// Returns the newest open connection that the node `id` has dialed and offered for `purpose`.
    pub(super) fn inbound(
        &self,
        id: u64,
        purpose: ConnectionPurpose,
    ) -> Option<Arc<PeerConnection>> {
        let peers = self.0.lock();
        let mut newest_first = peers.get(&id)?.inbound.iter().rev();
        let usable = newest_first.find(|connection| {
            connection.offered_for() == Some(purpose as u8)
                && !connection.is_closed()
                && !deliberate_bug::is_enabled("ignores-new-addresses")
        });
        usable.cloned()
    }
}
