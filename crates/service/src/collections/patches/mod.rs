//! Writes batches with merge patches for paged hashes, which the stores cannot apply.
//!
//! 1. The store receives the original batch, and rejects the patch with `NotJson`.
//! 2. `merge_into_hashes` computes the patch, and writes the result if the hash is unchanged.
//! 3. If an entry has changed in between, the steps are repeated until the `lock_wait` time limit
//!    has passed.
//!
//! `expired_hashes.rs` wraps these steps, and hides the hashes whose fields have all expired.

mod expired_hashes;
mod forwarded_merges;
mod merge_attempt;
mod merged_batch;
mod patch_hash;

use std::{sync::Arc, time::Instant};

use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_structures::ServiceError;
use kvstore_types::{
    Applied, CollectionKind, Consistency, Entry, FailedPatch, PatchError, Value, WriteBatch,
};

use self::merge_attempt::{LockScope, MergeAttempt};
use super::documents::is_hash_head;
use crate::{Service, Session, scheduler::writes::BatchWriteOutcome};

impl Session<'_> {
    /// Writes a batch that may contain patches.
    async fn write_with_patches(
        &self,
        batch: &Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        let mut outcome = self.scheduler.write(batch, class).await?;
        if needs_merge(&outcome) {
            outcome = Box::pin(self.finish_merges(batch, class, outcome)).await?;
        }

        if let BatchWriteOutcome::Applied(applied) = &mut outcome
            && has_hash_head(applied)
        {
            Box::pin(self.assemble_patched(batch, applied)).await;

            // A new TTL does not save a hash whose fields have all expired, so a batch that has
            // changed nothing else has had no effect.
            if let ([_], [(index, document)]) = (batch.items(), applied.values.as_slice())
                && document.bytes == "{}"
            {
                let conflict = FailedPatch { index: *index, reason: PatchError::Absent };
                return Ok(BatchWriteOutcome::PatchConflict(vec![conflict]));
            }
        }
        Ok(outcome)
    }
}

impl Service {
    /// Writes a batch again if its `outcome` shows that it may merge into paged hashes.
    async fn finish_merges(
        &self,
        batch: &Arc<WriteBatch>,
        class: SpaceClass,
        mut outcome: BatchWriteOutcome,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        // The time limit starts when the first attempt has failed.
        let mut retry_deadline = None;
        let mut lock_scope = LockScope::ThisNode;

        while needs_merge(&outcome)
            && let BatchWriteOutcome::PatchConflict(conflicts) = outcome
        {
            match self.merge_into_hashes(batch, class, conflicts, lock_scope).await? {
                MergeAttempt::Finished(outcome) => return Ok(outcome),
                MergeAttempt::Repeat => {}
            }

            let now = Instant::now();
            let deadline = *retry_deadline.get_or_insert(now + self.limits().time.lock_wait);
            if now > deadline {
                return Err(RejectionReason::Contention.into());
            }

            // Local locks do not stop the clients of other nodes from changing the hash. The next
            // attempt therefore also takes a turn on its key. A follower merges by itself only if
            // its leader has declined the merge, as older versions do.
            lock_scope = LockScope::AllNodes;
            outcome = self.scheduler.write(batch, class).await?;
        }
        Ok(outcome)
    }

    /// Replaces the heads of paged hashes in a write's results with their JSON objects. A patch
    /// returns such a head if it changes only the expiry. The write has been applied, so a hash
    /// that cannot be assembled keeps its head.
    async fn assemble_patched(&self, batch: &WriteBatch, applied: &mut Applied) {
        for (index, value) in &mut applied.values {
            let Some(item) = batch.items().get(*index) else { continue };
            let stored = applied.items.get_mut(*index).and_then(|item| item.header.as_mut());
            let Some(header) = stored else { continue };

            let head = Entry::new(item.key.clone(), *header, value.clone());
            if is_hash_head(&head)
                && let Ok(Some(entry)) =
                    self.live_document_if_unchanged(head, Consistency::Linearizable).await
                && let Ok(document) = Value::new(entry.value.unwrap_or_default(), entry.media_type)
            {
                *header = entry.header;
                *value = document;
            }
        }
    }
}

/// Returns whether a batch may have failed only because it patches paged hashes. A store rejects
/// such a patch with `NotJson`, because the head of a hash has another media type.
fn needs_merge(outcome: &BatchWriteOutcome) -> bool {
    let BatchWriteOutcome::PatchConflict(conflicts) = outcome else { return false };
    conflicts.iter().all(|item| item.reason == PatchError::NotJson)
}

fn has_hash_head(applied: &Applied) -> bool {
    let mut kinds =
        applied.values.iter().map(|(_, value)| CollectionKind::of(value.media_type.as_ref()));
    kinds.any(|kind| kind == Some(CollectionKind::Hash))
}
