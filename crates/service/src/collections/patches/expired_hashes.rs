//! Writes a client's batch as if the hashes whose fields have all expired were missing. The store
//! does not know about fields, so it finds such a hash until the hash is reclaimed.
//!
//! An item for such a hash is replaced with one that has the same effect as on a missing key, and
//! that requires the head's revision. The hash is not deleted first, because its fields must be able
//! to return after a wrong clock unless the batch is applied.
//!
//! Finding these hashes takes a read. It precedes the write only during probation, when they stay
//! for an hour. Otherwise, it follows a rejection that such a hash can have caused.

use std::sync::Arc;

use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_structures::{
    Collection, ServiceError,
    limits::{INLINE_HEAD_BYTES_MAX, RETAINED_READ_KEYS_MAX},
};
use kvstore_types::{
    Applied, CollectionKind, Condition, Consistency, Edit, Entry, Expiry, FailedCondition,
    FailedPatch, Item, Key, Kind, Mutation, Patch, PatchError, Revision, WriteBatch,
};

use super::merged_batch::with_items;
use crate::{
    Session,
    collections::documents::is_hash_head,
    limits::{DOCUMENT_ATTEMPTS_MAX, EXPIRING_HEAD_BYTES_MIN},
    scheduler::writes::BatchWriteOutcome,
};

/// No entry has this revision.
const NEVER_HOLDS: Condition = Condition::Revision(Revision(0));

/// The items of a batch whose keys count as missing.
#[derive(Default)]
struct MissingKeys {
    /// The index of each item whose key holds an expired hash, with the revision of its head.
    expired: Vec<(usize, Revision)>,
    /// Whether the store has no entry for some other key.
    is_any_absent: bool,
}

impl Session<'_> {
    /// Writes the batch of a client, which may contain patches.
    pub(crate) async fn write_request(
        &self,
        batch: &Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        let mut rejection = None;
        if !self.may_retain_fields() {
            let outcome = self.write_with_patches(batch, class).await?;
            if suspects(batch, &outcome).is_empty() {
                return Ok(outcome);
            }
            rejection = Some(outcome);
        }
        Box::pin(self.write_over_expired_hashes(batch, class, rejection)).await
    }

    /// Checks the items that `rejection` names, or all items if the batch has not been tried yet.
    async fn write_over_expired_hashes(
        &self,
        batch: &Arc<WriteBatch>,
        class: SpaceClass,
        mut rejection: Option<BatchWriteOutcome>,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        let indexes = match &rejection {
            Some(outcome) => suspects(batch, outcome),
            None => (0..batch.items().len()).collect(),
        };

        for _ in 0..DOCUMENT_ATTEMPTS_MAX {
            let MissingKeys { expired, is_any_absent } = self.missing_keys(batch, &indexes).await?;
            let rejection = rejection.take();
            if expired.is_empty() {
                return match rejection {
                    // A key that is absent now may have been reclaimed since the rejection.
                    Some(outcome) if !is_any_absent => Ok(outcome),
                    _ => self.write_with_patches(batch, class).await,
                };
            }

            if let Some(outcome) = self.write_replaced(batch, class, &expired).await? {
                return Ok(outcome);
            }
        }
        Err(RejectionReason::Contention.into())
    }

    async fn missing_keys(
        &self,
        batch: &WriteBatch,
        indexes: &[usize],
    ) -> Result<MissingKeys, ServiceError> {
        let mut missing = MissingKeys::default();
        for indexes in indexes.chunks(RETAINED_READ_KEYS_MAX) {
            let items = indexes.iter().filter_map(|index| batch.items().get(*index));
            let keys: Vec<Key> = items.map(|item| item.key.clone()).collect();
            let read =
                self.store.read_values_and_headers(&keys, 0, Consistency::Linearizable).await?;

            for (index, entry) in indexes.iter().zip(read.value) {
                missing.is_any_absent |= entry.is_none();
                if let Some(head) = entry.filter(is_hash_head)
                    && let Some(revision) = self.revision_if_expired(head).await?
                {
                    missing.expired.push((*index, revision));
                }
            }
        }
        Ok(missing)
    }

    /// Returns the revision of a hash if all of its fields have expired.
    async fn revision_if_expired(&self, head: Entry) -> Result<Option<Revision>, ServiceError> {
        let Some(head) = self.with_value(head, Consistency::Linearizable).await? else {
            return Ok(None);
        };
        if !self.head_expiry(&head).may_cover_all_fields() {
            return Ok(None);
        }

        let key = head.key.clone();
        let revision = head.header.revision;
        let is_expired = self.read_parts_of(head, move |view| {
            Collection::open(view, key.clone(), CollectionKind::Hash)?.has_only_expired_fields(view)
        });
        Ok((is_expired.await? == Some(true)).then_some(revision))
    }

    /// Writes the batch with other items for the `expired` hashes. Returns `None` if one of these
    /// hashes has changed.
    async fn write_replaced(
        &self,
        batch: &WriteBatch,
        class: SpaceClass,
        expired: &[(usize, Revision)],
    ) -> Result<Option<BatchWriteOutcome>, ServiceError> {
        let mut items = batch.items().to_vec();
        let mut conflicts = Vec::new();
        for &(index, revision) in expired {
            let item = items.get_mut(index).ok_or_else(ServiceError::unexpected_outcome)?;
            if let Err(reason) = replace_item(item, revision) {
                conflicts.push(FailedPatch { index, reason });
            }
        }
        if !conflicts.is_empty() {
            return Ok(Some(BatchWriteOutcome::PatchConflict(conflicts)));
        }

        let replaced = Arc::new(with_items(batch, items)?);
        let mut outcome = self.write_with_patches(&replaced, class).await?;
        match &mut outcome {
            BatchWriteOutcome::Applied(applied) if !applied.replayed => {
                for (index, _) in expired {
                    report_as_missing(applied, *index, batch, &replaced);
                }
                applied.values.sort_by_key(|(index, _)| *index);
            }
            BatchWriteOutcome::ConditionFailed(failed) => {
                for FailedCondition { index, current } in failed {
                    let position = expired.binary_search_by_key(index, |(index, _)| *index);
                    let Some((_, revision)) = position.ok().and_then(|at| expired.get(at)) else {
                        continue;
                    };
                    if current.take().map(|header| header.revision) != Some(*revision) {
                        return Ok(None);
                    }
                }
            }
            _ => {}
        }
        Ok(Some(outcome))
    }
}

