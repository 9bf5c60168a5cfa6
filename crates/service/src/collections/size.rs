//! The amount of data in a collection, as recorded in its *head*, which is the value under its key.

use bytes::Bytes;
use kvstore_types::{CollectionKind, Entry};

use super::head::CollectionHead;

/// The amount of data in a collection, which does not depend on how it is stored.
pub(crate) struct CollectionSize {
    pub(crate) length: u64,
    pub(crate) bytes: u64,
    pub(crate) is_paged: bool,
    /// The last ID of a stream that has consumer groups.
    pub(crate) grouped_last_id: Option<u128>,
}

impl CollectionSize {
    pub(crate) fn of_entry(entry: &Entry) -> Option<Self> {
        Self::of_head(CollectionKind::of(entry.media_type.as_ref())?, entry.value.as_ref()?)
    }

    pub(crate) fn of_head(kind: CollectionKind, head: &[u8]) -> Option<Self> {
        let head = CollectionHead::decode(kind, &Bytes::copy_from_slice(head)).ok()?;
        Some(Self {
            length: head.len(),
            bytes: head.element_bytes(kind)?,
            is_paged: head.paged().is_some(),
            grouped_last_id: head.groups.map(|_| head.last_key),
        })
    }
}
