//! The elements of a paged collection within a transaction. This file defines `PagedElements`, and
//! finds elements by sort key or by member.
//!
//! The elements are the cells of a [tree](super::tree). `leaf_cell.rs` has the form of a cell, and
//! `member_index.rs` leads from a member to its sort key. `ranges.rs`, `scan.rs` and `prefetch.rs`
//! read several elements, and `edits.rs` changes them.

mod edits;
pub(super) mod leaf_cell;
mod member_index;
pub(crate) mod prefetch;
mod ranges;
mod scan;
pub(crate) mod scan_cursor;

use bytes::Bytes;
use kvstore_types::{CollectionKind, Key};

use self::{leaf_cell::LeafCell, member_index::MemberIndex};
use super::tree::{CountedTree, FoundCell, PageStore};
use crate::{
    TransactionView, ViewError,
    formats::{
        element::{Element, sort_key_bytes},
        head::PagedHead,
        page::{ChildRef, TreePage},
    },
};

/// A paged collection within a transaction. Its pages and overflow values are numbered from one
/// counter.
pub struct PagedElements<'a> {
    view: &'a mut TransactionView,
    key: &'a Key,
    kind: CollectionKind,
    head: PagedHead,
    /// The number of leaves that the last call of `next_cells` was allowed to read. It grows, so a
    /// long scan rarely descends from the root, and a scan that stops early reads little.
    leaves_max: usize,
}

impl<'a> PagedElements<'a> {
    pub(super) const fn new(
        view: &'a mut TransactionView,
        key: &'a Key,
        kind: CollectionKind,
        head: PagedHead,
    ) -> Self {
        Self { view, key, kind, head, leaves_max: 0 }
    }

    /// Returns the head with the effects of all edits so far.
    pub(super) const fn head(&self) -> PagedHead {
        self.head
    }

    /// Returns the first rank whose sort key is at least `sort_key`. It also returns the cell at
    /// that rank if the search has read it.
    pub(super) fn seek(&mut self, sort_key: u128) -> Result<(u64, Option<LeafCell>), ViewError> {
        // A client's cursor can contain any number. One that does not fit in a cell's sort key is
        // greater than all stored sort keys, so its rank is the end of the collection.
        if self.is_too_wide(sort_key) {
            return Ok((self.head.length, None));
        }

        let key = sort_key.to_be_bytes();
        let (_, key) = key.split_at(self.unused_key_bytes());
        let (rank, cell) = self.tree().seek(self, key)?;

        let Some(cell) = cell else { return Ok((rank, None)) };
        Ok((rank, Some(self.decode(cell)?)))
    }

    /// Returns the leaves that can contain any of these sort keys, which must be in order.
    pub(super) fn leaves_with(&mut self, sort_keys: &[u128]) -> Result<Vec<ChildRef>, ViewError> {
        let encoded: Vec<_> = sort_keys.iter().map(|key| self.encode_sort_key(*key)).collect();
        self.tree().leaves_with(self, &encoded)
    }

    /// Returns the element with a sort key that the index has named, and that no other element has.
    pub(super) fn element_at(&mut self, sort_key: u128) -> Result<Element, ViewError> {
        let found = self.find_unique(sort_key)?;
        self.load(self.decode(found.bytes)?)
    }

    fn find_unique(&mut self, sort_key: u128) -> Result<FoundCell, ViewError> {
        // The wanted cell is the last one before the next higher sort key.
        let next_key = self.encode_sort_key(sort_key.wrapping_add(1));
        let found = self.tree().last_before(self, &next_key)?;

        match found {
            Some(found) if found.bytes.starts_with(&self.encode_sort_key(sort_key)) => Ok(found),
            _ => Err(self.inconsistency()),
        }
    }

    /// Returns the rank that a member has or would have, if equal sort keys are in the order of
    /// their members' hashes.
    pub(super) fn rank_by_hash(
        &mut self,
        sort_key: u128,
        member_hash: u128,
    ) -> Result<u64, ViewError> {
        let (start, first) = self.seek(sort_key)?;
        // Most sort keys are unique, so the first candidate usually decides.
        if let Some(first) = first
            && (first.sort_key() != sort_key || self.member_hash(&first)? >= member_hash)
        {
            return Ok(start);
        }

        // Binary search by hash among the elements that have this sort key.
        let (end, _) = self.seek(sort_key + 1)?;
        let mut ranks = start..end;
        while !ranks.is_empty() {
            let middle = ranks.start.midpoint(ranks.end);
            let cell = self.cell_at(middle)?;
            if self.member_hash(&cell)? < member_hash {
                ranks.start = middle + 1;
            } else {
                ranks.end = middle;
            }
        }
        Ok(ranks.start)
    }

    /// Looks up a member in the index.
    pub(super) fn sort_key_of(&mut self, member: &[u8]) -> Result<Option<u128>, ViewError> {
        self.index().sort_key_of(member)
    }

    const fn index(&mut self) -> MemberIndex<'_> {
        MemberIndex::new(self.view, self.key, &self.head.tree, sort_key_bytes(self.kind))
    }

    #[inline]
    pub(super) fn member_hash(&self, cell: &LeafCell) -> Result<u128, ViewError> {
        cell.member_hash(self.kind).ok_or_else(|| self.inconsistency())
    }

    #[inline]
    fn decode(&self, cell: Bytes) -> Result<LeafCell, ViewError> {
        LeafCell::parse(self.kind, cell).ok_or_else(|| self.inconsistency())
    }

    fn encode_sort_key(&self, sort_key: u128) -> Vec<u8> {
        sort_key.to_be_bytes().split_at(self.unused_key_bytes()).1.to_vec()
    }

    /// Returns whether a sort key has bits in the high bytes that a cell omits.
    const fn is_too_wide(&self, sort_key: u128) -> bool {
        sort_key.leading_zeros() as usize / 8 < self.unused_key_bytes()
    }

    /// Returns the number of high bytes of a sort key that a cell omits.
    const fn unused_key_bytes(&self) -> usize {
        size_of::<u128>() - sort_key_bytes(self.kind)
    }

    fn tree(&self) -> CountedTree {
        let page_bytes = self.view.collections().page_bytes;
        CountedTree { key_bytes: sort_key_bytes(self.kind), page_bytes, length: self.head.length }
    }
}

impl PageStore for PagedElements<'_> {
    type Error = ViewError;

    fn read(&mut self, number: u64) -> Result<Option<TreePage>, ViewError> {
        self.view.read_page(self.key, self.head.tree, number, sort_key_bytes(self.kind))
    }

    fn write(&mut self, number: u64, page: Option<TreePage>) -> Result<(), ViewError> {
        self.view.write_page(self.head.tree, number, page)
    }

    fn allocate(&mut self) -> Result<u64, ViewError> {
        let part = self.head.last_part.checked_add(1).ok_or_else(|| self.inconsistency())?;
        self.head.last_part = part;
        Ok(part)
    }

    fn prefetch(&mut self, pages: impl Iterator<Item = u64>) {
        self.view.prefetch_parts(self.head.tree, pages);
    }

    fn inconsistency(&self) -> ViewError {
        self.view.inconsistent_parts(self.key)
    }
}
