//! Lists one page of a large collection's *index* for a scan. The index has one hidden entry for
//! each member, which maps the member's hash to its sort key. It is ordered by hash.

use kvstore_types::{Key, RangeQuery};

use super::{
    PagedElements,
    leaf_cell::decode_sort_key,
    scan_cursor::{END_OF_SCAN, cursor_of},
};
use crate::{
    ViewError,
    collections::{element::sort_key_bytes, part_keys::member_hash_of, tree::PageStore as _},
    limits::PREFETCHED_PARTS_MAX,
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::collections) struct IndexEntry {
    pub(in crate::collections) member_hash: u128,
    pub(in crate::collections) sort_key: u128,
}

impl PagedElements<'_> {
    /// Returns about `count` entries from the hash `start` on, and the cursor that follows them.
    pub(in crate::collections) fn index_page(
        &mut self,
        start: u128,
        count: usize,
    ) -> Result<(Vec<IndexEntry>, u64), ViewError> {
        let tree = self.head.tree;
        let after = start.checked_sub(1).map(|before| tree.index_key(before));
        let mut query = RangeQuery { after, ..RangeQuery::of(tree.index()) };
        let mut entries = Vec::new();

        loop {
            // One entry beyond the page provides the next cursor.
            query.limit = (count.saturating_sub(entries.len()) + 1).max(PREFETCHED_PARTS_MAX);
            query.after = self.list_index(&query, &mut entries)?;
            // A listing returns the transaction's pending writes after the stored entries.
            entries.sort_unstable();

            if let Some(next) = truncate_to_page(&mut entries, count) {
                return Ok((entries, next));
            }
            if query.after.is_none() {
                return Ok((entries, END_OF_SCAN));
            }
        }
    }

    /// Appends the index entries of one listing, and returns the key after which they continue.
    fn list_index(
        &mut self,
        query: &RangeQuery,
        entries: &mut Vec<IndexEntry>,
    ) -> Result<Option<Key>, ViewError> {
        let key_bytes = sort_key_bytes(self.kind);
        let mut is_malformed = false;
        let next = self.view.list_parts(query, |key, value| match member_hash_of(key) {
            Some(member_hash) if value.bytes.len() == key_bytes => {
                entries.push(IndexEntry { member_hash, sort_key: decode_sort_key(&value.bytes) });
            }
            _ => is_malformed = true,
        })?;

        if is_malformed { Err(self.inconsistency()) } else { Ok(next) }
    }
}

/// Keeps about `count` of the sorted entries, and returns the cursor of the first one that it
/// removes. Returns `None` if all entries belong on the page.
fn truncate_to_page(entries: &mut Vec<IndexEntry>, count: usize) -> Option<u64> {
    // Members with the same cursor must be on the same page.
    let mut end = 0;
    for group in entries.chunk_by(|a, b| cursor_of(a.member_hash) == cursor_of(b.member_hash)) {
        if end >= count {
            break;
        }
        end += group.len();
    }

    let next = cursor_of(entries.get(end)?.member_hash);
    entries.truncate(end);
    Some(next)
}
