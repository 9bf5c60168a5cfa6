//! Applies merge patches to paged hashes, which the stores cannot do.
//!
//! The patch is computed here, and written on the condition that the hash has not changed. A patch
//! that sets strings or removes fields changes only their parts. Any other patch stores the result
//! as one JSON document, because a paged hash can hold only strings. A document cannot have field
//! TTLs, so such a patch is rejected if it would drop any.
//!
//! A *paged* hash keeps its fields in hidden entries (*parts*), and the value under its key is only
//! a *head*. A batch that patches such a hash takes these steps:
//!
//! 1. The store receives the original batch, and rejects the patch with `NotJson`.
//! 2. `merge_into_hashes` checks that each rejected key holds a head, and locks those keys.
//! 3. It writes a copy of the batch, in which each such patch is a put that requires the head's
//!    revision.
//! 4. If an entry has changed in between, `finish_merges` returns to step 1, until the `lock_wait`
//!    time limit has passed.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use indexmap::IndexMap;
use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_types::{
    Applied, CollectionKind, Condition, Consistency, Edit, Entry, Expiry, FailedPatch, Item, Key,
    MediaType, Mutation, Patch, PatchError, Projection, Revision, Value, WriteBatch, escape,
    limits::BATCH_ITEMS_MAX,
};

use super::{
    collection::Collection, documents::is_hash_head, fields::FieldTtl, prefetch::MemberUse,
    save::SavedForm,
};
use crate::{
    Service, ServiceError, Session, TransactionManager, TransactionView, ViewError,
    service::BatchWriteOutcome, transactions::leader_locks::LeaderLocks,
};

/// The result of a patch.
struct PatchedHash {
    document: Value,
    /// The changes to the tree, if the hash can stay paged.
    paged: Option<PagedWrites>,
    /// Whether any field has a TTL afterward, so that the hash must not be stored as `document`.
    has_field_ttls: bool,
}

struct PagedWrites {
    head: Value,
    parts: Vec<Item>,
}

/// A copy of a batch, in which the patches of paged hashes are replaced with their results.
struct MergedBatch {
    /// The items of the original batch, followed by the changed parts.
    items: Vec<Item>,
    /// The JSON object of each patched hash, with the index of its item.
    documents: Vec<(usize, Value)>,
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

impl Session<'_> {
    /// Writes a batch that may contain patches.
    pub(crate) async fn write_with_patches(
        &self,
        batch: &Arc<WriteBatch>,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        let class = self.caller.space_class(batch);
        let mut outcome = self.write(batch, class).await?;
        if needs_merge(&outcome) {
            outcome = Box::pin(self.finish_merges(batch, class, outcome)).await?;
        }

        if let BatchWriteOutcome::Applied(applied) = &mut outcome
            && has_hash_head(applied)
        {
            Box::pin(self.assemble_patched(batch, applied)).await;
        }
        Ok(outcome)
    }
}

impl Service {
    /// Writes a batch again if its `outcome` shows that it may merge into paged hashes.
    pub(super) async fn finish_merges(
        &self,
        batch: &Arc<WriteBatch>,
        class: SpaceClass,
        mut outcome: BatchWriteOutcome,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        // The time limit starts when the first attempt has failed.
        let mut retry_deadline = None;

        while needs_merge(&outcome)
            && let BatchWriteOutcome::PatchConflict(conflicts) = outcome
        {
            let is_retry = retry_deadline.is_some();
            if let Some(merged) = self.merge_into_hashes(batch, class, conflicts, is_retry).await? {
                return Ok(merged);
            }

            let now = Instant::now();
            let deadline = *retry_deadline.get_or_insert(now + self.limits().time.lock_wait);
            if now > deadline {
                return Err(RejectionReason::Contention.into());
            }
            outcome = self.write(batch, class).await?;
        }
        Ok(outcome)
    }

