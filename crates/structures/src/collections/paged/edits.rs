//! Inserts, removes and moves the elements of a paged collection. A move gives an element another
//! sort key, without rewriting its payload or changing the size of the collection.
//!
//! An edit changes only the copy of the collection's head in `PagedElements`, which the caller must
//! store.

use std::ops::Range;

use super::{
    PagedElements,
    leaf_cell::{IN_PAGE, LeafCell, put_overflow_reference, put_payload},
};
use crate::{
    ViewError,
    collections::tree::{Direction, PageStore as _},
    formats::element::{Element, has_members},
    hidden::part_keys::hash,
    limits::PREFETCHED_PARTS_MAX,
};

/// A queue's overflow values have consecutive numbers. A read-ahead starts whenever the number of a
/// removed value is a multiple of this interval. Each read-ahead therefore overlaps the previous
/// one by half.
const READ_AHEAD_INTERVAL: u64 = PREFETCHED_PARTS_MAX as u64 / 2;

/// Findings about the cells that a splice removes.
#[derive(Default)]
struct RemovedCells {
    /// The number of a deleted overflow value, which the new element can reuse.
    freed_part: Option<u64>,
    /// Whether the number of a deleted overflow value is a multiple of [`READ_AHEAD_INTERVAL`].
    starts_read_ahead: bool,
}

