//! Makes a paged hash look like the JSON object that it was before it grew, because programs
//! already read and patch hashes over HTTP. If the object would exceed `max_value_bytes`, a read
//! returns the hash's head instead.
//!
//! A hash with field TTLs has a head even if it is small. Here and in the callers, it counts as paged.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_types::{
    CollectionKind, Consistency, Entry, Header, Key, MediaType, Projection, limits::PAGE_BYTES_MAX,
};

use super::{collection::Collection, head::CollectionHead};
use crate::{
    Caller, Service, ServiceError, TransactionView, ViewError,
    limits::{DOCUMENT_ATTEMPTS_MAX, DOCUMENT_PAGE_MS_MAX},
};

/// Returns whether an entry is the head of a paged hash.
#[inline]
pub(crate) fn is_hash_head(entry: &Entry) -> bool {
    CollectionKind::of(entry.media_type.as_ref()) == Some(CollectionKind::Hash)
}

/// Returns whether retrying to assemble a paged hash is futile, because it is too large, takes too
/// long to read or changes too often. Listings and the change feed then return the head instead of
/// the JSON object, so that one hash cannot block them.
pub(super) fn cannot_be_assembled(error: &ServiceError) -> bool {
    use RejectionReason::{Contention, ReadTimeout};
    error.is_too_large_to_read() || matches!(error.reason(), Some(Contention | ReadTimeout))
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
            let document = self.read_parts_of(current, move |view| {
                Collection::open(view, key.clone(), CollectionKind::Hash)?.document(view)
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

        self.current_document(&key, projection, consistency, u32::MAX).await
    }

    /// Returns the current entry of a hash that keeps changing. Without snapshots, it gives up
    /// after a few conflicts, so that it cannot delay a watcher's other changes for long.
    pub(crate) async fn latest_document(&self, key: &Key, projection: Projection) -> Option<Entry> {
        let retries = DOCUMENT_ATTEMPTS_MAX as u32;
        self.current_document(key, projection, Consistency::Linearizable, retries).await.ok()?
    }

    async fn current_document(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
        retries: u32,
    ) -> Result<Option<Entry>, ServiceError> {
        if projection == Projection::Header {
            let entry = self.store.read(key, Projection::Full, consistency).await?;
            return Ok(entry.map(|entry| match self.document_size(&entry) {
                Some(size) => as_document(Entry { value: None, ..entry }, size),
                None => Entry { value: None, ..entry },
            }));
        }

        let caller = Arc::clone(Caller::unrestricted());
        let keys = vec![key.clone()];
        let key = key.clone();
        let read = self.read_snapshot(caller, keys, retries, move |view| read_document(view, &key));
        Ok(read.await??)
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
        let mut bytes = 0;
        let mut last = None;

        for entry in std::mem::take(entries) {
            if last.is_some() && (bytes >= PAGE_BYTES_MAX || Instant::now() > deadline) {
                return Ok(last);
            }

            let key = entry.key.clone();
            let listed = if is_hash_head(&entry) {
                match Box::pin(self.document_of(entry.clone(), projection, consistency)).await {
                    Ok(document) => document,
                    Err(error) if cannot_be_assembled(&error) => Some(entry),
                    Err(error) if error.is_retryable() && last.is_some() => return Ok(last),
                    Err(error) if self.may_never_fit(&entry, &error) => Some(entry),
                    Err(error) => return Err(error),
                }
            } else {
                Some(entry)
            };

            // The hash may have been deleted since it was listed.
            if let Some(entry) = listed {
                bytes += entry.value.as_ref().map_or(0, Bytes::len);
                entries.push(entry);
            }
            last = Some(key);
        }
        Ok(None)
    }

    /// Returns whether a hash has failed for lack of memory that even an idle server may not have.
    /// Assembling it takes the object, two copies of its largest field and the rest of the page.
    fn may_never_fit(&self, head: &Entry, error: &ServiceError) -> bool {
        error.reason() == Some(RejectionReason::MemoryFull)
            && self.document_size(head).is_some_and(|size| size > self.budget().limit() / 4)
    }

    /// Returns the size of the JSON object if `entry` is a paged hash that can be assembled. A
    /// corrupt head cannot be assembled, so a read returns it as it is stored.
    pub(crate) fn document_size(&self, entry: &Entry) -> Option<u64> {
        let bytes = entry.value.as_ref()?;
        if !is_hash_head(entry) {
            return None;
        }

        let size = CollectionHead::decode(CollectionKind::Hash, bytes).ok()?.document_bytes()?;
        (size <= self.limits().value_bytes_max as u64).then_some(size)
    }
}

/// Reads a key, and assembles its value if it is a paged hash that is small enough.
fn read_document(view: &mut TransactionView, key: &Key) -> Result<Option<Entry>, ViewError> {
    view.get(key, Projection::Full)?;
    let Some(entry) = view.stored_entry(key).cloned() else { return Ok(None) };

    if is_hash_head(&entry)
        && let Some(document) =
            Collection::open(view, key.clone(), CollectionKind::Hash)?.document(view)?
    {
        let size = document.len() as u64;
        return Ok(Some(as_document(Entry { value: Some(document), ..entry }, size)));
    }
    Ok(Some(entry))
}

fn as_document(entry: Entry, value_len: u64) -> Entry {
    let header = Header { value_len, ..entry.header };
    Entry { header, media_type: Some(MediaType::json()), ..entry }
}
