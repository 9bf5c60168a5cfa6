//! Tracks the ownership of a queued write. Either the write queue task takes the batch, or a
//! timeout, a shutdown or a canceled caller withdraws it. Only one of these can happen, so a batch
//! that was reported as not applied is never applied later.

use std::sync::{
    Arc,
    atomic::{AtomicU8, Ordering},
};

use kvstore_storage::metrics::CommitterMetrics;

#[derive(Default)]
pub(super) struct WriteClaim(AtomicU8);

const QUEUED: u8 = 0;
const TAKEN: u8 = 1;
const WITHDRAWN: u8 = 2;

impl WriteClaim {
    /// Takes the batch for writing. Returns `false` if it has been withdrawn.
    pub(super) fn take(&self) -> bool {
        self.change_to(TAKEN)
    }

    /// Withdraws the batch. Returns `false` if it has already been taken.
    pub(super) fn withdraw(&self) -> bool {
        self.change_to(WITHDRAWN)
    }

    pub(super) fn is_taken(&self) -> bool {
        self.0.load(Ordering::Acquire) == TAKEN
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.0.load(Ordering::Acquire) == WITHDRAWN
    }

    fn change_to(&self, state: u8) -> bool {
        self.0.compare_exchange(QUEUED, state, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// Withdraws a batch if its caller stops waiting while it is still queued.
pub(super) struct WithdrawOnDrop<'a> {
    pub(super) claim: Arc<WriteClaim>,
    pub(super) metrics: &'a CommitterMetrics,
}

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        self.claim.withdraw();
        self.metrics.adjust_queue_len(-1.0);
    }
}
