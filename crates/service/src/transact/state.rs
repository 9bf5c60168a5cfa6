//! The state that all transactions of a node share.

use std::{sync::Mutex, time::Duration};

use futures_util::future::BoxFuture;
use kvstore_storage::WriteGate;
use kvstore_types::{Mutation, WriteBatch};

use super::{job::TransactionJob, key_locks::KeyLocks, threads::ThreadPools};
use crate::limits::PLAIN_WRITE_WAIT_MS_MAX;

#[derive(Default)]
pub(crate) struct TransactionState {
    pub(super) locks: KeyLocks<TransactionJob>,
    pub(super) threads: ThreadPools,
    /// Jobs that hold their locks and will start together.
    pub(super) arrivals: Mutex<Vec<TransactionJob>>,
}

/// A write waits only for the transactions that hold its keys when it arrives, and a transaction
/// conflicts only with the writes that arrived before it had its locks. Neither can starve.
impl WriteGate for TransactionState {
    fn wait_for(&self, batch: &WriteBatch) -> Option<BoxFuture<'static, ()>> {
        let written = batch.items().iter().filter(|item| item.mutation != Mutation::Check);
        let releases = self.locks.releases_of(written.map(|item| &item.key));
        if releases.is_empty() {
            return None;
        }
        let released = async {
            for release in releases {
                release.cancelled().await;
            }
        };
        Some(Box::pin(async {
            // It is safe to stop waiting, because each transaction validates its reads.
            let _ = tokio::time::timeout(Duration::from_millis(PLAIN_WRITE_WAIT_MS_MAX), released)
                .await;
        }))
    }
}