/// Returns the indexes of the items that the store may have rejected only because of an expired
/// hash. A header has no media type, so only the size can rule out a head.
#[inline]
fn suspects(batch: &WriteBatch, outcome: &BatchWriteOutcome) -> Vec<usize> {
    let head_sizes = EXPIRING_HEAD_BYTES_MIN as u64..=INLINE_HEAD_BYTES_MAX as u64;
    let is_suspect_condition = |failed: &&FailedCondition| {
        let condition = batch.items().get(failed.index).and_then(|item| item.condition);
        condition.is_some_and(|condition| condition.holds(None))
            && failed.current.is_some_and(|header| head_sizes.contains(&header.value_len))
    };
    // An increment is the only patch that succeeds on a missing key.
    let is_suspect_patch = |failed: &&FailedPatch| {
        let mutation = batch.items().get(failed.index).map(|item| &item.mutation);
        matches!(mutation, Some(Mutation::Patch(patch)) if patch.edit.increment().is_some())
    };

    match outcome {
        BatchWriteOutcome::ConditionFailed(failed) => {
            failed.iter().filter(is_suspect_condition).map(|failed| failed.index).collect()
        }
        BatchWriteOutcome::PatchConflict(failed) => {
            failed.iter().filter(is_suspect_patch).map(|failed| failed.index).collect()
        }
        BatchWriteOutcome::Applied(_) | BatchWriteOutcome::Unchanged => Vec::new(),
    }
}

/// Makes an item act on the head with this revision as it would on a missing key.
fn replace_item(item: &mut Item, revision: Revision) -> Result<(), PatchError> {
    // The batch is still submitted, because the store must recognize a retry.
    if item.condition.is_some_and(|condition| !condition.holds(None)) {
        item.condition = Some(NEVER_HOLDS);
        return Ok(());
    }

    item.condition = Some(Condition::Revision(revision));
    match &item.mutation {
        Mutation::Update { value } => {
            item.mutation = Mutation::Put { value: value.clone(), ttl: None };
        }
        Mutation::Patch(patch) => {
            let ttl = match patch {
                Patch { edit: Edit::IncrementFor { initial_ttl, .. }, .. } => Some(*initial_ttl),
                Patch { expiry: Expiry::Set(ttl), .. } => *ttl,
                Patch { expiry: Expiry::Keep, .. } => None,
            };
            item.mutation = Mutation::Put { value: patch.apply(None)?, ttl };
        }
        _ => {}
    }
    Ok(())
}

/// Turns the result of a replaced item into that of the original item on a missing key.
fn report_as_missing(
    applied: &mut Applied,
    index: usize,
    original: &WriteBatch,
    replaced: &WriteBatch,
) {
    if let Some(outcome) = applied.items.get_mut(index) {
        outcome.kind = match outcome.kind {
            Kind::Updated => Kind::Created,
            Kind::Deleted => Kind::Missing,
            kind => kind,
        };
    }

    let mutations = [original, replaced].map(|batch| Some(&batch.items().get(index)?.mutation));
    if let [Some(Mutation::Patch(_)), Some(Mutation::Put { value, .. })] = mutations {
        applied.values.push((index, value.clone()));
    }
}
