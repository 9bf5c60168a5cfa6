//! The leader's side of `leader_locks.rs`.

use bytes::Bytes;
use foldhash::HashSet;
use kvstore_storage::{ForwardTopic, ForwardedRequest};
use kvstore_types::Key;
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
        let id = match serde_json::from_slice(&body).ok().zip(origin) {
            Some((LockMessage::Lock { id, keys }, origin)) => {
                let keys: HashSet<Key> = keys.iter().filter_map(|key| Key::new(key).ok()).collect();
                let manager = TransactionManager::new(self.clone());
                let Ok(_guard) = manager.lock_keys(keys.iter().cloned()).await else {
                    return drop(response.send(None));
                };
                self.transactions.lend(id, LentLocks { sender: origin.sender, keys, _guard });
                if response.send(Some(Bytes::new())).is_ok() {
                    tokio::time::sleep(LENDING_TIME).await;
                }
                id
            }
            Some((LockMessage::Unlock { id }, _)) => {
                let _ = response.send(None);
                id
            }
            None => return drop(response.send(None)),
        };
        self.transactions.take_back(id);
    }
}
