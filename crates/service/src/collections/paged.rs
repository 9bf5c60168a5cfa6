//! Stores the elements of a paged collection in its tree, its overflow values and its index. An
//! *overflow value* is a separate entry for a payload that is too large for a page. The *index*
//! maps the hash of each member to its sort key.
//!
//! A leaf cell is the sort key followed by a tag. Tag 0 is followed by the payload. Tag 1 is
//! followed by the hash of the member, the number of the overflow value that holds the payload, and
//! the element's size. An element can therefore be found and removed without reading its payload.
//!
//! Pages and overflow values are *parts*: hidden entries that are numbered from one counter. The
//! *head* is the entry under the collection's key. An edit changes only its copy in
//! `PagedElements`, which the caller must store. A *rank* is an element's position, from 0.

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use kvstore_types::{
    CollectionKind, Key,
    encoding::{Reader as _, Writer as _},
};

use super::{
    element::{Element, has_members, sort_key_bytes},
    head::PagedHead,
    page::{ChildRef, TreePage},
    part_keys::hash,
    tree::{CountedTree, PageStore},
};
use crate::{
    TransactionView, ViewError,
    limits::{INLINE_READ_BYTES_MAX, PREFETCHED_PART_BYTES_MAX, PREFETCHED_PARTS_MAX},
};

const IN_PAGE: u8 = 0;
const IN_OVERFLOW: u8 = 1;
/// A queue's overflow values have consecutive numbers. A read-ahead starts whenever the number of a
/// removed value is a multiple of this interval. Each read-ahead therefore overlaps the previous
/// one by half.
const READ_AHEAD_INTERVAL: u64 = PREFETCHED_PARTS_MAX as u64 / 2;
/// The factor by which the number of leaves grows from one read of a scan to the next.
const LEAVES_GROWTH: usize = 8;

/// A paged collection within a transaction.
pub(super) struct PagedElements<'a> {
    pub(super) view: &'a mut TransactionView,
    pub(super) key: &'a Key,
    pub(super) kind: CollectionKind,
    pub(super) head: PagedHead,
    /// The number of leaves that the last call of `next_cells` was allowed to read. It grows, so a
    /// long scan rarely descends from the root, and a scan that stops early reads little.
    pub(super) leaves_max: usize,
}

/// An element as its leaf stores it.
#[derive(Clone)]
pub(super) enum LeafCell {
    InPage(Element),
    Overflow { sort_key: u128, member_hash: u128, part: u64, size: u64 },
}

/// Findings about the cells that a splice removes.
#[derive(Default)]
struct ReleasedCells {
    /// The number of a deleted overflow value, which the new element can reuse.
    freed_part: Option<u64>,
    is_read_ahead_due: bool,
}

impl LeafCell {
    pub(super) const fn sort_key(&self) -> u128 {
        let (Self::InPage(Element { sort_key, .. }) | Self::Overflow { sort_key, .. }) = self;
        *sort_key
    }

    /// Returns the hash of the member, or `None` if the payload is malformed.
    pub(super) fn member_hash(&self, kind: CollectionKind) -> Option<u128> {
        match self {
            Self::InPage(element) => element.member(kind).map(hash),
            Self::Overflow { member_hash, .. } => Some(*member_hash),
        }
    }

    pub(super) fn size(&self, kind: CollectionKind) -> u64 {
        match self {
            Self::InPage(element) => element.size(kind),
            Self::Overflow { size, .. } => *size,
        }
    }

    /// Returns the number of the overflow value, if there is one that is small enough to prefetch.
    pub(super) const fn prefetchable_part(&self) -> Option<u64> {
        match self {
            Self::Overflow { part, size: ..=PREFETCHED_PART_BYTES_MAX, .. } => Some(*part),
            _ => None,
        }
    }
}

