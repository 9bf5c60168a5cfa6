//! Scans sets, sorted sets and paged hashes in the order of their members' hashes.
//!
//! That order depends only on the members. A cursor is a position in it, so it needs no state, and
//! it stays valid if scores change, members are added again or the key is replaced.
//!
//! A page of a scan lists the next hashes in the index, and then finds their members in the leaves
//! that have those sort keys.
//!
//! If many members share a score, all of their leaves must be searched. The page then grows to
//! about one member per leaf, which keeps the cost of a whole scan linear.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;

use super::{
    PagedElements,
    leaf_cell::LeafCell,
    member_index::IndexEntry,
    scan_cursor::{END_OF_SCAN, cursor_of, first_hash_of},
};
use crate::{
    ViewError,
    collections::tree::PageStore as _,
    formats::{element::Element, page::ChildRef},
    limits::{PREFETCHED_PARTS_MAX, SCAN_BYTES_MAX, SCAN_MEMBERS_MAX, SCAN_TIED_MEMBERS_MAX},
};

impl PagedElements<'_> {
    /// Like `Collection::scan`, but the elements are always in the order of their cursors.
    pub fn scan(&mut self, cursor: u64, count: usize) -> Result<(Vec<Element>, u64), ViewError> {
        let start = first_hash_of(cursor);

        let mut count = count.min(SCAN_MEMBERS_MAX);
        let average_bytes = (self.head.bytes / self.head.length.max(1)).max(1);
        let count_max = SCAN_TIED_MEMBERS_MAX.min((SCAN_BYTES_MAX / average_bytes) as usize);

        loop {
            let _reservation = self.view.reserve(count * ITEM_OVERHEAD_BYTES)?;
            let (entries, next) = self.index().page(start, count)?;
            let Some(last) = entries.last() else { return Ok((Vec::new(), next)) };

            // If shared scores spread the members over many leaves, start again with a larger page.
            // Each repetition raises `count` toward `count_max`, so the loop ends.
            let sort_keys = distinct_sort_keys(&entries);
            let leaves = self.leaves_with(&sort_keys)?;
            let is_spread_out = leaves.len() > count * 2;
            let is_last_page = next == END_OF_SCAN;
            if is_spread_out && !is_last_page && count < count_max {
                count = leaves.len().min(count_max);
                continue;
            }

            let cells = self.find_cells(&leaves, &sort_keys, start..=last.member_hash)?;
            if cells.len() != entries.len() {
                return Err(self.inconsistency());
            }
            return self.load_elements(&cells, next);
        }
    }

    /// Returns the cells whose hashes are in a range, each with its cursor and in cursor order.
    fn find_cells(
        &mut self,
        leaves: &[ChildRef],
        sort_keys: &[u128],
        hashes: RangeInclusive<u128>,
    ) -> Result<Vec<(u64, LeafCell)>, ViewError> {
        let mut found = Vec::new();
        for leaves in leaves.chunks(PREFETCHED_PARTS_MAX) {
            for bytes in self.tree().cells_of(self, leaves)? {
                let cell = self.decode(bytes.clone())?;
                if sort_keys.binary_search(&cell.sort_key()).is_err() {
                    continue;
                }

                let hash = self.member_hash(&cell)?;
                if hashes.contains(&hash) {
                    // A slice would keep the member's whole page in memory.
                    found.push((cursor_of(hash), self.decode(Bytes::copy_from_slice(&bytes))?));
                }
            }
        }

        found.sort_unstable_by_key(|(cursor, _)| *cursor);
        Ok(found)
    }

    /// Loads as many of the cells as fit into a page.
    fn load_elements(
        &mut self,
        cells: &[(u64, LeafCell)],
        next: u64,
    ) -> Result<(Vec<Element>, u64), ViewError> {
        let mut elements = Vec::new();
        let mut bytes = 0;
        let mut previous_cursor = 0;

        for cells in cells.chunks(PREFETCHED_PARTS_MAX) {
            self.prefetch_payloads(cells.iter().map(|(_, cell)| cell));
            for (cursor, cell) in cells {
                // Members with the same cursor must be on the same page.
                if bytes >= SCAN_BYTES_MAX && *cursor != previous_cursor {
                    return Ok((elements, *cursor));
                }

                let element = self.load(cell.clone())?;
                bytes += element.payload.len() as u64;
                previous_cursor = *cursor;
                elements.push(element);
            }
        }
        Ok((elements, next))
    }
}

/// Returns the sort keys of the entries in ascending order, without duplicates.
fn distinct_sort_keys(entries: &[IndexEntry]) -> Vec<u128> {
    let mut sort_keys: Vec<u128> = entries.iter().map(|entry| entry.sort_key).collect();
    sort_keys.sort_unstable();
    sort_keys.dedup();
    sort_keys
}
