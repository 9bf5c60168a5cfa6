//! The state that all transactions of a node share.
//!
//! This state also acts as the *write gate*, at which a write outside a transaction waits for the
//! transactions that hold its keys. A cluster leader can *lend* key locks to a follower that runs a
//! transaction itself. That follower's batch then passes the gate without waiting.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use foldhash::{HashMap, HashSet};
use futures_util::future::BoxFuture;
use kvstore_storage::WriteGate;
use kvstore_types::{Key, Mutation, WriteBatch};
use tokio_util::sync::CancellationToken;

use super::{
    key_locks::KeyLocks,
    returning_clients::ReturningClients,
    threads::ThreadPools,
    transaction::{LockGuard, TransactionJob},
};
use crate::limits::PLAIN_WRITE_WAIT_MS_MAX;

#[derive(Default)]
pub(crate) struct TransactionState {
    pub(super) locks: KeyLocks<TransactionJob>,
    pub(super) threads: ThreadPools,
    /// Jobs that hold their locks and will start together.
    pub(super) arrivals: Mutex<Vec<TransactionJob>>,
    pub(super) returning: ReturningClients,
    /// The locks that followers hold, by the IDs of their requests.
    lent: Mutex<HashMap<u64, LentLocks>>,
    /// Canceled near the end of a shutdown, after which no write waits for a lock.
    pub(super) closed: CancellationToken,
}

pub(super) struct LentLocks {
    /// Identifies the follower, as in the receipts of its batches.
    pub(super) sender: u64,
    pub(super) keys: HashSet<Key>,
    pub(super) _guard: LockGuard,
}

impl TransactionState {
    /// Ends the waits of writes for locks and threads, now and in the future.
    pub(crate) fn end_waits(&self) {
        self.closed.cancel();
        self.threads.blocking.close();
        self.threads.heavy_writes.close();
    }

    pub(super) fn lend(&self, id: u64, locks: LentLocks) {
        // A repeated request replaces earlier locks. Dropping their guard starts other jobs, so the
        // variable keeps the guard until the mutex has been released.
        let _repeated = self.lent().insert(id, locks);
    }

    pub(super) fn take_back(&self, id: u64) {
        // As in `lend`, the guard must be dropped after the mutex has been released.
        let _locks = self.lent().remove(&id);
    }

    fn lent(&self) -> MutexGuard<'_, HashMap<u64, LentLocks>> {
        self.lent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a batch comes from a follower that holds the lock of one of its keys. Like a
    /// transaction of this node, such a batch must not wait for other locks while it holds its own.
    fn is_from_holder(&self, batch: &WriteBatch) -> bool {
        // The receipts of a batch identify the follower that has forwarded it.
        batch.receipts().iter().any(|(origin, _)| {
            self.lent().values().any(|locks| {
                locks.sender == origin.sender
                    && batch.items().iter().any(|item| locks.keys.contains(&item.key))
            })
        })
    }
}

/// A write waits only for the transactions that hold its keys when it arrives, and a transaction
/// conflicts only with the writes that arrived before it had its locks. Neither can starve. On a
/// follower, that requires the leader's locks (`leader_locks/mod.rs`).
impl WriteGate for TransactionState {
    fn wait_for(&self, batch: &WriteBatch) -> Option<BoxFuture<'static, ()>> {
        let written = batch.items().iter().filter(|item| item.mutation != Mutation::Check);
        let releases = self.locks.releases_of(written.map(|item| &item.key));
        if releases.is_empty() || self.is_from_holder(batch) {
            return None;
        }

        let released = self.closed.clone().run_until_cancelled_owned(async {
            for release in releases {
                release.cancelled().await;
            }
        });

        let limit = Duration::from_millis(PLAIN_WRITE_WAIT_MS_MAX);
        Some(Box::pin(async move {
            // It is safe to stop waiting, because each transaction validates its reads.
            let _ = tokio::time::timeout(limit, released).await;
        }))
    }
}
