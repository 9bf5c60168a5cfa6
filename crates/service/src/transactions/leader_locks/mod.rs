//! Lets a follower hold the leader's locks for a write that it must compute itself, such as a script
//! with `SCAN`. With only the follower's locks, such a write would always conflict on a key
//! that the leader's clients keep busy.
//!
//! The follower asks after a conflict, while it holds its own locks. The leader queues the request
//! like a transaction, and then lets only that follower's batches write the keys. The locks only
//! provide fairness, because the batch still has its conditions. They can therefore simply time out
//! if the follower fails.

mod borrowing;
mod lending;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use foldhash::HashSet;
use kvstore_storage::{ForwardTopic, Store};
use kvstore_types::Key;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::limits::LENT_LOCKS_MS_MAX;

/// The time after which the leader takes its locks back.
pub(super) const LENDING_TIME: Duration = Duration::from_millis(LENT_LOCKS_MS_MAX);

#[derive(Serialize, Deserialize)]
pub(super) enum LockMessage {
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
