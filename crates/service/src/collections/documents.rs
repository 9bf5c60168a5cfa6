//! Makes a paged hash look like the JSON object that it was before it grew, because programs
//! already read and patch hashes over HTTP.
//!
//! A hash is stored in one of three forms:
//!
//! - A small hash without field TTLs is a JSON object, which needs no conversion.
//! - A small hash with field TTLs is an *inline head*, a value that contains the fields.
//! - A large hash is a *paged head*, a value that names a separately stored tree of the fields.
//!
//! Here and in the callers, "paged hash" covers both kinds of head. To *assemble* a hash is to
//! build its JSON object, which is also called its *document*. If the object would exceed
//! `max_value_bytes`, a read returns the head instead.
//!
//! A field's *deadline* is the time at which its TTL ends. A hash can change between the read of
//! its head and the read of its tree, and the entry points differ in how they react:
//!
//! - `document_at` gives up and returns `None`.
//! - `document_of` reads the key's current entry instead, so its `None` means that the key is gone.
//! - `latest_document` starts from the current entry, and returns `None` after any error too.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_types::{
    CollectionKind, Consistency, Entry, Header, Key, MediaType, Projection, limits::PAGE_BYTES_MAX,
};

use super::{
    collection::Collection,
    element::write_json_string,
    head::{CollectionHead, HeadBody},
};
use crate::{
    Caller, Service, ServiceError, TransactionView, ViewError,
    limits::{DOCUMENT_ATTEMPTS_MAX, DOCUMENT_PAGE_MS_MAX},
};

/// A retry count with which a read is repeated for as long as its keys change during the read.
const UNLIMITED_RETRIES: u32 = u32::MAX;

/// The form in which a listing returns a hash that has field TTLs.
#[derive(Clone, Copy)]
pub(crate) enum FieldTtlListing {
    Object,
    /// The entry has the hash's head as its value, whatever the projection.
    Head,
}

