//! Hands the operations of an open loop from the pacing thread to the workers. Operations
//! accumulate here while all workers are busy.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{AcquireError, Semaphore};

#[derive(Debug)]
pub(super) struct Backlog {
    /// Has one permit for each operation that no worker has taken yet.
    permits: Semaphore,
    added: AtomicU64,
    sent: AtomicU64,
}

impl Backlog {
    pub(super) fn new() -> Self {
        Self { permits: Semaphore::new(0), added: AtomicU64::new(0), sent: AtomicU64::new(0) }
    }

    pub(super) fn add_operation(&self) {
        self.added.fetch_add(1, Ordering::Relaxed);
        self.permits.add_permits(1);
    }

    /// Waits for an operation and takes it. Fails if the backlog has been closed.
    pub(super) async fn wait_for_operation(&self) -> Result<(), AcquireError> {
        // A permit stands for one operation, so it must not return to the semaphore.
        self.permits.acquire().await?.forget();
        Ok(())
    }

    pub(super) fn count_as_sent(&self) {
        self.sent.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of operations that were added but never sent.
    pub(super) fn unsent(&self) -> u64 {
        self.added.load(Ordering::Relaxed).saturating_sub(self.sent.load(Ordering::Relaxed))
    }

    /// Ends one more wait for each worker, without counting any operation.
    pub(super) fn wake_workers(&self, workers: usize) {
        self.permits.add_permits(workers);
    }

    /// Makes all current and future waits fail.
    pub(super) fn close(&self) {
        self.permits.close();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.permits.is_closed()
    }
}
