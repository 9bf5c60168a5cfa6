//! Chooses the [`SpaceClass`] of a write that the store has rejected as new data, and submits it
//! again. The store then decides by the bytes that are free, so no rule here can fill the disk.
//!
//! A class normally follows from what the write is and who sends it. Deletes, pops and trims are
//! removals, and a token with the `reserve` permission may write anything. Any other batch is
//! compared with the stored entries, to find the small writes that help to drain a queue. Such a
//! write is an *exception* (`exception.rs`). Exceptions use up a shared *allowance* of bytes, which
//! removals replenish.

mod allowance;
mod batch_changes;
mod exception;
mod job_libraries;
mod key_change;
mod key_contents;

use std::sync::Arc;

use kvstore_storage::{RejectionReason, SpaceClass, Store, StoreError};
use kvstore_types::{Outcome, Timestamp, WriteBatch};

use self::{
    allowance::UsedAllowance,
    batch_changes::{BatchChanges, BatchComparison},
    exception::SpaceException,
};

/// The facts about a batch that its contents do not show.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SpaceClaim {
    /// The class to which its commands or its caller entitle it.
    pub(crate) class: SpaceClass,
    /// Whether it combines unrelated writes. Its contents are then not examined, because a push must
    /// not be accepted along with a pop. The caller submits the writes separately instead.
    pub(crate) is_divisible: bool,
}

impl From<SpaceClass> for SpaceClaim {
    fn from(class: SpaceClass) -> Self {
        Self { class, is_divisible: false }
    }
}

#[derive(Default)]
pub(crate) struct LowSpacePolicy {
    used_allowance: UsedAllowance,
}

impl LowSpacePolicy {
    /// Writes a batch on a nearly full disk if a rule allows it, and otherwise returns `rejection`.
    pub(crate) async fn write(
        &self,
        store: &dyn Store,
        batch: &Arc<WriteBatch>,
        claim: SpaceClaim,
        mut rejection: StoreError,
    ) -> Result<Outcome, StoreError> {
        let has_local_disk = store.status().disk_free_bytes.is_some();
        if !has_local_disk {
            return Err(rejection);
        }

        let now = store.time().unwrap_or_default();
        if claim.class == SpaceClass::Removal {
            return self.write_removal(store, batch, now).await;
        }

        // The store has already rejected the batch as an ordinary write.
        if claim.class != SpaceClass::Ordinary {
            match store.write_as(Arc::clone(batch), claim.class).await {
                Err(error) if is_disk_full(&error) => rejection = error,
                result => return result,
            }
        }

        if claim.is_divisible {
            return Err(rejection);
        }
        self.write_as_exception(store, batch, now, rejection).await
    }

    /// Restores the full allowance if the store has accepted new data.
    pub(crate) fn record_success(&self, batch: &WriteBatch) {
        if !self.used_allowance.is_zero() && !batch.only_deletes() {
            self.used_allowance.reset();
        }
    }

    /// Writes a removal, after crediting the bytes that it frees to the allowance.
    async fn write_removal(
        &self,
        store: &dyn Store,
        batch: &Arc<WriteBatch>,
        now: Timestamp,
    ) -> Result<Outcome, StoreError> {
        // A failed read only means that the allowance is not replenished.
        if let Ok(BatchComparison::Changes(changes)) = BatchChanges::read(store, batch, now).await {
            let freed_bytes = -changes.growth();
            self.used_allowance.refund(freed_bytes);
        }

        store.write_as(Arc::clone(batch), SpaceClass::Removal).await
    }

    /// Writes a batch if its contents qualify for an exception whose allowance is not used up.
    /// Otherwise, returns `rejection`.
    async fn write_as_exception(
        &self,
        store: &dyn Store,
        batch: &Arc<WriteBatch>,
        now: Timestamp,
        rejection: StoreError,
    ) -> Result<Outcome, StoreError> {
        let BatchComparison::Changes(changes) = BatchChanges::read(store, batch, now).await? else {
            // The batch is certain to fail a condition, so it stores nothing. Submitting it as a
            // removal returns the conflict instead of a full disk, which lets a transaction retry.
            return store.write_as(Arc::clone(batch), SpaceClass::Removal).await;
        };

        let Some(exception) = SpaceException::find(batch, &changes, now) else {
            return Err(rejection);
        };
        if !self.used_allowance.try_charge(exception.cost, exception.allowance) {
            return Err(rejection);
        }

        let result = store.write_as(Arc::clone(batch), exception.class).await;
        if !matches!(result, Ok(Outcome::Applied(_))) {
            self.used_allowance.refund(exception.cost);
        }
        result
    }
}

pub(crate) fn is_disk_full(error: &StoreError) -> bool {
    error.rejection_reason() == Some(RejectionReason::DiskFull)
}
