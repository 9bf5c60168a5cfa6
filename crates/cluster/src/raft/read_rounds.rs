//! Batches waiting reads. A *read round* is one read index request to the leader, followed by the
//! wait until this node has applied that many entries. The [read barrier](crate::read_barrier) runs
//! the rounds, and a read needs a round that started after the read arrived. Rounds also run when
//! there are no reads, so their success shows whether the node is ready.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

#[derive(Default)]
pub(crate) struct ReadRounds {
    started: AtomicU64,
    requested: Notify,
    /// The number and completion time of the last successful round.
    last_success: watch::Sender<Option<(u64, Instant)>>,
    /// The number of committed entries in the leader's last reply.
    read_index: AtomicU64,
}

impl ReadRounds {
    /// Starts a round and returns its number.
    pub(crate) fn start(&self) -> u64 {
        self.started.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Records the read index that the leader has reported for the current round.
    pub(crate) fn set_read_index(&self, committed: u64) {
        self.read_index.store(committed, Ordering::Relaxed);
    }

    pub(crate) fn read_index(&self) -> u64 {
        self.read_index.load(Ordering::Relaxed)
    }

    /// Records that `round` has succeeded, which releases the reads that are waiting for it. Then
    /// waits until the next read arrives or `pause` elapses.
    pub(crate) async fn finish(&self, round: u64, pause: Duration) {
        self.last_success.send_replace(Some((round, Instant::now())));
        let _ = timeout(pause, self.requested.notified()).await;
    }

    /// Waits for the success of a round that starts after this call.
    pub(crate) async fn wait_for_next(&self) {
        let running = self.started.load(Ordering::SeqCst);
        let mut last_success = self.last_success.subscribe();
        self.requested.notify_one();

        // This cannot fail, because `self` owns the sender.
        let _ = last_success.wait_for(|last| last.is_some_and(|(round, _)| round > running)).await;
    }

    pub(crate) fn last_success(&self) -> Option<Instant> {
        self.last_success.borrow().map(|(_, at)| at)
    }
}
