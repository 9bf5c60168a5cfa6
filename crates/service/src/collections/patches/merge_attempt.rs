//! One attempt to write a batch whose patches the store has rejected because their keys hold paged
//! hashes.
//!
//! The attempt locks those keys and computes the patches. It then writes a copy of the batch, in
//! which each such patch is a put that requires the head's revision.

use std::sync::Arc;

use kvstore_storage::{BusyKeys, SpaceClass};
use kvstore_structures::ServiceError;
use kvstore_types::{
    Consistency, FailedPatch, Item, Key, MediaType, Mutation, PatchError, Projection, WriteBatch,
};

use super::{
    merged_batch::{MergedBatch, report_documents, with_items},
    patch_hash::{PatchOutcome, patch_hash},
};
use crate::{Service, collections::documents::is_hash_head, scheduler::writes::BatchWriteOutcome};

pub(super) enum MergeAttempt {
    /// The final outcome for the client, which may be a rejection.
    Finished(BatchWriteOutcome),
    /// An entry has changed or a condition has failed, so the original batch must be repeated.
    Repeat,
}

/// Where an attempt locks the keys of the hashes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LockScope {
    ThisNode,
    AllNodes,
}

/// The values that the failed patches of a batch have met.
enum PatchTargets {
    PagedHashes,
    /// One of the values really is not JSON, so the store's rejection stands.
    NotJson,
    /// One of the values has changed since the store rejected the batch.
    Changed,
}

/// The result of computing one patch of a batch. `Failed` is reported to the client.
enum MergeStep {
    Merged,
    /// The hash has changed, so the batch must be repeated.
    Changed,
    Failed(PatchError),
}

impl Service {
    pub(super) async fn merge_into_hashes(
        &self,
        batch: &WriteBatch,
        class: SpaceClass,
        conflicts: Vec<FailedPatch>,
        lock_scope: LockScope,
    ) -> Result<MergeAttempt, ServiceError> {
        match self.patch_targets(batch, &conflicts).await? {
            PatchTargets::PagedHashes => {}
            PatchTargets::NotJson => {
                return Ok(MergeAttempt::Finished(BatchWriteOutcome::PatchConflict(conflicts)));
            }
            PatchTargets::Changed => return Ok(MergeAttempt::Repeat),
        }

        let _locks = self.scheduler.lock_keys(failed_keys(batch, &conflicts)).await?;
        let mut _turn = None;
        if lock_scope == LockScope::AllNodes {
            let keys = Vec::from_iter(failed_keys(batch, &conflicts));
            _turn = self.store.take_turn(BusyKeys { changed: &keys, of_write: &keys }).await;
        }

        let mut merged = MergedBatch { items: batch.items().to_vec(), documents: Vec::new() };
        for (index, item) in failed_items(batch, &conflicts) {
            match self.merge_item(&mut merged, index, item).await? {
                MergeStep::Merged => {}
                MergeStep::Changed => return Ok(MergeAttempt::Repeat),
                MergeStep::Failed(reason) => {
                    let conflicts = vec![FailedPatch { index, reason }];
                    return Ok(MergeAttempt::Finished(BatchWriteOutcome::PatchConflict(conflicts)));
                }
            }
        }

        let merged_batch = Arc::new(with_items(batch, merged.items)?);
        match self.scheduler.write_ignoring_locks(&merged_batch, class).await? {
            BatchWriteOutcome::Applied(mut applied) => {
                report_documents(&mut applied, batch, merged.documents);
                Ok(MergeAttempt::Finished(BatchWriteOutcome::Applied(applied)))
            }
            BatchWriteOutcome::ConditionFailed(_) => Ok(MergeAttempt::Repeat),
            outcome => Ok(MergeAttempt::Finished(outcome)),
        }
    }

    /// Checks whether every failed patch has failed because its key holds a paged hash.
    async fn patch_targets(
        &self,
        batch: &WriteBatch,
        conflicts: &[FailedPatch],
    ) -> Result<PatchTargets, ServiceError> {
        for failed in conflicts {
            let item =
                batch.items().get(failed.index).ok_or_else(ServiceError::unexpected_outcome)?;
            let entry =
                self.store.read(&item.key, Projection::Header, Consistency::Linearizable).await?;
            let Some(entry) = entry else { return Ok(PatchTargets::Changed) };

            if !is_hash_head(&entry) {
                let is_json = entry.media_type.as_ref().is_some_and(MediaType::is_json);
                return Ok(if is_json { PatchTargets::Changed } else { PatchTargets::NotJson });
            }
        }

        Ok(PatchTargets::PagedHashes)
    }

    /// Computes the patch of the item at `index`, and replaces that item in `merged` with the
    /// result.
    async fn merge_item(
        &self,
        merged: &mut MergedBatch,
        index: usize,
        item: &Item,
    ) -> Result<MergeStep, ServiceError> {
        let head = self.store.read(&item.key, Projection::Full, Consistency::Linearizable).await?;
        let Some(head) = head.filter(is_hash_head) else { return Ok(MergeStep::Changed) };
        let Mutation::Patch(patch) = item.mutation.clone() else { return Ok(MergeStep::Changed) };

        // The merged item gets another condition, so the client's condition is checked here. If it
        // fails, the store reports that when the batch is repeated.
        if item.condition.is_some_and(|condition| !condition.holds(Some(&head.header))) {
            return Ok(MergeStep::Changed);
        }

        let key = item.key.clone();
        let revision = head.header.revision;
        let expiry = patch.expiry;
        let result =
            self.read_parts_of(head, move |view| patch_hash(view, key.clone(), &patch)).await?;

        // `None` means that the head changed while the parts were being read.
        match result {
            None => Ok(MergeStep::Changed),
            Some(PatchOutcome::Rejected(reason)) => Ok(MergeStep::Failed(reason)),
            Some(PatchOutcome::Patched(patched)) => {
                merged.replace_patch(index, patched, revision, expiry)?;
                Ok(MergeStep::Merged)
            }
        }
    }
}

fn failed_keys<'a>(
    batch: &'a WriteBatch,
    conflicts: &'a [FailedPatch],
) -> impl Iterator<Item = Key> {
    failed_items(batch, conflicts).map(|(_, item)| item.key.clone())
}

/// Returns the items whose patches have failed, each with its index. The caller must have checked
/// that the indexes are within the batch.
fn failed_items<'a>(
    batch: &'a WriteBatch,
    conflicts: &'a [FailedPatch],
) -> impl Iterator<Item = (usize, &'a Item)> {
    conflicts.iter().filter_map(|failed| Some((failed.index, batch.items().get(failed.index)?)))
}
