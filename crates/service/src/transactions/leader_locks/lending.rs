//! Lends the leader's key locks to followers. `leader_locks/mod.rs` describes the follower's side.
//!
//! A response of `None` declines a request, and an empty response grants the locks.

use bytes::Bytes;
use foldhash::HashSet;
use kvstore_storage::{ForwardTopic, ForwardedRequest};
use kvstore_types::Key;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{LENDING_TIME, LockMessage};
use crate::{
    Service,
    transactions::{manager::TransactionManager, state::LentLocks},
};

impl Service {
    /// Lends locks to followers until `shutdown` is canceled.
    pub(crate) async fn lend_locks(&self, shutdown: &CancellationToken) {
        let respond = |request| self.clone().respond_about_locks(request);
        self.serve_forwarded(ForwardTopic::KeyLocks, shutdown, respond).await;
    }

    async fn respond_about_locks(self, request: ForwardedRequest) {
        let ForwardedRequest { body, id: origin, response, .. } = request;
        let (Ok(message), Some(origin)) = (serde_json::from_slice(&body), origin) else {
            let _ = response.send(None);
            return;
        };

        match message {
            LockMessage::Lock { id, keys } => self.lend(id, &keys, origin.sender, response).await,
            LockMessage::Unlock { id } => {
                let _ = response.send(None);
                self.transactions.take_back(id);
            }
        }
    }

    /// Locks the keys for the follower `sender`, and takes them back after [`LENDING_TIME`].
    async fn lend(
        &self,
        id: u64,
        keys: &[String],
        sender: u64,
        response: oneshot::Sender<Option<Bytes>>,
    ) {
        let keys: HashSet<Key> = keys.iter().filter_map(|key| Key::new(key).ok()).collect();
        let manager = TransactionManager::new(self.clone());
        let Ok(guard) = manager.lock_keys(keys.iter().cloned()).await else {
            let _ = response.send(None);
            return;
        };
        self.transactions.lend(id, LentLocks { sender, keys, _guard: guard });

        let is_follower_waiting = response.send(Some(Bytes::new())).is_ok();
        if is_follower_waiting {
            tokio::time::sleep(LENDING_TIME).await;
        }
        self.transactions.take_back(id);
    }
}
