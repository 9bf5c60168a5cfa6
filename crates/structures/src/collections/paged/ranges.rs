//! Reads ranges of elements from a paged collection.

use std::ops::Range;

use super::{
    PagedElements,
    leaf_cell::{IN_OVERFLOW, IN_PAGE, LeafCell},
};
use crate::{
    TransactionView, ViewError,
    collections::tree::{Direction, PageStore as _},
    formats::element::Element,
    limits::{INLINE_READ_BYTES_MAX, PREFETCHED_PARTS_MAX},
};

/// The factor by which the number of leaves grows from one read of a scan to the next.
const LEAVES_GROWTH: usize = 8;

impl PagedElements<'_> {
    /// Passes the elements in a range of ranks to `visit`, until it returns `false`.
    #[inline]
    pub(crate) fn visit<E: From<ViewError>>(
        &mut self,
        mut range: Range<u64>,
        direction: Direction,
        mut visit: impl FnMut(&mut TransactionView, Element) -> Result<bool, E>,
    ) -> Result<(), E> {
        while !range.is_empty() {
            let mut cells = self.next_cells(&mut range, direction)?.into_iter();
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

    /// Returns the next cells of a scan in scan order, and removes their ranks from `range`.
    pub(crate) fn next_cells(
        &mut self,
        range: &mut Range<u64>,
        direction: Direction,
    ) -> Result<Vec<LeafCell>, ViewError> {
        self.leaves_max = (self.leaves_max * LEAVES_GROWTH).clamp(1, PREFETCHED_PARTS_MAX);
        let mut cells = self.tree().cells(self, range.clone(), direction, self.leaves_max)?;

        match direction {
            Direction::Forward => range.start += cells.len() as u64,
            Direction::Reverse => {
                cells.reverse();
                range.end -= cells.len() as u64;
            }
        }

        let mut decoded = Vec::with_capacity(cells.len());
        for cell in cells {
            decoded.push(self.decode(cell)?);
        }
        Ok(decoded)
    }

    pub(crate) fn cell_at(&mut self, rank: u64) -> Result<LeafCell, ViewError> {
        let cell = self.next_cells(&mut (rank..rank + 1), Direction::Forward)?.pop();
        cell.ok_or_else(|| self.inconsistency())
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

                self.view.record_large_element_read();
                let payload = self.view.read_part(&self.head.tree.part_key(part))?;
                Ok(Element::new(sort_key, payload.ok_or_else(|| self.inconsistency())?))
            }
        }
    }

    /// Passes the payloads in a range to `visit` without copying them. Returns `false` if any is
    /// stored outside its page.
    pub(crate) fn visit_in_page(
        &mut self,
        mut range: Range<u64>,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<bool, ViewError> {
        let tree = self.tree();
        let mut has_overflow = false;

        while !range.is_empty() && !has_overflow {
            let mut visited_count = 0;
            tree.visit_leaves(
                self,
                range.clone(),
                Direction::Forward,
                PREFETCHED_PARTS_MAX,
                |leaf, positions| {
                    for index in positions {
                        // The tag follows the sort key. `None` reports a malformed cell.
                        match leaf.cell(index)?.get(tree.key_bytes..)? {
                            [IN_PAGE, payload @ ..] => visit(payload),
                            [IN_OVERFLOW, ..] => has_overflow = true,
                            _ => return None,
                        }
                        visited_count += 1;
                    }
                    Some(())
                },
            )?;

            if visited_count == 0 {
                return Err(self.inconsistency());
            }
            range.start += visited_count;
        }
        Ok(!has_overflow)
    }
}
