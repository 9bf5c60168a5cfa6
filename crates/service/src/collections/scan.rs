//! Scans sets, sorted sets and paged hashes in the order of their members' hashes.
//!
//! That order depends only on the members. A cursor is a position in it, so it needs no state, and
//! it stays valid if scores change, members are added again or the key is replaced.
//!
//! The index lists the hashes with their sort keys, and the members are found in the leaves that
//! have those sort keys. If many members share a score, all of their leaves must be searched. The
//! page then grows to about one member per leaf, which keeps the cost of a whole scan linear.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kvstore_types::{RangeQuery, limits::ITEM_OVERHEAD_BYTES};

use super::{
    collection::Collection,
    element::Element,
    page::ChildRef,
    paged::{LeafCell, PagedElements, decode_sort_key},
    part_keys::member_hash_of,
    tree::PageStore as _,
};
use crate::{
    TransactionView, ViewError,
    limits::{PREFETCHED_PARTS_MAX, SCAN_BYTES_MAX, SCAN_MEMBERS_MAX, SCAN_TIED_MEMBERS_MAX},
};

/// The number of a hash's leading bits in a cursor. More would lose precision in Lua on Redis.
const POSITION_BITS: u32 = 45;
/// Cursors range from this number to twice this number. Any other cursor starts the scan, because it
/// comes from Redis or from an earlier version.
const FIRST_CURSOR: u64 = 1 << POSITION_BITS;

/// A member's hash and sort key.
type IndexEntry = (u128, u128);

impl Collection {
    /// Returns about `count` members from a cursor on, and the next cursor, which is 0 at the end.
    /// An inline collection is returned whole, as in Redis.
    pub fn scan(
        &self,
        view: &mut TransactionView,
        cursor: u64,
        count: usize,
    ) -> Result<(Vec<Element>, u64), ViewError> {
        if let Some(head) = self.head.paged()
            && (cursor != 0 || head.length > count as u64 || head.bytes > SCAN_BYTES_MAX)
        {
            let position =
                cursor.checked_sub(FIRST_CURSOR).filter(|position| *position < FIRST_CURSOR);
            let start = u128::from(position.unwrap_or(0)) << (u128::BITS - POSITION_BITS);
            return self.paged(view, *head).scan(start, count.min(SCAN_MEMBERS_MAX));
        }

        let mut elements = Vec::new();
        self.visit(view, 0..self.len(), false, |_, element| {
            elements.push(element);
            Ok::<_, ViewError>(true)
        })?;
        Ok((elements, 0))
    }
}

impl PagedElements<'_> {
    fn scan(&mut self, start: u128, mut count: usize) -> Result<(Vec<Element>, u64), ViewError> {
        let fitting = SCAN_BYTES_MAX / (self.head.bytes / self.head.length.max(1)).max(1);
        let count_max = SCAN_TIED_MEMBERS_MAX.min(fitting as usize);
        loop {
            let _reservation = self.view.reserve(count * ITEM_OVERHEAD_BYTES)?;
            let (entries, next) = self.index_page(start, count)?;
            let Some(&(last, _)) = entries.last() else { return Ok((Vec::new(), next)) };
            let mut sort_keys: Vec<u128> = entries.iter().map(|(_, sort_key)| *sort_key).collect();
            sort_keys.sort_unstable();
            sort_keys.dedup();
            let encoded: Vec<_> = sort_keys.iter().map(|key| self.encode_sort_key(*key)).collect();
            let leaves = self.tree().leaves_with(self, &encoded)?;
            if leaves.len() > count * 2 && count < count_max && next != 0 {
                count = leaves.len().min(count_max);
                continue;
            }
            let cells = self.find_cells(&leaves, &sort_keys, start..=last)?;
            if cells.len() != entries.len() {
                return Err(self.inconsistency());
            }
            return self.load_elements(&cells, next);
        }
    }

    /// Returns the next entries of the index, and the cursor that follows them.
    fn index_page(
        &mut self,
        start: u128,
        count: usize,
    ) -> Result<(Vec<IndexEntry>, u64), ViewError> {
        let (tree, mut entries) = (self.head.tree, Vec::<IndexEntry>::new());
        let after = start.checked_sub(1).map(|before| tree.index_key(before));
        let mut query = RangeQuery { after, ..RangeQuery::of(tree.index()) };
        loop {
            query.limit = (count.saturating_sub(entries.len()) + 1).max(PREFETCHED_PARTS_MAX);
            query.after = self.view.list_parts(&query, |key, value| {
                entries.extend(member_hash_of(key).zip(Some(decode_sort_key(&value.bytes))));
            })?;
            entries.sort_unstable();
            // Members with the same cursor must be on the same page.
            let mut end = 0;
            for same in entries.chunk_by(|left, right| cursor_of(left.0) == cursor_of(right.0)) {
                if let Some(&(next, _)) = same.first().filter(|_| end >= count) {
                    entries.truncate(end);
                    return Ok((entries, cursor_of(next)));
                }
                end += same.len();
            }
            if query.after.is_none() {
                return Ok((entries, 0));
            }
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
                let cell = self.decode(&bytes)?;
                if sort_keys.binary_search(&cell.sort_key()).is_ok()
                    && let hash = cell.member_hash(self.kind)
                    && hashes.contains(&hash)
                {
                    // A slice would keep the member's whole page in memory.
                    found.push((cursor_of(hash), self.decode(&Bytes::copy_from_slice(&bytes))?));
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
        let (mut elements, mut bytes, mut previous) = (Vec::new(), 0, 0);
        for cells in cells.chunks(PREFETCHED_PARTS_MAX) {
            self.prefetch_payloads(cells.iter().map(|(_, cell)| cell));
            for (cursor, cell) in cells {
                if bytes >= SCAN_BYTES_MAX && *cursor != previous {
                    return Ok((elements, *cursor));
                }

                let element = self.load(cell.clone())?;
                (bytes, previous) = (bytes + element.payload.len() as u64, *cursor);
                elements.push(element);
            }
        }
        Ok((elements, next))
    }
}

const fn cursor_of(member_hash: u128) -> u64 {
    FIRST_CURSOR + (member_hash >> (u128::BITS - POSITION_BITS)) as u64
}
