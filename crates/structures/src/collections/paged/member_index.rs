//! The *index* of a paged set, sorted set or hash, which has one part for each member. That part
//! maps the member's hash to its sort key. The index is ordered by hash, so a scan can list it.

use bytes::Bytes;
use kvstore_types::{Key, RangeQuery};

use super::{
    leaf_cell::decode_sort_key,
    scan_cursor::{END_OF_SCAN, cursor_of},
};
use crate::{
    TransactionView, ViewError,
    hidden::part_keys::{TreeId, hash, member_hash_of},
    limits::PREFETCHED_PARTS_MAX,
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexEntry {
    pub(super) member_hash: u128,
    pub(super) sort_key: u128,
}

/// The index of one tree within a transaction.
pub(super) struct MemberIndex<'a> {
    view: &'a mut TransactionView,
    /// The key of the collection, which errors name.
    key: &'a Key,
    tree: &'a TreeId,
    /// The width of an encoded sort key.
    key_bytes: usize,
}

impl<'a> MemberIndex<'a> {
    pub(super) const fn new(
        view: &'a mut TransactionView,
        key: &'a Key,
        tree: &'a TreeId,
        key_bytes: usize,
    ) -> Self {
        Self { view, key, tree, key_bytes }
    }

    /// Returns `None` if the collection does not have the member.
    pub(super) fn sort_key_of(&mut self, member: &[u8]) -> Result<Option<u128>, ViewError> {
        let key = self.tree.index_key(hash(member));
        // The store has no entries of a tree that this view has created, so it need not be read.
        let stored = if self.view.is_new_tree(*self.tree) {
            self.view.written_part(&key)
        } else {
            self.view.read_part(&key)?
        };

        match stored {
            Some(bytes) if bytes.len() != self.key_bytes => Err(self.inconsistency()),
            bytes => Ok(bytes.as_deref().map(decode_sort_key)),
        }
    }

    #[inline]
    pub(super) fn put(
        &mut self,
        member_hash: u128,
        encoded_sort_key: Bytes,
    ) -> Result<(), ViewError> {
        self.view.put_part(&self.tree.index_key(member_hash), encoded_sort_key)
    }

    #[inline]
    pub(super) fn delete(&mut self, member_hash: u128) -> Result<(), ViewError> {
        self.view.delete_part(&self.tree.index_key(member_hash))
    }

    /// Returns about `count` entries from the hash `start` on, and the cursor that follows them.
    pub(super) fn page(
        &mut self,
        start: u128,
        count: usize,
    ) -> Result<(Vec<IndexEntry>, u64), ViewError> {
        let tree = self.tree;
        let after = start.checked_sub(1).map(|before| tree.index_key(before));
        let mut query = RangeQuery { after, ..RangeQuery::of(tree.index()) };
        let mut entries = Vec::new();

        loop {
            // One entry beyond the page provides the next cursor.
            query.limit = (count.saturating_sub(entries.len()) + 1).max(PREFETCHED_PARTS_MAX);
            query.after = self.list(&query, &mut entries)?;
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
    fn list(
        &mut self,
        query: &RangeQuery,
        entries: &mut Vec<IndexEntry>,
    ) -> Result<Option<Key>, ViewError> {
        let key_bytes = self.key_bytes;
        let mut is_malformed = false;
        let next = self.view.list_parts(query, |key, value| match member_hash_of(key) {
            Some(member_hash) if value.bytes.len() == key_bytes => {
                entries.push(IndexEntry { member_hash, sort_key: decode_sort_key(&value.bytes) });
            }
            _ => is_malformed = true,
        })?;

        if is_malformed { Err(self.inconsistency()) } else { Ok(next) }
    }

    fn inconsistency(&self) -> ViewError {
        self.view.inconsistent_parts(self.key)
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
