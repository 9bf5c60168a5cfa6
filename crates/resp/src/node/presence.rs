//! Tells the other nodes on a PostgreSQL database whether this node has Redis connections. They send it
//! the commands that have to include those connections.
//!
//! A connection waits for the announcement before its first command, so nothing that it does can be
//! missing from another node's reply. The announcement is withdrawn only at the next interval, so
//! short connections do not cause a write each.

use std::pin::pin;

use kvstore_service::NodeRole;
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::state::RespNode;
use crate::limits::{PRESENCE_INTERVAL, PRESENCE_WAIT_MAX};

#[derive(Default)]
pub(crate) struct Presence {
    /// Whether new connections need not wait.
    is_announced: watch::Sender<bool>,
    needed: Notify,
    /// The requests that this node is sending or handling. They count like connections.
    requests: TaskTracker,
}

impl Presence {
    /// Returns whether a connection, which must be registered, has to wait for an announcement.
    pub(crate) fn is_pending(&self, node: &RespNode) -> bool {
        node.service.node_presence().is_some() && !*self.is_announced.borrow()
    }

    pub(crate) async fn wait_until_announced(&self) {
        self.needed.notify_one();
        let mut is_announced = self.is_announced.subscribe();
        let _ =
            timeout(PRESENCE_WAIT_MAX, is_announced.wait_for(|is_announced| *is_announced)).await;
    }

    /// Keeps the node announced until the result is dropped. A command over HTTP has no connection.
    pub(crate) async fn hold(&self, node: &RespNode) -> TaskTrackerToken {
        let token = {
            let _clients = node.clients.lock();
            self.requests.token()
        };

        if self.is_pending(node) {
            self.wait_until_announced().await;
        }
        token
    }

    /// Completes when a connection or a request waits for an announcement.
    pub(crate) async fn needed(&self) {
        self.needed.notified().await;
    }

    /// Announces the node for as long as it has connections. A failure is ignored, because the store
    /// reports its outages, and the next interval tries again. `prepare` runs between the first
    /// announcement and the first command.
    pub(crate) async fn announce(&self, node: &RespNode, prepare: impl Future<Output = ()>) {
        let Some(store) = node.service.node_presence() else { return };
        let mut prepare = Some(prepare);

        while self.confirm_clients(node) {
            let mut announcement = pin!(async {
                let _ = store.announce(NodeRole::RedisClients, true).await;
                if let Some(prepare) = prepare.take() {
                    prepare.await;
                }
            });

            // Connections must not keep waiting while the database does not respond.
            let is_late = timeout(PRESENCE_WAIT_MAX, &mut announcement).await.is_err();
            self.is_announced.send_replace(true);
            if is_late {
                announcement.await;
            }
            sleep(PRESENCE_INTERVAL).await;
        }

        if prepare.is_none() {
            let _ = store.announce(NodeRole::RedisClients, false).await;
        }
    }

    /// Returns whether the node has connections. If it has none, later ones must wait again.
    fn confirm_clients(&self, node: &RespNode) -> bool {
        // The lock keeps a connection from registering between the check and the change.
        let clients = node.clients.lock();
        let has_clients = !clients.is_empty() || !self.requests.is_empty();
        if !has_clients {
            self.is_announced.send_replace(false);
        }
        has_clients
    }

    /// Withdraws the announcement of a node that stops.
    pub(crate) async fn withdraw(&self, node: &RespNode) {
        let is_announced = *self.is_announced.borrow();
        if is_announced && let Some(store) = node.service.node_presence() {
            let withdrawal = store.announce(NodeRole::RedisClients, false);
            let _ = timeout(PRESENCE_WAIT_MAX, withdrawal).await;
        }
    }
}
