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
//! `change_feed.rs` assemble the hashes of a whole page, and `snapshot_listing.rs` those of a snapshot.
//!
//! Reads omit the fields that have expired (`live_read.rs`). Only the change feed keeps them, because
//! it reports what each write has stored.

pub(super) mod change_feed;
mod field_ttl_listing;
pub(super) mod listing;
mod live_read;
pub(super) mod snapshot_listing;

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_structures::{
    Caller, Collection, CollectionHead, HeadBody, HeadExpiry, ServiceError, TransactionView,
    ViewError, write_json_string,
};
use kvstore_types::{CollectionKind, Consistency, Entry, Header, Key, MediaType, Projection};

use self::{listing::FieldTtlListing, live_read::LiveRead};
use crate::{
    Service,
    limits::{DOCUMENT_ATTEMPTS_MAX, UNLIMITED_RETRIES},
};

/// An entry as a client sees it.
pub(crate) struct VisibleEntry {
    pub(crate) entry: Entry,
    /// Whether the entry is a hash that lacks some stored fields, because they have expired.
    pub(crate) omits_fields: bool,
}

impl VisibleEntry {
    pub(crate) const fn complete(entry: Entry) -> Self {
        Self { entry, omits_fields: false }
    }
}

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
    /// Returns the document of `head` without its expired fields, or the key's current entry if the
    /// hash has changed. Returns `None` if no field remains.
    pub(crate) async fn document_of(
        &self,
        head: Entry,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<VisibleEntry>, ServiceError> {
        // Even a header needs the stored value, because the head records the document's size.
        let Some(head) = self.with_value(head, consistency).await? else { return Ok(None) };
        let key = head.key.clone();
        let read = LiveRead { key, projection, form: FieldTtlListing::Object, consistency };

        if self.head_expiry(&head) != HeadExpiry::NoField {
            return self.read_live(head, read).await;
        }
        if projection == Projection::Header {
            return Ok(Some(VisibleEntry::complete(self.without_value(head))));
        }

        match self.document_if_unchanged(head, projection, consistency).await? {
            Some(entry) => Ok(Some(VisibleEntry::complete(entry))),
            None => self.read_current(read).await,
        }
    }

    /// Like [`Self::document_if_unchanged`] for a head with its value, but omits the expired fields.
    /// It never writes, so it does not confirm their expiry.
    pub(crate) async fn live_document_if_unchanged(
        &self,
        head: Entry,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        if self.head_expiry(&head) == HeadExpiry::NoField {
            return self.document_if_unchanged(head, Projection::Full, consistency).await;
        }

        let read = LiveRead {
            key: head.key.clone(),
            projection: Projection::Full,
            form: FieldTtlListing::Object,
            consistency: Consistency::Stale,
        };
        let empty = as_document(Entry { value: Some("{}".into()), ..head.clone() }, 2);
        let visible = self.read_parts_of(head, move |view| read.run(view)).await?;
        Ok(visible.map(|visible| visible.map_or(empty, |visible| visible.entry)))
    }

    /// Returns the key's current entry if `entry` was read without its value.
    pub(super) async fn with_value(
        &self,
        entry: Entry,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        if entry.value.is_some() {
            return Ok(Some(entry));
        }
        Ok(self.store.read(&entry.key, Projection::Full, consistency).await?)
    }

    pub(super) fn head_expiry(&self, head: &Entry) -> HeadExpiry {
        let Some(bytes) = &head.value else { return HeadExpiry::NoField };
        // On PostgreSQL, the node's estimate of the store clock can be behind the latest write.
        let now = self.store_clock().max(head.header.updated_at);
        HeadExpiry::of(head.media_type.as_ref(), bytes, now)
    }

    /// Runs `read` on `head`, or on the current state if the hash has changed or if the expiry of a
    /// field must be confirmed.
    async fn read_live(
        &self,
        head: Entry,
        read: LiveRead,
    ) -> Result<Option<VisibleEntry>, ServiceError> {
        let first_read = read.clone();
        match self.read_parts_of(head, move |view| first_read.run(view)).await? {
            Some(visible) => Ok(visible),
            None => self.read_current(read).await,
        }
    }

    async fn read_current(&self, read: LiveRead) -> Result<Option<VisibleEntry>, ServiceError> {
        let caller = Arc::clone(Caller::unrestricted());
        let keys = vec![read.key.clone()];
        let read = self.read_snapshot(caller, keys, UNLIMITED_RETRIES, move |view| read.run(view));
        // The outer error comes from `read_snapshot`, and the inner error from the closure.
        Ok(read.await??)
    }

    /// Reads keys from one state of the store, even if hashes among them keep changing.
    pub(crate) async fn read_documents_together(
        &self,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<Vec<Option<VisibleEntry>>, ServiceError> {
        let form = FieldTtlListing::Object;
        let read = |key: &Key| LiveRead {
            key: key.clone(),
            projection: Projection::Full,
            form,
            consistency,
        };
        let reads: Vec<LiveRead> = keys.iter().map(read).collect();

        let caller = Arc::clone(Caller::unrestricted());
        let read_all = move |view: &mut TransactionView| {
            reads.iter().map(|read| read.run(view)).collect::<Result<_, ViewError>>()
        };
        Ok(self.read_snapshot(caller, keys.to_vec(), UNLIMITED_RETRIES, read_all).await??)
    }

    /// Returns the current entry of a hash that keeps changing. Without snapshots, it gives up
    /// after a few conflicts, so that it cannot delay a watcher's other changes for long. It also
    /// returns `None` after any error.
    async fn latest_document(&self, key: &Key, projection: Projection) -> Option<Entry> {
        if projection == Projection::Header {
            // Even a header needs the stored value, because the head records the document's size.
            let entry = self.store.read(key, Projection::Full, Consistency::Linearizable).await;
            return Some(self.without_value(entry.ok()??));
        }

        let caller = Arc::clone(Caller::unrestricted());
        let keys = vec![key.clone()];
        let key = key.clone();
        let retries = DOCUMENT_ATTEMPTS_MAX as u32;
        let read = self.read_snapshot(caller, keys, retries, move |view| read_document(view, &key));
        read.await.ok()?.ok()?
    }

    /// Replaces a head with the document at the same revision, unless the hash cannot be assembled.
    /// The document includes any expired fields. Returns `None` if the hash has changed since the
    /// head was read.
    async fn document_if_unchanged(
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