impl PagedElements<'_> {
    /// Returns the next cells of a scan in scan order, and removes their ranks from `range`.
    pub(super) fn next_cells(
        &mut self,
        range: &mut Range<u64>,
        reverse: bool,
    ) -> Result<Vec<LeafCell>, ViewError> {
        self.leaves_max = (self.leaves_max * LEAVES_GROWTH).clamp(1, PREFETCHED_PARTS_MAX);
        let mut cells = self.tree().cells(self, range.clone(), reverse, self.leaves_max)?;

        if reverse {
            cells.reverse();
            range.end -= cells.len() as u64;
        } else {
            range.start += cells.len() as u64;
        }

        let mut decoded = Vec::with_capacity(cells.len());
        for cell in cells {
            decoded.push(self.parse(cell).ok_or_else(|| self.inconsistency())?);
        }
        Ok(decoded)
    }

    /// Passes the elements in a range of ranks to `visit`, until it returns `false`.
    #[inline]
    pub(super) fn visit<E: From<ViewError>>(
        &mut self,
        mut range: Range<u64>,
        reverse: bool,
        mut visit: impl FnMut(&mut TransactionView, Element) -> Result<bool, E>,
    ) -> Result<(), E> {
        while !range.is_empty() {
            let mut cells = self.next_cells(&mut range, reverse)?.into_iter();
            for index in 0..cells.len() {
                // At the start of each group of cells, fetch that group's overflow values together.
                if index.is_multiple_of(PREFETCHED_PARTS_MAX) {
                    self.prefetch_payloads(cells.as_slice().iter().take(PREFETCHED_PARTS_MAX));
                }

                let cell = cells.next().ok_or_else(|| self.inconsistency())?;
                let element = self.load(cell)?;
                if !visit(self.view, element)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Passes the payloads in a range to `visit` without copying them. Returns `false` if any is
    /// stored outside its page.
    pub(super) fn visit_in_page(
        &mut self,
        mut range: Range<u64>,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<bool, ViewError> {
        let tree = self.tree();
        let mut is_in_page = true;

        while is_in_page && !range.is_empty() {
            let start = range.start;
            let reverse = false;
            tree.visit_leaves(
                self,
                range.clone(),
                reverse,
                PREFETCHED_PARTS_MAX,
                |leaf, positions| {
                    for index in positions {
                        // The tag follows the sort key. `None` reports a malformed cell.
                        match leaf.cell(index)?.get(tree.key_bytes..)? {
                            [IN_PAGE, payload @ ..] => visit(payload),
                            [IN_OVERFLOW, ..] => is_in_page = false,
                            _ => return None,
                        }
                        range.start += 1;
                    }
                    Some(())
                },
            )?;

            if range.start == start {
                return Err(self.inconsistency());
            }
        }
        Ok(is_in_page)
    }

    /// Reads the small overflow values of several cells at once, where that saves round trips.
    pub(super) fn prefetch_payloads<'c>(&mut self, cells: impl Iterator<Item = &'c LeafCell>) {
        self.prefetch(cells.filter_map(LeafCell::prefetchable_part));
    }

    #[inline]
    pub(super) fn load(&mut self, cell: LeafCell) -> Result<Element, ViewError> {
        match cell {
            LeafCell::InPage(element) => Ok(element),
            LeafCell::Overflow { sort_key, part, size, .. } => {
                // An async worker would abandon a large read and retry on a thread. The abandoned
                // read could then still hold the memory that the retry needs.
                if size > INLINE_READ_BYTES_MAX as u64 {
                    self.view.require_thread()?;
                }

                self.view.parts.has_read_large_element = true;
                let payload = self.view.read_part(&self.head.tree.part_key(part))?;
                Ok(Element::new(sort_key, payload.ok_or_else(|| self.inconsistency())?))
            }
        }
    }

    /// See [`CountedTree::seek`].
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
        let cell = self.parse(cell).ok_or_else(|| self.inconsistency())?;
        Ok((rank, Some(cell)))
    }

    /// See [`CountedTree::leaves_with`].
    pub(super) fn leaves_with(&mut self, sort_keys: &[u128]) -> Result<Vec<ChildRef>, ViewError> {
        let encoded: Vec<_> = sort_keys.iter().map(|key| self.encode_sort_key(*key)).collect();
        self.tree().leaves_with(self, &encoded)
    }

    /// Returns the element with a sort key that the index has named, and that no other element has.
    pub(super) fn element_at(&mut self, sort_key: u128) -> Result<Element, ViewError> {
        let next_key = self.encode_sort_key(sort_key.wrapping_add(1));
        let cell = self.tree().last_before(self, &next_key)?;

        let cell =
            cell.and_then(|cell| self.parse(cell)).filter(|cell| cell.sort_key() == sort_key);
        self.load(cell.ok_or_else(|| self.inconsistency())?)
    }

    /// Gives a member that is stored in its page a new sort key. `from` is its current rank, and
    /// `to` is its rank afterward.
    pub(super) fn move_member(
        &mut self,
        from: u64,
        to: u64,
        element: &Element,
    ) -> Result<(), ViewError> {
        let sort_key = self.encode_sort_key(element.sort_key);
        let cell = [&sort_key[..], &[IN_PAGE], &element.payload].concat();

        let key = self.head.tree.index_key(hash(&element.payload));
        self.view.write_part(&key, Some(sort_key.into()), None)?;

        let mut tree = self.tree();
        if from == to {
            return tree.splice(self, from..from + 1, Some(&cell));
        }
        tree.splice(self, from..from + 1, None)?;
        tree.splice(self, to..to, Some(&cell))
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

    pub(super) fn cell_at(&mut self, rank: u64) -> Result<LeafCell, ViewError> {
        let cell = self.next_cells(&mut (rank..rank + 1), false)?.pop();
        cell.ok_or_else(|| self.inconsistency())
    }

    /// Removes a cell from the tree but keeps its overflow value, for [`Self::put_cell`].
    pub(super) fn take_cell(&mut self, rank: u64) -> Result<LeafCell, ViewError> {
        let cell = self.cell_at(rank)?;

        let mut tree = self.tree();
        tree.splice(self, rank..rank + 1, None)?;
        self.head.length = tree.length;
        Ok(cell)
    }

    /// Inserts the result of [`Self::take_cell`] with another sort key.
    pub(super) fn put_cell(
        &mut self,
        rank: u64,
        sort_key: u128,
        member_hash: u128,
        cell: &LeafCell,
    ) -> Result<(), ViewError> {
        let mut bytes = self.encode_sort_key(sort_key);
        let index_key = self.head.tree.index_key(member_hash);
        self.view.write_part(&index_key, Some(bytes.clone().into()), None)?;

        match *cell {
            LeafCell::InPage(ref element) => put_payload(&mut bytes, &element.payload),
            LeafCell::Overflow { part, size, .. } => {
                put_overflow_reference(&mut bytes, member_hash, part, size)
            }
        }

        let mut tree = self.tree();
        tree.splice(self, rank..rank, Some(&bytes))?;
        self.head.length = tree.length;
        Ok(())
    }

    /// Looks up a member in the index.
    pub(super) fn sort_key_of(&mut self, member: &[u8]) -> Result<Option<u128>, ViewError> {
        let key = self.head.tree.index_key(hash(member));
        // The store has no entries of a tree that this view has created, so it need not be read.
        let stored = if self.view.parts.new_trees.contains(&self.head.tree) {
            self.view.written_part(&key)
        } else {
            self.view.read_part(&key)?
        };

        match stored {
            Some(bytes) if bytes.len() != sort_key_bytes(self.kind) => Err(self.inconsistency()),
            bytes => Ok(bytes.as_deref().map(decode_sort_key)),
        }
    }

    /// Removes a range of ranks, which may be empty, and inserts `element` in its place.
    pub(super) fn splice(
        &mut self,
        range: Range<u64>,
        element: Option<Element>,
    ) -> Result<(), ViewError> {
        let at_front = range.start == 0;
        let at_back = range.end == self.head.length;

        let released = self.release_range(range.clone())?;
        let cell = match element {
            Some(element) => Some(self.store(element, released.freed_part)?),
            None => None,
        };

        let mut tree = self.tree();
        tree.splice(self, range, cell.as_deref())?;
        self.head.length = tree.length;

        // Only pops benefit from reading ahead. Pops and trims both remove elements from one end,
        // but only a pop has read them first.
        let has_read = std::mem::take(&mut self.view.parts.has_read_large_element);
        let is_pop = has_read && cell.is_none() && (at_front || at_back);
        if is_pop && released.is_read_ahead_due && self.view.reads_locally() {
            self.read_ahead(at_back)?;
        }
        Ok(())
    }

    /// Starts loading the overflow values at one end into the store's cache. The pops of one key
    /// run one after another, so each of them would otherwise wait for its own disk read.
    fn read_ahead(&mut self, at_back: bool) -> Result<(), ViewError> {
        let length = self.head.length;
        let count = length.min(PREFETCHED_PARTS_MAX as u64);
        let mut range = if at_back { length - count..length } else { 0..count };

        let mut keys = Vec::new();
        while !range.is_empty() {
            let cells = self.next_cells(&mut range, at_back)?;
            let parts = cells.iter().filter_map(LeafCell::prefetchable_part);
            keys.extend(parts.map(|part| self.head.tree.part_key(part)));
        }

        self.view.warm_cache(keys);
        Ok(())
    }

    /// Writes an element's overflow value and index entry, and returns its cell. `freed` is the
    /// number of the overflow value that the element replaces. Reusing that number lets a reader
    /// that retries after the change ask for the same parts as before.
    fn store(&mut self, element: Element, freed: Option<u64>) -> Result<Vec<u8>, ViewError> {
        if self.is_too_wide(element.sort_key) {
            return Err(self.inconsistency());
        }

        let mut cell = self.encode_sort_key(element.sort_key);
        let is_large = element.payload.len() > self.view.collections().payload_in_page_bytes();
        let is_indexed = has_members(self.kind);

        // Only an index entry and the cell of an overflow value contain the hash.
        let member_hash = if is_large || is_indexed {
            hash(element.member(self.kind).ok_or_else(|| self.inconsistency())?)
        } else {
            0
        };
        if is_indexed {
            let key = self.head.tree.index_key(member_hash);
            self.view.write_part(&key, Some(cell.clone().into()), None)?;
        }

        let size = element.size(self.kind);
        self.head.bytes = self.head.bytes.checked_add(size).ok_or_else(|| self.inconsistency())?;

        if is_large {
            let part = match freed {
                Some(part) => part,
                None => self.allocate()?,
            };
            put_overflow_reference(&mut cell, member_hash, part, size);
            self.view.write_part(&self.head.tree.part_key(part), Some(element.payload), None)?;
        } else {
            put_payload(&mut cell, &element.payload);
        }
        Ok(cell)
    }

    /// Deletes the overflow values and the index entries of a range of ranks.
    #[inline]
    fn release_range(&mut self, mut range: Range<u64>) -> Result<ReleasedCells, ViewError> {
        let mut released = ReleasedCells::default();
        while !range.is_empty() {
            let cells = self.next_cells(&mut range, false)?;

            let mut parts = cells.iter().filter_map(LeafCell::prefetchable_part);
            if parts.any(|part| part.is_multiple_of(READ_AHEAD_INTERVAL)) {
                released.is_read_ahead_due = true;
            }
            // If the new element replaces a single large one, it can reuse the overflow value's
            // number.
            if let [LeafCell::Overflow { part, .. }] = *cells {
                released.freed_part = Some(part);
            }

            for cell in &cells {
                self.release(cell)?;
            }
        }
        Ok(released)
    }

    /// Deletes the overflow value and the index entry of a cell.
    fn release(&mut self, cell: &LeafCell) -> Result<(), ViewError> {
        if let LeafCell::Overflow { part, .. } = cell {
            self.view.write_part(&self.head.tree.part_key(*part), None, None)?;
        }

        let size = cell.size(self.kind);
        self.head.bytes = self.head.bytes.checked_sub(size).ok_or_else(|| self.inconsistency())?;

        if has_members(self.kind) {
            let key = self.head.tree.index_key(self.member_hash(cell)?);
            self.view.write_part(&key, None, None)?;
        }
        Ok(())
    }

    #[inline]
    pub(super) fn member_hash(&self, cell: &LeafCell) -> Result<u128, ViewError> {
        cell.member_hash(self.kind).ok_or_else(|| self.inconsistency())
    }

    pub(super) fn decode(&self, cell: &Bytes) -> Result<LeafCell, ViewError> {
        self.parse(cell.clone()).ok_or_else(|| self.inconsistency())
    }

    #[inline]
    fn parse(&self, mut cell: Bytes) -> Option<LeafCell> {
        let (sort_key, mut rest) = cell.split_at_checked(sort_key_bytes(self.kind))?;
        let sort_key = decode_sort_key(sort_key);

        match rest.take_u8().ok()? {
            IN_PAGE => {
                cell.advance(sort_key_bytes(self.kind) + 1);
                Some(LeafCell::InPage(Element::new(sort_key, cell)))
            }
            IN_OVERFLOW => Some(LeafCell::Overflow {
                sort_key,
                member_hash: u128::from_le_bytes(rest.take_array().ok()?),
                part: rest.take_varint().ok()?,
                size: rest.take_varint().ok()?,
            }),
            _ => None,
        }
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

    pub(super) fn tree(&self) -> CountedTree {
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

pub(super) fn decode_sort_key(bytes: &[u8]) -> u128 {
    bytes.iter().fold(0, |key, byte| key << 8 | u128::from(*byte))
}

/// Completes a cell whose payload is stored in the page.
#[inline]
fn put_payload(cell: &mut Vec<u8>, payload: &[u8]) {
    cell.reserve(1 + payload.len());
    cell.push(IN_PAGE);
    cell.extend_from_slice(payload);
}

/// Completes a cell whose payload is stored in the overflow value with the number `part`.
fn put_overflow_reference(cell: &mut Vec<u8>, member_hash: u128, part: u64, size: u64) {
    cell.push(IN_OVERFLOW);
    cell.extend_from_slice(&member_hash.to_le_bytes());
    cell.put_varint(part);
    cell.put_varint(size);
}
