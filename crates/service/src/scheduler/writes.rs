//! The path that every write takes from the service to the store.

use std::sync::Arc;

use kvstore_storage::SpaceClass;
use kvstore_structures::ServiceError;
use kvstore_types::{FailedCondition, FailedPatch, Outcome, WriteBatch};

use super::Scheduler;
use crate::admission::low_space::{SpaceClaim, is_disk_full};

pub(crate) enum BatchWriteOutcome {
    Applied(kvstore_types::Applied),
    Unchanged,
    ConditionFailed(Vec<FailedCondition>),
    PatchConflict(Vec<FailedPatch>),
}

impl Scheduler {
    /// Writes the batch of one request, after the transactions that hold its keys.
    pub(crate) async fn write(
        &self,
        batch: &Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        self.admit_to_cache(batch, class.into()).await?;
        if let Some(wait) = self.state.wait_for_locks(batch) {
            wait.await;
        }
        self.write_admitted(batch, class.into()).await
    }

    /// Writes a batch without any wait, because the caller holds its key locks or only removes data.
    pub(crate) async fn write_ignoring_locks(
        &self,
        batch: &Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        if let Some(cache) = self.state.cache() {
            cache.count_batch(batch, class);
        }
        self.write_admitted(batch, class.into()).await
    }

    /// Waits until the cache has space for a batch, if that is needed. The caller must hold no lock.
    #[inline]
    pub(crate) async fn admit_to_cache(
        &self,
        batch: &WriteBatch,
        claim: SpaceClaim,
    ) -> Result<(), ServiceError> {
        if let Some(delayed) = self.state.cache().and_then(|cache| cache.admit(batch, claim)) {
            Box::pin(self.state.wait_for_cache(delayed)).await?;
        }
        Ok(())
    }

    /// Writes a batch that the cache has counted. `claim` matters only if the store is low on disk space.
    pub(crate) async fn write_admitted(
        &self,
        batch: &Arc<WriteBatch>,
        claim: SpaceClaim,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        if self.state.writers.needs_check(batch, claim.class) {
            Box::pin(self.state.writers.mark_if_empty(&*self.views.store)).await?;
        }

        let outcome = match self.views.store.write(Arc::clone(batch)).await {
            // The low-space policy may accept the batch after all. A batch of deletes has nothing
            // to gain from it, because the store already treats that batch as a removal.
            Err(error) if is_disk_full(&error) && !batch.only_deletes() => {
                // Boxing keeps this rare case from enlarging the future of every write.
                Box::pin(self.low_space.write(&*self.views.store, batch, claim, error)).await?
            }
            Ok(applied @ Outcome::Applied(_)) => {
                self.low_space.record_success(batch);
                applied
            }
            result => result?,
        };

        match outcome {
            Outcome::Applied(applied) => Ok(BatchWriteOutcome::Applied(applied)),
            Outcome::Unchanged => Ok(BatchWriteOutcome::Unchanged),
            Outcome::ConditionFailed(failed) => Ok(BatchWriteOutcome::ConditionFailed(failed)),
            Outcome::PatchFailed(conflicts) => Ok(BatchWriteOutcome::PatchConflict(conflicts)),
            Outcome::IdempotencyMismatch => Err(ServiceError::IdempotencyMismatch),
        }
    }
}