impl PagedElements<'_> {
    /// Removes a range of ranks, which may be empty, and inserts `element` in its place.
    pub(crate) fn splice(
        &mut self,
        range: Range<u64>,
        element: Option<Element>,
    ) -> Result<(), ViewError> {
        let at_front = range.start == 0;
        let at_back = range.end == self.head.length;

        let removed = self.delete_entries_of_range(range.clone())?;
        let cell = match element {
            Some(element) => Some(self.store(element, removed.freed_part)?),
            None => None,
        };

        let mut tree = self.tree();
        tree.splice(self, range, cell.as_deref())?;
        self.head.length = tree.length;

        // Only pops benefit from reading ahead. Pops and trims both remove elements from one end,
        // but only a pop has read them first.
        let has_read = self.view.take_large_element_read();
        let is_pop = has_read && cell.is_none() && (at_front || at_back);
        if is_pop && removed.starts_read_ahead && self.view.reads_locally() {
            self.read_ahead(at_back)?;
        }
        Ok(())
    }

    /// Replaces the element that has the member and the sort key of `element`, so the index stays
    /// unchanged. `rank` is only needed if other elements can have that sort key too.
    pub(crate) fn overwrite(
        &mut self,
        rank: Option<u64>,
        element: Element,
    ) -> Result<(), ViewError> {
        let mut tree = self.tree();
        if let Some(rank) = rank {
            let old = self.cell_at(rank)?;
            let cell = self.store_in_place_of(&old, element)?;
            return tree.splice(self, rank..rank + 1, Some(&cell));
        }

        let found = self.find_unique(element.sort_key)?;
        let old = self.decode(found.bytes.clone())?;
        let cell = self.store_in_place_of(&old, element)?;
        tree.overwrite(self, &found, &cell)
    }

    /// Replaces the payload of `old`, and returns the new cell.
    fn store_in_place_of(
        &mut self,
        old: &LeafCell,
        element: Element,
    ) -> Result<Vec<u8>, ViewError> {
        self.delete_payload_of(old)?;
        let freed = match *old {
            LeafCell::Overflow { part, .. } => Some(part),
            LeafCell::InPage(_) => None,
        };
        self.store_payload(element, freed)
    }

    /// Deletes the overflow values and the index entries of a range of ranks.
    #[inline]
    fn delete_entries_of_range(
        &mut self,
        mut range: Range<u64>,
    ) -> Result<RemovedCells, ViewError> {
        let mut removed = RemovedCells::default();
        while !range.is_empty() {
            let cells = self.next_cells(&mut range, Direction::Forward)?;

            let mut parts = cells.iter().filter_map(LeafCell::prefetchable_part);
            if parts.any(|part| part.is_multiple_of(READ_AHEAD_INTERVAL)) {
                removed.starts_read_ahead = true;
            }
            // If the new element replaces a single large one, it can reuse the overflow value's
            // number.
            if let [LeafCell::Overflow { part, .. }] = *cells {
                removed.freed_part = Some(part);
            }

            for cell in &cells {
                self.delete_entries_of(cell)?;
            }
        }
        Ok(removed)
    }

    /// Deletes the overflow value and the index entry of a cell.
    fn delete_entries_of(&mut self, cell: &LeafCell) -> Result<(), ViewError> {
        self.delete_payload_of(cell)?;

        if has_members(self.kind) {
            let member_hash = self.member_hash(cell)?;
            self.index().delete(member_hash)?;
        }
        Ok(())
    }

    /// Deletes the overflow value of a cell, and subtracts its size from that of the collection.
    fn delete_payload_of(&mut self, cell: &LeafCell) -> Result<(), ViewError> {
        if let LeafCell::Overflow { part, .. } = cell {
            self.view.delete_part(&self.head.tree.part_key(*part))?;
        }

        let size = cell.size(self.kind);
        self.head.bytes = self.head.bytes.checked_sub(size).ok_or_else(|| self.inconsistency())?;
        Ok(())
    }

    /// Writes an element's overflow value and index entry, and returns its cell.
    fn store(&mut self, element: Element, freed: Option<u64>) -> Result<Vec<u8>, ViewError> {
        if self.is_too_wide(element.sort_key) {
            return Err(self.inconsistency());
        }

        if has_members(self.kind) {
            let member_hash = self.hash_of_member(&element)?;
            let sort_key = self.encode_sort_key(element.sort_key);
            self.index().put(member_hash, sort_key.into())?;
        }
        self.store_payload(element, freed)
    }

    /// Writes an element's overflow value, and returns its cell. `freed` is the number of the
    /// overflow value that the element replaces. Reusing that number lets a reader that retries
    /// after the change ask for the same parts as before.
    fn store_payload(
        &mut self,
        element: Element,
        freed: Option<u64>,
    ) -> Result<Vec<u8>, ViewError> {
        let size = element.size(self.kind);
        self.head.bytes = self.head.bytes.checked_add(size).ok_or_else(|| self.inconsistency())?;

        let mut cell = self.encode_sort_key(element.sort_key);
        if element.payload.len() > self.view.collections().payload_in_page_bytes() {
            let part = match freed {
                Some(part) => part,
                None => self.allocate()?,
            };
            put_overflow_reference(&mut cell, self.hash_of_member(&element)?, part, size);
            self.view.put_part(&self.head.tree.part_key(part), element.payload)?;
        } else {
            put_payload(&mut cell, &element.payload);
        }
        Ok(cell)
    }

    fn hash_of_member(&self, element: &Element) -> Result<u128, ViewError> {
        element.member(self.kind).map(hash).ok_or_else(|| self.inconsistency())
    }

    /// Starts loading the overflow values at one end into the store's cache. The pops of one key
    /// run one after another, so each of them would otherwise wait for its own disk read.
    fn read_ahead(&mut self, at_back: bool) -> Result<(), ViewError> {
        let length = self.head.length;
        let count = length.min(PREFETCHED_PARTS_MAX as u64);
        let mut range = if at_back { length - count..length } else { 0..count };

        let mut keys = Vec::new();
        while !range.is_empty() {
            let cells = self.next_cells(&mut range, Direction::reverse_if(at_back))?;
            let parts = cells.iter().filter_map(LeafCell::prefetchable_part);
            keys.extend(parts.map(|part| self.head.tree.part_key(part)));
        }

        self.view.warm_cache(keys);
        Ok(())
    }

    /// Gives a member that is stored in its page a new sort key. `from` is its current rank, and
    /// `to` is its rank afterward.
    pub(crate) fn move_member(
        &mut self,
        from: u64,
        to: u64,
        element: &Element,
    ) -> Result<(), ViewError> {
        let sort_key = self.encode_sort_key(element.sort_key);
        let cell = [&sort_key[..], &[IN_PAGE], &element.payload].concat();

        self.index().put(hash(&element.payload), sort_key.into())?;

        let mut tree = self.tree();
        if from == to {
            return tree.splice(self, from..from + 1, Some(&cell));
        }
        tree.splice(self, from..from + 1, None)?;
        tree.splice(self, to..to, Some(&cell))
    }

    /// Removes a cell from the tree but keeps its overflow value, for [`Self::put_cell`].
    pub(crate) fn take_cell(&mut self, rank: u64) -> Result<LeafCell, ViewError> {
        let cell = self.cell_at(rank)?;

        let mut tree = self.tree();
        tree.splice(self, rank..rank + 1, None)?;
        self.head.length = tree.length;
        Ok(cell)
    }

    /// Inserts the result of [`Self::take_cell`] with another sort key.
    pub(crate) fn put_cell(
        &mut self,
        rank: u64,
        sort_key: u128,
        member_hash: u128,
        cell: &LeafCell,
    ) -> Result<(), ViewError> {
        let mut bytes = self.encode_sort_key(sort_key);
        self.index().put(member_hash, bytes.clone().into())?;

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
}
