//! Makes a paged hash look like the JSON object that it was before it grew, because programs
//! already read and patch hashes over HTTP. If the object would exceed `max_value_bytes`, a read
//! returns the hash's head instead.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_types::{
    Applied, CollectionKind, Condition, Consistency, Entry, FailedPatch, Header, Item, Key,
    MediaType, Mutation, PatchError, Projection, Value, WriteBatch, limits::PAGE_BYTES_MAX,
};

use super::{
    collection::Collection,
    head::CollectionHead,
    requests::{CollectionRequest, decode_document},
};
use crate::{
    Service, ServiceError,
    limits::{DOCUMENT_PAGE_MS_MAX, TRANSACTION_WAIT_MS_MAX},
    service::BatchWriteOutcome,
};

/// Returns whether an entry is the head of a paged hash.
#[inline]
pub(crate) fn is_hash_head(entry: &Entry) -> bool {
    CollectionKind::of(entry.media_type.as_ref()) == Some(CollectionKind::Hash)
}

/// Returns whether retrying to assemble a paged hash is futile, because it is too large, takes too
/// long to read or changes too often. Listings and the change feed then return the head instead of
/// the JSON object, so that one hash cannot block them.
pub(crate) fn cannot_be_assembled(error: &ServiceError) -> bool {
    error.is_too_large_to_read()
        || matches!(
            error.reason(),
            Some(RejectionReason::Contention | RejectionReason::ReadTimeout)
        )
}

impl Service {
    /// Replaces the head of a paged hash with its JSON object. Returns `None` if the hash has
    /// changed since the head was read.
    pub(crate) async fn document_at(
        &self,
        mut head: Entry,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        let current = self.store.read(&head.key, Projection::Full, consistency).await?;
        let Some(current) = current.filter(|entry| entry.header.revision == head.header.revision)
        else {
            return Ok(None);
        };
        let Some(size) = self.document_size(&current) else { return Ok(Some(head)) };
        if projection == Projection::Full {
            let key = head.key.clone();
            let document = self.read_unlocked(current, move |view| {
                Collection::open(view, key, CollectionKind::Hash)?.document(view)
            });
            let Some(document) = document.await? else { return Ok(None) };
            head.value = document;
        }
        Ok(Some(as_document(head, size)))
    }

    /// Like `document_at`, but returns the key's current entry if the hash has changed.
    pub(crate) async fn document_of(
        &self,
        head: Entry,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        let key = head.key.clone();
        if let Some(entry) = self.document_at(head, projection, consistency).await? {
            return Ok(Some(entry));
        }
        if projection == Projection::Full {
            let response = self.run_request(&key, CollectionRequest::Document).await?;
            if let Some(entry) = decode_document(&key, &response) {
                let size = entry.value.as_ref().map_or(0, Bytes::len) as u64;
                return Ok(Some(as_document(entry, size)));
            }
        }
        let Some(entry) = self.store.read(&key, Projection::Full, consistency).await? else {
            return Ok(None);
        };
        let value = entry.value.clone().filter(|_| projection == Projection::Full);
        match self.document_size(&entry) {
            None => Ok(Some(Entry { value, ..entry })),
            Some(size) if value.is_none() => Ok(Some(as_document(Entry { value, ..entry }, size))),
            Some(_) => Err(RejectionReason::Contention.into()),
        }
    }

