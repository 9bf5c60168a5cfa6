//! Applies merge patches to paged hashes, which the stores cannot do.
//!
//! The patch is computed here, and written on the condition that the hash has not changed. A patch
//! that sets strings or removes fields changes only their parts. Any other patch stores the result
//! as one JSON document, because a paged hash can hold only strings.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use indexmap::IndexMap;
use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_types::{
    Applied, CollectionKind, Condition, Consistency, Edit, Entry, FailedPatch, Item, Key,
    MediaType, Mutation, Patch, PatchError, Projection, Value, WriteBatch, escape,
    limits::BATCH_ITEMS_MAX,
};

use super::{collection::Collection, documents::is_hash_head, prefetch::MemberUse};
use crate::{
    Service, ServiceError, Session, TransactionManager, TransactionView, ViewError,
    service::BatchWriteOutcome, transactions::leader_locks::LeaderLocks,
};

/// The result of a patch.
struct PatchedHash {
    document: Value,
    /// The new head and the changed parts, if the hash can stay paged.
    paged: Option<(Value, Vec<Item>)>,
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
        let mut deadline = None;
        while needs_merge(&outcome)
            && let BatchWriteOutcome::PatchConflict(conflicts) = outcome
        {
            let is_retry = deadline.is_some();
            if let Some(merged) = self.merge_into_hashes(batch, class, conflicts, is_retry).await? {
                return Ok(merged);
            }

            let wait = self.limits().time.lock_wait;
            if Instant::now() > *deadline.get_or_insert_with(|| Instant::now() + wait) {
                return Err(RejectionReason::Contention.into());
            }
            outcome = self.write(batch, class).await?;
        }
        Ok(outcome)
    }

    /// Makes one attempt. Returns `None` if an entry has changed and the batch must be repeated.
    async fn merge_into_hashes(
        &self,
        batch: &WriteBatch,
        class: SpaceClass,
        conflicts: Vec<FailedPatch>,
        is_retry: bool,
    ) -> Result<Option<BatchWriteOutcome>, ServiceError> {
        let (mut items, mut values) = (batch.items().to_vec(), Vec::new());
        let consistency = Consistency::Linearizable;
        let patched = || {
            conflicts
                .iter()
                .filter_map(|failed| Some((failed.index, batch.items().get(failed.index)?)))
        };
        for (_, item) in patched() {
            match self.store.read(&item.key, Projection::Header, consistency).await? {
                Some(head) if is_hash_head(&head) => {}
                Some(entry) if !entry.media_type.as_ref().is_some_and(MediaType::is_json) => {
                    return Ok(Some(BatchWriteOutcome::PatchConflict(conflicts)));
                }
                _ => return Ok(None),
            }
        }

        let manager = TransactionManager::new(self.clone());
        let keys = || patched().map(|(_, item)| item.key.clone());
        let _locks = manager.lock_keys(keys()).await?;
        let mut _leader_locks = None;
        if is_retry && self.is_follower() {
            // A follower gets here only if its leader has declined the merge, as older versions do.
            _leader_locks = Some(LeaderLocks::acquire(&self.store, keys().collect()).await);
        }
        for (index, item) in patched() {
            let head = self.store.read(&item.key, Projection::Full, consistency).await?;
            let holds = |head: &Entry| item.condition.is_none_or(|c| c.holds(Some(&head.header)));
            let (Some(head), Mutation::Patch(patch)) =
                (head.filter(is_hash_head).filter(holds), item.mutation.clone())
            else {
                return Ok(None);
            };
            let (key, revision, expiry) = (item.key.clone(), head.header.revision, patch.expiry);
            let result =
                self.read_parts_of(head, move |view| patch_hash(view, key.clone(), &patch));
            let PatchedHash { document, paged } = match result.await? {
                None => return Ok(None),
                Some(Ok(result)) => result,
                Some(Err(reason)) => {
                    let conflict = FailedPatch { index, reason };
                    return Ok(Some(BatchWriteOutcome::PatchConflict(vec![conflict])));
                }
            };
            let (value, parts) = paged
                .filter(|(_, parts)| items.len() + parts.len() <= BATCH_ITEMS_MAX)
                .unwrap_or_else(|| (document.clone(), Vec::new()));
            items.extend(parts);
            let item = items.get_mut(index).ok_or_else(ServiceError::unexpected_outcome)?;
            item.mutation = Mutation::put(value, expiry);
            item.condition = Some(Condition::Revision(revision));
            values.push((index, document));
        }
        let claim = class.into();
        Ok(match self.write_ignoring_locks(&Arc::new(with_items(batch, items)?), claim).await? {
            BatchWriteOutcome::Applied(mut applied) => {
                applied.items.truncate(batch.items().len());
                for (index, document) in &values {
                    if let Some(header) =
                        applied.items.get_mut(*index).and_then(|item| item.header.as_mut())
                    {
                        header.value_len = document.len() as u64;
                    }
                }
                applied.values.extend(values.into_iter().filter(|_| !applied.replayed));
                applied.values.sort_by_key(|(index, _)| *index);
                Some(BatchWriteOutcome::Applied(applied))
            }
            BatchWriteOutcome::ConditionFailed(_) => None,
            outcome => Some(outcome),
        })
    }

    /// Replaces the heads of paged hashes in a write's results with their JSON objects. A patch
    /// returns such a head if it changes only the expiry. The write has been applied, so a hash
    /// that cannot be assembled keeps its head.
    async fn assemble_patched(&self, batch: &WriteBatch, applied: &mut Applied) {
        for (index, value) in &mut applied.values {
            let stored = applied.items.get_mut(*index).and_then(|item| item.header.as_mut());
            let Some((item, header)) = batch.items().get(*index).zip(stored) else { continue };
            let head = Entry::new(item.key.clone(), *header, value.clone());
            if is_hash_head(&head)
                && let Ok(Some(entry)) =
                    self.document_at(head, Projection::Full, Consistency::Linearizable).await
                && let Ok(document) = Value::new(entry.value.unwrap_or_default(), entry.media_type)
            {
                (*header, *value) = (entry.header, document);
            }
        }
    }
}

