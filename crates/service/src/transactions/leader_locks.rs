//! Lets a follower hold the leader's locks for a write that it must compute itself, such as a script
//! with `SCAN`. With only the follower's locks, such a write would always conflict on a key
//! that the leader's clients keep busy.
//!
//! The follower asks after a conflict, while it holds its own locks. The leader queues the request
//! like a transaction, and then lets only that follower's batches write the keys. The locks only
//! provide fairness, because the batch still has its conditions. They can therefore simply time out
//! if the follower fails.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use kvstore_storage::{ForwardTopic, ForwardedRequest, Store};
use kvstore_types::{Key, WriteBatch};
use serde::{Deserialize, Serialize};
use tokio::{runtime::Handle, sync::oneshot};
use tokio_util::sync::CancellationToken;

use super::{manager::TransactionManager, transaction::LockGuard};
use crate::{Service, limits::LENT_LOCKS_MS_MAX};

/// The time after which the leader takes its locks back.
const LENDING_TIME: Duration = Duration::from_millis(LENT_LOCKS_MS_MAX);

/// A follower's request. A response of `None` declines it, and an empty response grants the locks.
#[derive(Serialize, Deserialize)]
enum LockMessage {
    Lock { id: u64, keys: Vec<String> },
    Unlock { id: u64 },
}

/// Keys that the leader has locked for this node until this value is dropped.
pub(crate) struct LeaderLocks {
    store: Arc<dyn Store>,
    id: u64,
    keys: HashSet<Key>,
    since: Instant,
}

impl LeaderLocks {
    /// Waits for the locks. If the leader cannot lend them, the write proceeds without them.
    pub(crate) async fn acquire(store: &Arc<dyn Store>, keys: HashSet<Key>) -> Self {
        // Without a random number, several requests may share the ID 0 and release each other's
        // locks early. That only costs fairness, because each batch still has its conditions.
        let id = getrandom::u64().unwrap_or_default();
        let names = keys.iter().map(|key| key.as_str().to_owned()).collect();

        // This value exists before the request, so that a canceled wait also sends the unlock.
        let mut locks = Self { store: Arc::clone(store), id, keys, since: Instant::now() };
        send(&**store, &LockMessage::Lock { id, keys: names }).await;
        locks.since = Instant::now();
        locks
    }

    /// Returns whether these locks still protect the keys.
    pub(super) fn cover(&self, keys: &HashSet<Key>) -> bool {
        self.since.elapsed() < LENDING_TIME && self.keys.is_superset(keys)
    }
}

impl Drop for LeaderLocks {
    fn drop(&mut self) {
        let store = Arc::clone(&self.store);
        let id = self.id;
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { send(&*store, &LockMessage::Unlock { id }).await });
        }
    }
}

async fn send(store: &dyn Store, message: &LockMessage) {
    if let (Some(cluster), Ok(body)) = (store.cluster(), serde_json::to_vec(message)) {
        // Declaring the request abandoned from the start still sends it once, but prevents retries
        // after a failover. The write can proceed without the locks, and lent locks time out.
        let is_abandoned = &|| true;

        // Errors are ignored, because the write reports its own error if the leader is unreachable.
        let _ = cluster.forward(ForwardTopic::KeyLocks, Bytes::from(body), is_abandoned).await;
    }
}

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