    /// Performs steps 2 and 3 of the module overview once. `Some` is the final outcome for the
    /// client, which may be a rejection. `None` means that the caller must repeat the original
    /// batch, because an entry has changed or a condition has failed.
    async fn merge_into_hashes(
        &self,
        batch: &WriteBatch,
        class: SpaceClass,
        conflicts: Vec<FailedPatch>,
        is_retry: bool,
    ) -> Result<Option<BatchWriteOutcome>, ServiceError> {
        match self.patch_targets(batch, &conflicts).await? {
            PatchTargets::PagedHashes => {}
            PatchTargets::NotJson => return Ok(Some(BatchWriteOutcome::PatchConflict(conflicts))),
            PatchTargets::Changed => return Ok(None),
        }

        let manager = TransactionManager::new(self.clone());
        let keys = || failed_items(batch, &conflicts).map(|(_, item)| item.key.clone());
        let _locks = manager.lock_keys(keys()).await?;
        let mut _leader_locks = None;
        if is_retry && self.is_follower() {
            // Local locks do not stop the clients of other nodes from changing the hash, so a retry
            // also locks the keys on the leader. A follower gets here only if its leader has
            // declined the merge, as older versions do.
            _leader_locks = Some(LeaderLocks::acquire(&self.store, keys().collect()).await);
        }

        let mut merged = MergedBatch { items: batch.items().to_vec(), documents: Vec::new() };
        for (index, item) in failed_items(batch, &conflicts) {
            match self.merge_item(&mut merged, index, item).await? {
                MergeStep::Merged => {}
                MergeStep::Changed => return Ok(None),
                MergeStep::Failed(reason) => {
                    let conflict = FailedPatch { index, reason };
                    return Ok(Some(BatchWriteOutcome::PatchConflict(vec![conflict])));
                }
            }
        }

        let merged_batch = Arc::new(with_items(batch, merged.items)?);
        let outcome = self.write_ignoring_locks(&merged_batch, class.into()).await?;
        Ok(match outcome {
            BatchWriteOutcome::Applied(mut applied) => {
                report_documents(&mut applied, batch, merged.documents);
                Some(BatchWriteOutcome::Applied(applied))
            }
            BatchWriteOutcome::ConditionFailed(_) => None,
            outcome => Some(outcome),
        })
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
            Some(Err(reason)) => Ok(MergeStep::Failed(reason)),
            Some(Ok(patched)) => {
                merged.replace_patch(index, patched, revision, expiry)?;
                Ok(MergeStep::Merged)
            }
        }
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
                    self.document_at(head, Projection::Full, Consistency::Linearizable).await
                && let Ok(document) = Value::new(entry.value.unwrap_or_default(), entry.media_type)
            {
                *header = entry.header;
                *value = document;
            }
        }
    }
}

impl PatchedHash {
    const fn of_document(document: Value) -> Self {
        Self { document, paged: None, has_field_ttls: false }
    }
}

impl MergedBatch {
    /// Replaces the patch at `index` with a write that requires the head to still have `revision`.
    /// If the changed parts do not fit into the batch, it stores the hash as one JSON document.
    fn replace_patch(
        &mut self,
        index: usize,
        patched: PatchedHash,
        revision: Revision,
        expiry: Expiry,
    ) -> Result<(), ServiceError> {
        let value = match patched.paged {
            Some(paged) if self.items.len() + paged.parts.len() <= BATCH_ITEMS_MAX => {
                self.items.extend(paged.parts);
                paged.head
            }
            _ if patched.has_field_ttls => return Err(ServiceError::PatchDropsFieldTtls),
            _ => patched.document.clone(),
        };

        let item = self.items.get_mut(index).ok_or_else(ServiceError::unexpected_outcome)?;
        item.mutation = Mutation::put(value, expiry);
        item.condition = Some(Condition::Revision(revision));
        self.documents.push((index, patched.document));
        Ok(())
    }
}

/// Returns the items whose patches have failed, each with its index. The caller must have checked
/// that the indexes are within the batch.
fn failed_items<'a>(
    batch: &'a WriteBatch,
    conflicts: &'a [FailedPatch],
) -> impl Iterator<Item = (usize, &'a Item)> {
    conflicts.iter().filter_map(|failed| Some((failed.index, batch.items().get(failed.index)?)))
}

/// Turns the result of a [`MergedBatch`] into the result of the original `batch`, in which each
/// patched hash appears as its JSON object.
fn report_documents(applied: &mut Applied, batch: &WriteBatch, documents: Vec<(usize, Value)>) {
    applied.items.truncate(batch.items().len());
    for (index, document) in &documents {
        if let Some(header) = applied.items.get_mut(*index).and_then(|item| item.header.as_mut()) {
            header.value_len = document.len() as u64;
        }
    }

    if !applied.replayed {
        applied.values.extend(documents);
    }
    applied.values.sort_by_key(|(index, _)| *index);
}

