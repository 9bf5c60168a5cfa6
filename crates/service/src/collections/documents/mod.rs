//! Makes a hash look like the JSON object (its *document*) that it was before it grew, because
//! programs already read and patch hashes over HTTP. A hash is stored in one of three forms:
//!
//! - A small hash without field TTLs is its document, which needs no conversion.
//! - A small hash with field TTLs is an *inline head*, a value that contains the fields.
//! - A large hash is a *paged head*, a value that names a separately stored tree of the fields.
//!
//! To *assemble* a hash is to build the document from either kind of head. If the document would
//! exceed `max_value_bytes`, a read returns the head instead.

pub(super) mod change_feed;
pub(super) mod current;
pub(super) mod field_ttl_listing;
pub(super) mod latest;
pub(super) mod listing;

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_types::{CollectionKind, Consistency, Entry, Header, MediaType, Projection};

use super::{
    collection::Collection,
    element::write_json_string,
    head::{CollectionHead, HeadBody},
};
use crate::{Service, ServiceError};

/// Returns whether an entry is the inline or paged head of a hash.
#[inline]
pub(crate) fn is_hash_head(entry: &Entry) -> bool {
    CollectionKind::of(entry.media_type.as_ref()) == Some(CollectionKind::Hash)
}

/// Returns whether retrying to assemble a hash is futile, because it is too large, takes too
/// long to read or changes too often. Listings and the change feed then return the head instead of
/// the JSON object, so that one hash cannot block them.
pub(super) fn cannot_be_assembled(error: &ServiceError) -> bool {
    use RejectionReason::{Contention, ReadTimeout};
    error.is_too_large_to_read() || matches!(error.reason(), Some(Contention | ReadTimeout))
}

impl Service {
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

    /// Returns the size of the JSON object if `entry` is a head that can be assembled. A
    /// corrupt head cannot be assembled, so a read returns it as it is stored.
    pub(crate) fn document_size(&self, entry: &Entry) -> Option<u64> {
        let size = decode_hash_head(entry)?.document_bytes()?;
        (size <= self.limits().value_bytes_max as u64).then_some(size)
    }
}

/// Returns `None` unless the entry's value is the valid head of a hash.
pub(super) fn decode_hash_head(entry: &Entry) -> Option<CollectionHead> {
    let bytes = entry.value.as_ref()?;
    if !is_hash_head(entry) {
        return None;
    }

    CollectionHead::decode(CollectionKind::Hash, bytes).ok()
}

pub(super) fn as_document(entry: Entry, value_len: u64) -> Entry {
    let header = Header { value_len, ..entry.header };
    Entry { header, media_type: Some(MediaType::json()), ..entry }
}
