//! Lends the leader's locks to a follower that has asked for a [turn](kvstore_storage::KeyTurn).
//!
//! The leader queues the request like a transaction, and then lets only that follower's batches write
//! the keys. A turn only provides fairness, so the locks can simply time out if the follower fails.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use kvstore_storage::{ForwardTopic, ForwardedRequest, LockMessage, limits::LENDING_TIME};
use kvstore_types::{Key, WriteBatch};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{manager::TransactionManager, transaction::LockGuard};
use crate::Service;

/// The locks that followers hold on this node, by the IDs of their requests.
#[derive(Default)]
pub(super) struct LentLocks(Mutex<HashMap<u64, Loan>>);

struct Loan {
    /// Identifies the follower, as in the receipts of its batches.
    sender: u64,
    keys: HashSet<Key>,
    _guard: LockGuard,
}

impl LentLocks {
    /// Returns whether a batch comes from a follower that holds the lock of one of its keys. Like a
    /// transaction of this node, such a batch must not wait for other locks while it holds its own.
    pub(super) fn is_from_holder(&self, batch: &WriteBatch) -> bool {
        // The receipts of a batch identify the follower that has forwarded it.
        batch.receipts().iter().any(|(origin, _)| {
            self.lent().values().any(|locks| {
                locks.sender == origin.sender
                    && batch.items().iter().any(|item| locks.keys.contains(&item.key))
            })
        })
    }

    fn lend(&self, id: u64, locks: Loan) {
        // A repeated request replaces earlier locks. Dropping their guard starts other
        // transactions, so the variable keeps the guard until the mutex has been released.
        let _repeated = self.lent().insert(id, locks);
    }

    fn take_back(&self, id: u64) {
        // As in `lend`, the guard must be dropped after the mutex has been released.
        let _locks = self.lent().remove(&id);
    }

    fn lent(&self) -> MutexGuard<'_, HashMap<u64, Loan>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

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
                self.transactions.lent.take_back(id);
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
        self.transactions.lent.lend(id, Loan { sender, keys, _guard: guard });

        let is_follower_waiting = response.send(Some(Bytes::new())).is_ok();
        if is_follower_waiting {
            tokio::time::sleep(LENDING_TIME).await;
        }
        self.transactions.lent.take_back(id);
    }
}