/// The result of assembling one hash of a listing.
enum ListedHash {
    /// The entry to list. It is the head if the hash cannot be assembled.
    Entry(Entry),
    /// The hash has been deleted since it was listed.
    Deleted,
    /// The page ends before the hash, so that the next page can try again.
    Postponed,
}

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
    /// Replaces the head of a paged hash with its JSON object, at the revision of that head. `head`
    /// may lack its value, so the key is read again unless `head` already contains the fields.
    /// Returns `None` if the hash has changed since the head was read.
    pub(crate) async fn document_at(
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

    /// Like `document_of`, but returns the head, with its value, if a field has a TTL. The object
    /// and that decision come from the same state of the hash.
    ///
    /// An inline head shows exactly whether a field has a deadline. A paged head shows only whether
    /// the hash has recently used field TTLs, and only its tree has the exact answer:
    ///
    /// | The head shows | `Projection::Header` | `Projection::Full` |
    /// |---|---|---|
    /// | No deadline | The object's header | The object |
    /// | A deadline (inline) | The head | The head |
    /// | A possible deadline (paged) | The head | The head or the object, as the tree decides |
    async fn document_unless_field_ttls(
        &self,
        listed: Entry,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        let key = listed.key.clone();
        // The decision needs the head's value, which a listing of headers does not include.
        let entry = match projection {
            Projection::Full => Some(listed),
            Projection::Header => self.store.read(&key, Projection::Full, consistency).await?,
        };
        let Some(entry) = entry else { return Ok(None) };

        let head = decode_hash_head(&entry);
        let may_have_deadlines = head.as_ref().is_some_and(may_have_deadlines);
        let is_inline = head.is_some_and(|head| head.paged().is_none());

        // A listing without values does not read the tree, so it assumes that a deadline exists.
        if may_have_deadlines && (is_inline || projection == Projection::Header) {
            return Ok(Some(entry));
        }
        if projection == Projection::Header {
            return Ok(Some(self.without_value(entry)));
        }

        if !may_have_deadlines
            && let Some(document) = self.document_at(entry, projection, consistency).await?
        {
            return Ok(Some(document));
        }

        // Either the tree has to be checked for deadlines, or the hash has changed since it was
        // listed.
        let caller = Arc::clone(Caller::unrestricted());
        let keys = vec![key.clone()];
        let read = self.read_snapshot(caller, keys, UNLIMITED_RETRIES, move |view| {
            read_document_unless_field_ttls(view, &key)
        });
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

        self.current_document(&key, projection, consistency, UNLIMITED_RETRIES).await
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
            return Ok(entry.map(|entry| self.without_value(entry)));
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
        self.assemble_hashes(entries, projection, consistency, FieldTtlListing::Object).await
    }

    /// Like `assemble_documents`, with a choice of the form of the hashes that have field TTLs.
    pub(crate) async fn assemble_hashes(
        &self,
        entries: &mut Vec<Entry>,
        projection: Projection,
        consistency: Consistency,
        form: FieldTtlListing,
    ) -> Result<Option<Key>, ServiceError> {
        if !entries.iter().any(is_hash_head) {
            return Ok(None);
        }

        let deadline = Instant::now() + Duration::from_millis(DOCUMENT_PAGE_MS_MAX);
        let mut bytes = 0;
        let mut last_key = None;

        for entry in std::mem::take(entries) {
            // A page always covers its first key, so that a listing makes progress.
            let may_end_page = last_key.is_some();
            if may_end_page && (bytes >= PAGE_BYTES_MAX || Instant::now() > deadline) {
                return Ok(last_key);
            }

            let key = entry.key.clone();
            let listed = if is_hash_head(&entry) {
                Box::pin(self.assemble_listed(entry, projection, consistency, form, may_end_page))
                    .await?
            } else {
                ListedHash::Entry(entry)
            };

            match listed {
                ListedHash::Entry(entry) => {
                    bytes += entry.value.as_ref().map_or(0, Bytes::len);
                    entries.push(entry);
                }
                ListedHash::Deleted => {}
                ListedHash::Postponed => return Ok(last_key),
            }
            last_key = Some(key);
        }
        Ok(None)
    }

    /// Assembles one hash of a listing, and decides how the listing continues if that fails.
    async fn assemble_listed(
        &self,
        head: Entry,
        projection: Projection,
        consistency: Consistency,
        form: FieldTtlListing,
        may_end_page: bool,
    ) -> Result<ListedHash, ServiceError> {
        let read = match form {
            FieldTtlListing::Object => {
                self.document_of(head.clone(), projection, consistency).await
            }
            FieldTtlListing::Head => {
                self.document_unless_field_ttls(head.clone(), projection, consistency).await
            }
        };
        let error = match read {
            Ok(document) => return Ok(document.map_or(ListedHash::Deleted, ListedHash::Entry)),
            Err(error) => error,
        };

        if cannot_be_assembled(&error) {
            return Ok(ListedHash::Entry(head));
        }
        if may_end_page && error.is_retryable() {
            return Ok(ListedHash::Postponed);
        }
        if self.may_never_fit(&head, &error) {
            return Ok(ListedHash::Entry(head));
        }
        Err(error)
    }

    /// Returns whether a hash has failed for lack of memory that even an idle server may not have.
    /// Assembling a hash takes the object and two copies of its largest field, which is up to three
    /// times the object's size. An object above a quarter of the budget may therefore leave too
    /// little memory for the rest of the page.
    fn may_never_fit(&self, head: &Entry, error: &ServiceError) -> bool {
        error.reason() == Some(RejectionReason::MemoryFull)
            && self.document_size(head).is_some_and(|size| size > self.budget().limit() / 4)
    }

    /// Returns the size of the JSON object if `entry` is a paged hash that can be assembled. A
    /// corrupt head cannot be assembled, so a read returns it as it is stored.
    pub(crate) fn document_size(&self, entry: &Entry) -> Option<u64> {
        let size = decode_hash_head(entry)?.document_bytes()?;
        (size <= self.limits().value_bytes_max as u64).then_some(size)
    }
}

/// Returns `None` unless the entry's value is the valid head of a hash.
fn decode_hash_head(entry: &Entry) -> Option<CollectionHead> {
    let bytes = entry.value.as_ref()?;
    if !is_hash_head(entry) {
        return None;
    }

    CollectionHead::decode(CollectionKind::Hash, bytes).ok()
}

/// Returns whether a field may have a deadline. The result is exact for an inline head, in which
/// the fields with deadlines come last.
fn may_have_deadlines(head: &CollectionHead) -> bool {
    let HeadBody::Inline(elements) = &head.body else { return head.uses_field_ttls() };
    let last = elements.get(CollectionKind::Hash, elements.len().saturating_sub(1));
    last.is_none_or(|element| element.deadline().is_some())
}

/// Like `read_document`, but returns the head of a hash in which a field has a deadline.
fn read_document_unless_field_ttls(
    view: &mut TransactionView,
    key: &Key,
) -> Result<Option<Entry>, ViewError> {
    let has_deadlines = match Collection::open(view, key.clone(), CollectionKind::Hash) {
        Ok(hash) => hash.has_deadlines(view)?,
        Err(ViewError::WrongType) => false,
        Err(error) => return Err(error),
    };

    if has_deadlines { Ok(view.stored_entry(key).cloned()) } else { read_document(view, key) }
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

fn as_document(entry: Entry, value_len: u64) -> Entry {
    let header = Header { value_len, ..entry.header };
    Entry { header, media_type: Some(MediaType::json()), ..entry }
}
