//! The state that all transactions of a node share.
//!
//! This state also acts as the *write gate*, at which a write outside a transaction waits for the
//! transactions that hold its keys. The batch of a follower that has borrowed the locks passes
//! without waiting.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use kvstore_storage::{RejectionReason, SpaceClass, StoreError, WriteGate};
use kvstore_types::{Mutation, WriteBatch};
use tokio_util::sync::CancellationToken;

use super::{
    key_locks::KeyLocks, leader_locks::LentLocks, manager::Arrivals,
    returning_clients::ReturningClients, threads::ThreadPools, transaction::BoxedTransaction,
    watched_keys::WatchedKeys,
};
use crate::{
    admission::{
        cache::{CacheGate, DelayedWrite},
        writer_markers::WriterMarkers,
    },
    limits::PLAIN_WRITE_WAIT_MS_MAX,
};

#[derive(Default)]
pub(crate) struct TransactionState {
    pub(super) locks: KeyLocks<BoxedTransaction>,
    pub(crate) threads: ThreadPools,
    pub(super) arrivals: Arrivals,
    pub(super) returning: ReturningClients,
    pub(super) lent: LentLocks,
    pub(crate) watches: Arc<WatchedKeys>,
    pub(crate) writers: WriterMarkers,
    cache: OnceLock<CacheGate>,
    /// Canceled near the end of a shutdown, after which no write waits for a lock.
    closed: CancellationToken,
}

impl TransactionState {
    /// Ends the waits of writes for locks and threads, now and in the future.
    pub(crate) fn end_waits(&self) {
        self.closed.cancel();
        self.threads.blocking.close();
        self.threads.heavy_writes.close();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    pub(crate) fn set_cache(&self, cache: CacheGate) {
        self.cache.get_or_init(|| cache);
    }

    pub(crate) fn cache(&self) -> Option<&CacheGate> {
        self.cache.get()
    }

    /// See [`CacheGate::wait`].
    pub(super) async fn wait_for_cache(&self, write: DelayedWrite) -> Result<(), StoreError> {
        let Some(cache) = self.cache() else { return Ok(()) };
        let waited = self.closed.run_until_cancelled(cache.wait(write)).await;
        waited.unwrap_or_else(|| Err(RejectionReason::ShuttingDown.into()))
    }

    /// A write waits only for the transactions that hold its keys when it arrives, and a transaction
    /// conflicts only with the writes that arrived before it had its locks. Neither can starve. On a
    /// follower, that requires a turn (`group/turn.rs`).
    pub(super) fn wait_for_locks(&self, batch: &WriteBatch) -> Option<BoxFuture<'static, ()>> {
        let written = batch.items().iter().filter(|item| item.mutation != Mutation::Check);
        let releases = self.locks.releases_of(written.map(|item| &item.key));
        if releases.is_empty() || self.lent.is_from_holder(batch) {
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

impl WriteGate for TransactionState {
    fn wait_for(
        &self,
        batch: &Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Option<BoxFuture<'_, Result<(), StoreError>>> {
        let mut delayed = None;
        if let Some(cache) = self.cache() {
            if self.lent.is_from_holder(batch) {
                cache.count_batch(batch, class);
            } else {
                delayed = cache.admit_forwarded(batch, class);
            }
        }

        let Some(delayed) = delayed else {
            let locks = self.wait_for_locks(batch)?;
            return Some(Box::pin(locks.map(Ok)));
        };

        let batch = Arc::clone(batch);
        Some(Box::pin(async move {
            self.wait_for_cache(delayed).await?;
            if let Some(locks) = self.wait_for_locks(&batch) {
                locks.await;
            }
            Ok(())
        }))
    }
}