/// Computes a patch without committing it.
fn patch_hash(
    view: &mut TransactionView,
    key: Key,
    patch: &Patch,
) -> Result<Result<PatchedHash, PatchError>, ViewError> {
    let mut hash = Collection::open(view, key, CollectionKind::Hash)?;
    let Some(current) = hash.document(view)? else {
        let bytes = hash.paged_bytes().unwrap_or(0) as usize + 1;
        return Ok(Err(PatchError::TooLarge { bytes }));
    };

    let reservation = view.reserve(patch.memory_bytes(current.len() as u64) as usize)?;
    let current = Value::new(current, Some(MediaType::json())).map_err(|_| PatchError::NotJson);
    let document = match current.and_then(|current| patch.apply(Some(current))) {
        Ok(document) => document.keeping(reservation),
        Err(reason) => return Ok(Err(reason)),
    };

    let Some(fields) = string_fields(patch) else {
        return Ok(Ok(PatchedHash { document, paged: None }));
    };
    for (index, (field, value)) in fields.iter().enumerate() {
        hash.prefetch(view, (&fields, index), |(field, _)| (field, MemberUse::Edit))?;
        match value {
            Some(value) => hash.set_field(view, field, value)?,
            None => hash.remove_member(view, field)?,
        };
    }
    let head = Value::new(hash.head.encode(hash.kind), Some(hash.kind.media_type()));
    let paged = head.ok().filter(|_| !hash.is_empty()).map(|head| (head, view.part_writes()));
    Ok(Ok(PatchedHash { document, paged }))
}

/// Returns the fields of a merge patch, if a paged hash would show the same JSON for them.
fn string_fields(patch: &Patch) -> Option<Vec<(Bytes, Option<Bytes>)>> {
    let Edit::Merge(json) = &patch.edit else { return None };
    // Each field has at least two quotes. This bounds the memory of the parsed patch.
    if json.bytes().filter(|byte| *byte == b'"').count() > BATCH_ITEMS_MAX * 16 {
        return None;
    }

    let fields: IndexMap<String, Option<String>> = serde_json::from_str(json).ok()?;
    let to_bytes = |text: String| {
        Some(Bytes::from(escape::to_bytes(&text))).filter(|bytes| escape::to_text(bytes) == text)
    };
    let convert = |(field, value): (String, Option<String>)| match value {
        Some(value) => Some((to_bytes(field)?, Some(to_bytes(value)?))),
        None => Some((to_bytes(field)?, None)),
    };
    (fields.len() < BATCH_ITEMS_MAX).then(|| fields.into_iter().map(convert).collect())?
}

/// To a store, the head of a paged hash is a value that is not JSON.
fn needs_merge(outcome: &BatchWriteOutcome) -> bool {
    let BatchWriteOutcome::PatchConflict(conflicts) = outcome else { return false };
    conflicts.iter().all(|item| item.reason == PatchError::NotJson)
}

fn has_hash_head(applied: &Applied) -> bool {
    let kind = |value: &Value| CollectionKind::of(value.media_type.as_ref());
    applied.values.iter().any(|(_, value)| kind(value) == Some(CollectionKind::Hash))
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
