//! Measures stored collections without opening them for a command.

use bytes::Bytes;
use kvstore_types::{CollectionKind, Entry};

use super::head::CollectionHead;
use crate::part_keys::TreeId;

/// The amount of data in a collection, which does not depend on how it is stored.
pub struct CollectionSize {
    pub length: u64,
    pub bytes: u64,
    pub is_paged: bool,
    /// The last ID of a stream that has consumer groups.
    pub grouped_last_id: Option<u128>,
    /// The tree that holds those groups.
    pub groups_tree: Option<TreeId>,
}

impl CollectionSize {
    pub fn of_entry(entry: &Entry) -> Option<Self> {
        Self::of_head(CollectionKind::of(entry.media_type.as_ref())?, entry.value.as_ref()?)
    }

    pub fn of_head(kind: CollectionKind, head: &[u8]) -> Option<Self> {
        let head = CollectionHead::decode(kind, &Bytes::copy_from_slice(head)).ok()?;
        Some(Self {
            length: head.element_count(),
            bytes: head.body.element_bytes(kind)?,
            is_paged: head.paged().is_some(),
            grouped_last_id: head.groups.map(|_| head.last_key),
            groups_tree: head.groups.map(|groups| groups.tree),
        })
    }
}