/// Computes a patch without committing it. The inner error means that the patch does not apply to
/// this hash, and becomes the outcome of the batch. The outer error means that the computation
/// itself could not finish, for example because a read failed.
fn patch_hash(
    view: &mut TransactionView,
    key: Key,
    patch: &Patch,
) -> Result<Result<PatchedHash, PatchError>, ViewError> {
    let hash = Collection::open(view, key, CollectionKind::Hash)?;
    if hash.has_only_expired_fields(view)? {
        // The key has ended with its last field, so new fields must not inherit its TTL.
        return Ok(Err(PatchError::Absent));
    }

    let Some(current) = hash.document(view)? else {
        let bytes = hash.head.document_bytes().ok_or_else(|| hash.corruption())?;
        return Ok(Err(PatchError::TooLarge { bytes: bytes as usize }));
    };

    let reservation = view.reserve(patch.memory_bytes(current.len() as u64) as usize)?;
    let current = Value::new(current, Some(MediaType::json())).map_err(|_| PatchError::NotJson);
    let document = match current.and_then(|current| patch.apply(Some(current))) {
        Ok(document) => document.keeping(reservation),
        Err(reason) => return Ok(Err(reason)),
    };

    let Some(fields) = string_fields(patch) else {
        let has_field_ttls = hash.has_deadlines(view)?;
        return Ok(Ok(PatchedHash { document, paged: None, has_field_ttls }));
    };

    patch_fields(view, hash, &fields, document).map(Ok)
}

/// Sets fields, or removes those without a value. `document` is the JSON object after the patch.
fn patch_fields(
    view: &mut TransactionView,
    mut hash: Collection,
    fields: &[(Bytes, Option<Bytes>)],
    document: Value,
) -> Result<PatchedHash, ViewError> {
    let used_field_ttls = hash.uses_field_ttls();
    for (index, (field, value)) in fields.iter().enumerate() {
        hash.prefetch(view, (fields, index), |(field, _)| (field, MemberUse::Edit))?;
        match value {
            Some(value) => hash.set_field(view, field, value, FieldTtl::Persist)?,
            None => hash.remove_field(view, field)?,
        };
    }

    Ok(match hash.saved_form(view)? {
        SavedForm::Nothing => PatchedHash::of_document(json_value("{}".into())?),
        SavedForm::Document(json) => PatchedHash::of_document(json_value(json)?),
        SavedForm::Head(head) => {
            // A field that has lost its TTL has moved, so the patched object has another order.
            let reordered = if used_field_ttls { hash.document(view)? } else { None };
            let head = Value::new(head, Some(hash.kind.media_type()))
                .map_err(|_| ServiceError::unexpected_outcome())?;

            PatchedHash {
                document: reordered.map_or(Ok(document), json_value)?,
                has_field_ttls: hash.has_deadlines(view)?,
                paged: Some(PagedWrites { head, parts: view.part_writes() }),
            }
        }
    })
}

fn json_value(json: Bytes) -> Result<Value, ServiceError> {
    Value::new(json, Some(MediaType::json())).map_err(|_| ServiceError::unexpected_outcome())
}

/// Returns the fields of a merge patch, if a paged hash would show the same JSON for them.
fn string_fields(patch: &Patch) -> Option<Vec<(Bytes, Option<Bytes>)>> {
    let Edit::Merge(json) = &patch.edit else { return None };
    // Each field has at least two quotes. This bounds the memory of the parsed patch.
    if json.bytes().filter(|byte| *byte == b'"').count() > BATCH_ITEMS_MAX * 16 {
        return None;
    }

    let fields: IndexMap<String, Option<String>> = serde_json::from_str(json).ok()?;
    if fields.len() >= BATCH_ITEMS_MAX {
        return None;
    }

    let converted = fields.into_iter().map(|(field, value)| match value {
        Some(value) => Some((to_exact_bytes(&field)?, Some(to_exact_bytes(&value)?))),
        None => Some((to_exact_bytes(&field)?, None)),
    });
    converted.collect()
}

/// Unescapes a string. Returns `None` if escaping the result would give a different string.
fn to_exact_bytes(text: &str) -> Option<Bytes> {
    let bytes = Bytes::from(escape::to_bytes(text));
    let is_exact = escape::to_text(&bytes) == text;
    is_exact.then_some(bytes)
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

/// Returns a batch that contains `items` and keeps the idempotency key, request hash and receipts of
/// `batch`. The store therefore treats both batches as the same request.
fn with_items(batch: &WriteBatch, items: Vec<Item>) -> Result<WriteBatch, ServiceError> {
    let (key, hash) = batch.idempotency().cloned().unzip();
    let receipts = batch.receipts().to_vec();

    let batch = WriteBatch::new(items, key).map_err(|_| ServiceError::unexpected_outcome())?;
    let batch = batch.with_receipts(receipts);
    Ok(match hash {
        Some(hash) => batch.for_request(hash),
        None => batch,
    })
}
