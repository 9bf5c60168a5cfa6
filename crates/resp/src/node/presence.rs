//! Tells the other nodes on a PostgreSQL database whether this node has Redis connections. They
//! refuse the commands that would have to include those connections.
//!
//! A connection waits for the announcement before its first command, so nothing that it does can be
//! missing from another node's reply. The announcement is withdrawn only at the next interval, so
//! short connections do not cause a write each.

use std::{future::pending, pin::pin};

use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::state::RespNode;
use crate::limits::{PRESENCE_INTERVAL, PRESENCE_WAIT_MAX};

#[derive(Default)]
pub(crate) struct Presence {
    /// Whether new connections need not wait.
    is_announced: watch::Sender<bool>,
    connected: Notify,
}

impl Presence {
    /// Returns whether a connection, which must be registered, has to wait for an announcement.
    pub(crate) fn is_pending(&self, node: &RespNode) -> bool {
        node.service.client_presence().is_some() && !*self.is_announced.borrow()
    }

    pub(crate) async fn wait_until_announced(&self) {
        self.connected.notify_one();
        let mut is_announced = self.is_announced.subscribe();
        let _ =
            timeout(PRESENCE_WAIT_MAX, is_announced.wait_for(|is_announced| *is_announced)).await;
    }

    /// Announces the node whenever it has connections. A failure is ignored, because the store
    /// reports its outages, and the next interval tries again.
    pub(crate) async fn run<Never>(&self, node: &RespNode) -> Never {
        let Some(store) = node.service.client_presence() else { return pending().await };

        loop {
            self.connected.notified().await;
            while self.confirm_clients(node) {
                // Connections must not keep waiting while the database does not respond.
                let mut announcement = pin!(store.announce(true));
                let is_late = timeout(PRESENCE_WAIT_MAX, &mut announcement).await.is_err();
                self.is_announced.send_replace(true);
                if is_late {
                    let _ = announcement.await;
                }
                sleep(PRESENCE_INTERVAL).await;
            }
            let _ = store.announce(false).await;
        }
    }

    /// Returns whether the node has connections. If it has none, later ones must wait again.
    fn confirm_clients(&self, node: &RespNode) -> bool {
        // The lock keeps a connection from registering between the check and the change.
        let clients = node.clients.lock();
        if clients.is_empty() {
            self.is_announced.send_replace(false);
        }
        !clients.is_empty()
    }

    /// Withdraws the announcement of a node that stops.
    pub(crate) async fn withdraw(&self, node: &RespNode) {
        let is_announced = *self.is_announced.borrow();
        if is_announced && let Some(store) = node.service.client_presence() {
            let _ = timeout(PRESENCE_WAIT_MAX, store.announce(false)).await;
        }
    }
}
