//! Makes a hash look like the JSON object that it was before it grew, because programs already read
//! and patch hashes over HTTP. That object is the hash's *document*. A hash is stored in one of
//! three forms:
//!
//! - A small hash without field TTLs is stored as its document, which needs no conversion.
//! - A small hash with field TTLs has an inline head.
//! - A large hash has a paged head.
//!
//! To *assemble* a hash is to build the document from either kind of head. If the document would
//! exceed `max_value_bytes`, a read returns the head instead.
//!
//! This file assembles one hash. If its head has changed in the meantime, the hash's current state
//! is read from a snapshot, and the result is `None` if the key no longer exists. `listing.rs` and
//! `change_feed.rs` assemble the hashes of a whole page.

pub(super) mod change_feed;
mod field_ttl_listing;
pub(super) mod listing;

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_types::{CollectionKind, Consistency, Entry, Header, Key, MediaType, Projection};

use super::{
    collection::Collection,
    element::write_json_string,
    head::{CollectionHead, HeadBody},
};
use crate::{
    Caller, Service, ServiceError, TransactionView, ViewError,
    limits::{DOCUMENT_ATTEMPTS_MAX, UNLIMITED_RETRIES},
};

/// Returns whether an entry is the inline or paged head of a hash.
#[inline]
pub(crate) fn is_hash_head(entry: &Entry) -> bool {
    CollectionKind::of(entry.media_type.as_ref()) == Some(CollectionKind::Hash)
}

/// Returns whether retrying to assemble a hash is futile, because it is too large, takes too
/// long to read or changes too often. Listings and the change feed then return the head instead of
/// the JSON object, so that one hash cannot block them.
fn cannot_be_assembled(error: &ServiceError) -> bool {
    use RejectionReason::{Contention, ReadTimeout};
    error.is_too_large_to_read() || matches!(error.reason(), Some(Contention | ReadTimeout))
}

impl Service {
    /// Returns the document of `head`, or the key's current entry if the hash has changed.
    pub(crate) async fn document_of(
        &self,
        head: Entry,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        let key = head.key.clone();
        if let Some(entry) = self.document_if_unchanged(head, projection, consistency).await? {
            return Ok(Some(entry));
        }

        self.current_document(&key, projection, consistency, UNLIMITED_RETRIES).await
    }

    /// Returns the current entry of a hash that keeps changing. Without snapshots, it gives up
    /// after a few conflicts, so that it cannot delay a watcher's other changes for long. It also
    /// returns `None` after any error.
    async fn latest_document(&self, key: &Key, projection: Projection) -> Option<Entry> {
        let retries = DOCUMENT_ATTEMPTS_MAX as u32;
        self.current_document(key, projection, Consistency::Linearizable, retries).await.ok()?
    }

    /// Replaces a head with the document at the same revision, unless the hash cannot be assembled.
    /// Returns `None` if the hash has changed since the head was read.
    pub(crate) async fn document_if_unchanged(
        &self,
        mut head: Entry,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        if projection == Projection::Full
            && let Some(document) = self.inline_document(&head)
        {
            let size = document.len() as u64;
            return Ok(Some(as_document(Entry { value: Some(document), ..head }, size)));
        }

        // `head` may lack its value, so it is read again.
        let current = self.store.read(&head.key, Projection::Full, consistency).await?;
        let Some(current) = current.filter(|entry| entry.header.revision == head.header.revision)
        else {
            return Ok(None);
        };

        // A hash that is corrupt or too large for one value is returned as its head.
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

    /// Returns the JSON object of an inline head, which takes no further read. The object is
    /// smaller than the head, so the memory that the caller has reserved for the head covers it.
    fn inline_document(&self, entry: &Entry) -> Option<Bytes> {
        let HeadBody::Inline(elements) = decode_hash_head(entry)?.body else { return None };

        let mut json = Vec::with_capacity(elements.text().len());
        for index in 0..elements.len() {
            let element = elements.get(CollectionKind::Hash, index)?;
            let (field, value) = element.field_and_value()?;
            json.push(if index == 0 { b'{' } else { b',' });
            write_json_string(field, &mut json);
            json.push(b':');
            write_json_string(value, &mut json);
        }
        json.push(b'}');

        let is_usable = elements.len() > 0 && json.len() <= self.limits().value_bytes_max;
        is_usable.then(|| json.into())
    }

    async fn current_document(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
        retries: u32,
    ) -> Result<Option<Entry>, ServiceError> {
        if projection == Projection::Header {
            // Even a header needs the stored value, because the head records the document's size.
            let entry = self.store.read(key, Projection::Full, consistency).await?;
            return Ok(entry.map(|entry| self.without_value(entry)));
        }

        let caller = Arc::clone(Caller::unrestricted());
        let keys = vec![key.clone()];
        let key = key.clone();
        let read = self.read_snapshot(caller, keys, retries, move |view| read_document(view, &key));
        // The outer error comes from `read_snapshot`, and the inner error from the closure.
        Ok(read.await??)
    }

    /// Removes an entry's value. A hash gets the size and the media type of its JSON object.
    fn without_value(&self, entry: Entry) -> Entry {
        match self.document_size(&entry) {
            Some(size) => as_document(Entry { value: None, ..entry }, size),
            None => Entry { value: None, ..entry },
        }
    }

    /// Returns the size of the JSON object if `entry` is a head that can be assembled. A
    /// corrupt head cannot be assembled, so a read returns it as it is stored.
    pub(crate) fn document_size(&self, entry: &Entry) -> Option<u64> {
        let size = decode_hash_head(entry)?.body.document_bytes()?;
        (size <= self.limits().value_bytes_max as u64).then_some(size)
    }
}

/// Reads a key, and assembles its value if it is a paged hash that is small enough.
fn read_document(view: &mut TransactionView, key: &Key) -> Result<Option<Entry>, ViewError> {
    // The read loads the entry into the view, where `stored_entry` finds it with its header.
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

/// Returns `None` unless the entry's value is the valid head of a hash.
fn decode_hash_head(entry: &Entry) -> Option<CollectionHead> {
    let bytes = entry.value.as_ref()?;
    if !is_hash_head(entry) {
        return None;
    }

    CollectionHead::decode(CollectionKind::Hash, bytes).ok()
}

fn as_document(entry: Entry, value_len: u64) -> Entry {
    let header = Header { value_len, ..entry.header };
    Entry { header, media_type: Some(MediaType::json()), ..entry }
}
