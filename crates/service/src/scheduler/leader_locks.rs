//! Lends the leader's locks to a follower that has asked for a [turn](kvstore_storage::KeyTurn).
//!
//! The leader queues the request like a transaction, and then lets only that follower's batches write
//! the keys. A turn only provides fairness, so the locks can simply time out if the follower fails.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use kvstore_storage::{ForwardedRequest, LockMessage, limits::LENDING_TIME};
use kvstore_types::{Key, WriteBatch};
use tokio::sync::oneshot;

use super::{Scheduler, transaction::LockGuard};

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

impl Scheduler {
    /// Handles a follower's request for locks, or for their release.
    pub(crate) async fn respond_about_locks(self: Arc<Self>, request: ForwardedRequest) {
        let ForwardedRequest { body, id: origin, response, .. } = request;
        let (Ok(message), Some(origin)) = (serde_json::from_slice(&body), origin) else {
            let _ = response.send(None);
            return;
        };

        match message {
            LockMessage::Lock { id, keys } => self.lend(id, &keys, origin.sender, response).await,
            LockMessage::Unlock { id } => {
                let _ = response.send(None);
                self.state.lent.take_back(id);
            }
        }
    }

    /// Locks the keys for the follower `sender`, and takes them back after [`LENDING_TIME`].
    async fn lend(
        self: &Arc<Self>,
        id: u64,
        keys: &[String],
        sender: u64,
        response: oneshot::Sender<Option<Bytes>>,
    ) {
        let keys: HashSet<Key> = keys.iter().filter_map(|key| Key::new(key).ok()).collect();
        let Ok(guard) = self.lock_keys(keys.iter().cloned()).await else {
            let _ = response.send(None);
            return;
        };
        self.state.lent.lend(id, Loan { sender, keys, _guard: guard });

        let is_follower_waiting = response.send(Some(Bytes::new())).is_ok();
        if is_follower_waiting {
            tokio::time::sleep(LENDING_TIME).await;
        }
        self.state.lent.take_back(id);
    }
}