    /// Replaces the heads of paged hashes in a listing. If that makes the page too large or too
    /// slow, this shortens it and returns the last key that it still covers.
    pub(crate) async fn assemble_documents(
        &self,
        entries: &mut Vec<Entry>,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Key>, ServiceError> {
        if !entries.iter().any(is_hash_head) {
            return Ok(None);
        }
        let deadline = Instant::now() + Duration::from_millis(DOCUMENT_PAGE_MS_MAX);
        let (mut bytes, mut last) = (0, None);
        for entry in std::mem::take(entries) {
            if last.is_some() && (bytes >= PAGE_BYTES_MAX || Instant::now() > deadline) {
                return Ok(last);
            }
            let key = entry.key.clone();
            let entry = match is_hash_head(&entry).then(|| entry.clone()) {
                None => Some(entry),
                Some(head) => match Box::pin(self.document_of(head, projection, consistency)).await
                {
                    Ok(document) => document,
                    Err(error) if cannot_be_assembled(&error) => Some(entry),
                    Err(error) if error.is_retryable() && last.is_some() => return Ok(last),
                    Err(error) => return Err(error),
                },
            };
            bytes += entry.as_ref().and_then(|entry| entry.value.as_ref()).map_or(0, Bytes::len);
            entries.extend(entry);
            last = Some(key);
        }
        Ok(None)
    }

    /// Writes a batch that may contain patches. The store cannot merge into a paged hash, so such a
    /// patch is computed here and stored as a JSON object, on the condition that the hash has not
    /// changed.
    pub(crate) async fn write_with_patches(
        &self,
        batch: &Arc<WriteBatch>,
    ) -> Result<BatchWriteOutcome, ServiceError> {
        let mut deadline = None;
        loop {
            let conflicts = match self.write(batch).await? {
                BatchWriteOutcome::PatchConflict(conflicts)
                    if conflicts.iter().all(|item| item.reason == PatchError::NotJson) =>
                {
                    conflicts
                }
                BatchWriteOutcome::Applied(mut applied) if has_hash_head(&applied) => {
                    Box::pin(self.assemble_patched(batch, &mut applied)).await;
                    return Ok(BatchWriteOutcome::Applied(applied));
                }
                outcome => return Ok(outcome),
            };
            if let Some(outcome) = Box::pin(self.merge_into_hashes(batch, conflicts)).await? {
                return Ok(outcome);
            }
            let wait = Duration::from_millis(TRANSACTION_WAIT_MS_MAX);
            if Instant::now() > *deadline.get_or_insert_with(|| Instant::now() + wait) {
                return Err(RejectionReason::Contention.into());
            }
        }
    }

    /// Makes one attempt. Returns `None` if an entry has changed and the batch must be repeated.
    async fn merge_into_hashes(
        &self,
        batch: &WriteBatch,
        conflicts: Vec<FailedPatch>,
    ) -> Result<Option<BatchWriteOutcome>, ServiceError> {
        let (mut items, mut values) = (batch.items().to_vec(), Vec::new());
        let consistency = Consistency::Linearizable;
        for &FailedPatch { index, .. } in &conflicts {
            let item = items.get_mut(index).ok_or_else(ServiceError::unexpected_outcome)?;
            let head = self.store.read(&item.key, Projection::Header, consistency).await?;
            let is_json = |entry: &Entry| entry.media_type.as_ref().is_some_and(MediaType::is_json);
            let entry = match head {
                Some(head) if is_hash_head(&head) => {
                    self.document_of(head, Projection::Full, consistency).await?
                }
                Some(head) if is_json(&head) => None,
                head => head,
            };
            let holds = |entry: &Entry| item.condition.is_none_or(|c| c.holds(Some(&entry.header)));
            let Some(entry) = entry.filter(holds) else { return Ok(None) };
            let (Mutation::Patch(patch), true) = (item.mutation.clone(), is_json(&entry)) else {
                return Ok(Some(BatchWriteOutcome::PatchConflict(conflicts)));
            };
            let (revision, expiry) = (entry.header.revision, patch.expiry);
            let reservation = self.reserve(patch.memory_bytes(entry.header.value_len))?;
            let merge = tokio::task::spawn_blocking(move || {
                let current = Value::new(entry.value.unwrap_or_default(), entry.media_type);
                patch.apply(Some(current.map_err(|_| PatchError::NotJson)?))
            });
            let value = match merge.await.map_err(|e| RejectionReason::StoreFailed.caused_by(e))? {
                Ok(value) => value.keeping(reservation),
                Err(reason) => {
                    let conflict = FailedPatch { index, reason };
                    return Ok(Some(BatchWriteOutcome::PatchConflict(vec![conflict])));
                }
            };
            item.mutation = Mutation::put(value.clone(), expiry);
            item.condition = Some(Condition::Revision(revision));
            values.push((index, value));
        }
        Ok(match self.write(&Arc::new(with_items(batch, items)?)).await? {
            BatchWriteOutcome::Applied(mut applied) => {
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

    /// Returns the size of the JSON object if `entry` is a paged hash that can be assembled.
    pub(crate) fn document_size(&self, entry: &Entry) -> Option<u64> {
        let bytes = entry.value.as_ref().filter(|_| is_hash_head(entry))?;
        let size = CollectionHead::decode(CollectionKind::Hash, bytes).ok()?.paged()?.bytes + 1;
        (size <= self.limits().value_bytes_max as u64).then_some(size)
    }
}

fn as_document(entry: Entry, value_len: u64) -> Entry {
    let header = Header { value_len, ..entry.header };
    Entry { header, media_type: Some(MediaType::json()), ..entry }
}

fn has_hash_head(applied: &Applied) -> bool {
    let kind = |value: &Value| CollectionKind::of(value.media_type.as_ref());
    applied.values.iter().any(|(_, value)| kind(value) == Some(CollectionKind::Hash))
}

/// Returns a batch that contains `items` and keeps the idempotency key and request hash of `batch`.
/// The store therefore treats both batches as the same request.
fn with_items(batch: &WriteBatch, items: Vec<Item>) -> Result<WriteBatch, ServiceError> {
    let (key, hash) = batch.idempotency().cloned().unzip();
    let batch = WriteBatch::new(items, key).map_err(|_| ServiceError::unexpected_outcome())?;
    Ok(match hash {
        Some(hash) => batch.for_request(hash),
        None => batch,
    })
}
