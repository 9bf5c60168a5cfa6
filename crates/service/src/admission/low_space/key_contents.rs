//! Estimates the size and the type of a key's value, for the policy that applies on a nearly full
//! disk. For a paged [collection](kvstore_structures::Collection), the size comes from its head.

use kvstore_structures::CollectionSize;
use kvstore_types::{CollectionKind, Entry, Item, MediaType};

/// The approximate size of an entry's metadata.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// The size and type of a value. The default stands for a missing key.
#[derive(Clone, Copy, Default)]
pub(super) struct KeyContents {
    /// The estimated size of the whole entry, including its key and its metadata.
    pub(super) bytes: u64,
    /// The number of elements, which is 1 for a plain value.
    pub(super) length: u64,
    pub(super) kind: Option<CollectionKind>,
    pub(super) is_hash: bool,
    /// The last ID of a stream that has consumer groups.
    grouped_last_id: Option<u128>,
    /// Whether this is a set or a sorted set that fits in one entry.
    pub(super) is_small_set: bool,
}

impl KeyContents {
    pub(super) fn of_stored(item: &Item, entry: &Entry) -> Self {
        // The value is absent if only the header was read.
        let value = entry.value.as_deref().unwrap_or_default();
        Self::new(item, entry.media_type.as_ref(), entry.header.value_len, value)
    }

    pub(super) fn of_plain_value(item: &Item, value_len: u64) -> Self {
        Self::new(item, None, value_len, &[])
    }

    /// `value` is needed only for a collection.
    pub(super) fn new(
        item: &Item,
        media_type: Option<&MediaType>,
        value_len: u64,
        value: &[u8],
    ) -> Self {
        let kind = CollectionKind::of(media_type);
        let size = kind.and_then(|kind| CollectionSize::of_head(kind, value));
        let size = size.unwrap_or(CollectionSize {
            length: 1,
            bytes: value_len,
            is_paged: false,
            grouped_last_id: None,
            groups_tree: None,
        });

        // Each element counts one separator byte. A hash instead adds only the braces of its JSON
        // object, so that converting a small hash to a paged one does not count as growth.
        let is_paged_hash = kind == Some(CollectionKind::Hash);
        let separators = if is_paged_hash { "{}".len() as u64 } else { size.length };
        let key_bytes = item.key.as_bytes().len() as u64;

        // A small hash is stored as a JSON object.
        let is_json_object = kind.is_none() && value.starts_with(b"{");
        let is_set = matches!(kind, Some(CollectionKind::Set | CollectionKind::SortedSet));

        Self {
            bytes: ENTRY_OVERHEAD_BYTES + key_bytes + size.bytes + separators,
            length: size.length,
            grouped_last_id: size.grouped_last_id,
            kind,
            is_hash: is_paged_hash || is_json_object,
            is_small_set: is_set && !size.is_paged,
        }
    }

    /// A stream with the same last ID and the same size has gained and lost no entries, so only its
    /// consumer groups have changed, as in a delivery or an acknowledgment.
    pub(super) fn differs_only_in_groups(&self, before: &Self) -> bool {
        self.grouped_last_id.is_some()
            && self.grouped_last_id == before.grouped_last_id
            && self.bytes == before.bytes
    }
}
