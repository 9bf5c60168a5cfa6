//! A counted B+tree of opaque cells. It is a pure data structure that keeps its pages in a
//! `PageStore`.
//!
//! A leaf (level 0) has one *cell* for each element, which starts with the element's sort key. An
//! inner page has one cell for each child, with the child's lowest sort key and its number of
//! elements. These counts make every operation by *rank*, an element's position from 0,
//! logarithmic. If the children hold 40, 25 and 30 elements, rank 50 is rank 10 in the second one.
//!
//! Pages are updated in place, and the root is always page 0. This file reads the tree, and
//! `splice.rs` changes it.

mod splice;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::page::{ChildRef, TreePage};

pub(super) const ROOT_PAGE: u64 = 0;
/// The most cells for which a read allocates memory in advance.
const PREALLOCATED_CELLS_MAX: u64 = 128;

/// The storage for the pages of one tree.
pub(super) trait PageStore {
    type Error;

    /// Returns `None` if the page is missing or malformed.
    fn read(&mut self, number: u64) -> Result<Option<TreePage>, Self::Error>;
    /// Stores a page, or deletes it if `page` is `None`.
    fn write(&mut self, number: u64, page: Option<TreePage>) -> Result<(), Self::Error>;
    /// Returns a page number that has never been used.
    fn allocate(&mut self) -> Result<u64, Self::Error>;
    /// Announces the pages that are likely to be read next.
    fn prefetch(&mut self, pages: impl Iterator<Item = u64>);
    /// Returns the error for pages that are missing or do not fit together.
    fn inconsistency(&self) -> Self::Error;
}

#[derive(Debug, Clone, Copy)]
pub(super) struct CountedTree {
    /// The width of the sort key at the start of each cell.
    pub(super) key_bytes: usize,
    pub(super) page_bytes: usize,
    pub(super) length: u64,
}

/// A child, and the rank of its first element in the whole tree.
#[derive(Clone, Copy)]
struct RankedChild {
    first_rank: u64,
    child: ChildRef,
}

/// A page, and those of the wanted sort keys that it can contain.
struct Candidate<'a> {
    child: ChildRef,
    keys: &'a [Vec<u8>],
}

impl CountedTree {
    /// Returns the first cells of a range of ranks, or the last ones if `from_end` is set. They are
    /// in rank order and come from at most `leaves_max` leaves. The range must not be empty.
    pub(super) fn cells<S: PageStore>(
        &self,
        store: &mut S,
        range: Range<u64>,
        from_end: bool,
        leaves_max: usize,
    ) -> Result<Vec<Bytes>, S::Error> {
        let capacity = range.end.saturating_sub(range.start).min(PREALLOCATED_CELLS_MAX);
        let mut cells = Vec::with_capacity(capacity as usize);
        self.visit_leaves(store, range, from_end, leaves_max, |leaf, positions| {
            leaf.append_cells(positions, &mut cells)
        })?;

        if cells.is_empty() { Err(store.inconsistency()) } else { Ok(cells) }
    }

    /// Like [`Self::cells`], but passes each leaf and the positions of its cells to `visit`.
    pub(super) fn visit_leaves<S: PageStore>(
        &self,
        store: &mut S,
        range: Range<u64>,
        from_end: bool,
        leaves_max: usize,
        mut visit: impl FnMut(&TreePage, Range<usize>) -> Option<()>,
    ) -> Result<(), S::Error> {
        let mut page = self.root(store)?;
        if range.end > self.length {
            return Err(store.inconsistency());
        }

        let mut first_rank = 0;
        while page.level() > 0 {
            // Order the children from the end at which the read starts, so that both the prefetch
            // and the truncation keep the nearest ones.
            let mut children = children_in_range(&page, first_rank, &range)
                .ok_or_else(|| store.inconsistency())?;
            if from_end {
                children.reverse();
            }

            // Prefetch before truncating, because a scan reads the remaining children next.
            store.prefetch(children.iter().map(|ranked| ranked.child.page));
            children.truncate(leaves_max);

            // Several leaves are read only if they share this parent. `visit` expects rank order
            // in both directions, so the sort undoes the reversal.
            if page.level() == 1 && children.len() > 1 {
                children.sort_unstable_by_key(|ranked| ranked.first_rank);
                return self.visit_siblings(store, &children, &range, visit);
            }

            let next = children.first().ok_or_else(|| store.inconsistency())?;
            page = self.child(store, &page, next.child)?;
            first_rank = next.first_rank;
        }

        let positions = positions_in_leaf(&page, first_rank, &range);
        visit(&page, positions).ok_or_else(|| store.inconsistency())
    }

    /// Returns the leaves that can contain any of these sort keys, which must be in order. It reads
    /// one level at a time, so that a database can return many pages at once.
    pub(super) fn leaves_with<S: PageStore>(
        &self,
        store: &mut S,
        keys: &[Vec<u8>],
    ) -> Result<Vec<ChildRef>, S::Error> {
        let root = ChildRef { page: ROOT_PAGE, count: self.length };
        let mut candidates = vec![Candidate { child: root, keys }];
        let height = self.root(store)?.level();

        for level in (1..=height).rev() {
            let parents = std::mem::take(&mut candidates);
            for (index, parent) in parents.iter().enumerate() {
                store.prefetch(parents.iter().skip(index).map(|parent| parent.child.page));
                let page = self.load_at(store, parent.child, level)?;
                self.distribute_keys(&page, parent.keys, &mut candidates)
                    .ok_or_else(|| store.inconsistency())?;
            }
        }

        Ok(candidates.into_iter().map(|leaf| leaf.child).collect())
    }

    /// Returns all cells of some leaves.
    pub(super) fn cells_of<S: PageStore>(
        &self,
        store: &mut S,
        leaves: &[ChildRef],
    ) -> Result<Vec<Bytes>, S::Error> {
        let mut cells = Vec::new();
        for (index, leaf) in leaves.iter().enumerate() {
            store.prefetch(leaves.iter().skip(index).map(|leaf| leaf.page));
            let leaf = self.load_at(store, *leaf, 0)?;
            leaf.append_cells(0..leaf.len(), &mut cells).ok_or_else(|| store.inconsistency())?;
        }
        Ok(cells)
    }

    /// Returns the number of cells whose sort key is less than `key`. It also returns the next cell
    /// if that is in the leaf where the search ends.
    pub(super) fn seek<S: PageStore>(
        &self,
        store: &mut S,
        key: &[u8],
    ) -> Result<(u64, Option<Bytes>), S::Error> {
        let mut page = self.root(store)?;
        let mut rank = 0;
        while page.level() > 0 {
            // Descend into the last child whose lowest sort key is less than `key`, if there is
            // one.
            let Some(index) = page.find_key(key).checked_sub(1) else { return Ok((rank, None)) };

            // The sum cannot wrap around, because it is at most the page's count. `wrapping_add`
            // only avoids an overflow check for each child, which release builds also have.
            let skipped = page.children(0).ok_or_else(|| store.inconsistency())?.take(index);
            rank += skipped.map(|child| child.count).fold(0, u64::wrapping_add);

            let child = page.child(index).ok_or_else(|| store.inconsistency())?;
            page = self.child(store, &page, child)?;
        }

        // If all sort keys of the leaf are less than `key`, it has no cell at this index.
        let index = page.find_key(key);
        let next_cell = page.cell(index).map(|cell| page.bytes().slice_ref(cell));
        Ok((rank + index as u64, next_cell))
    }

    /// Returns the last cell whose sort key is less than `key`. Unlike [`Self::seek`], this always
    /// ends in the leaf of that cell, and it computes no rank.
    pub(super) fn last_before<S: PageStore>(
        &self,
        store: &mut S,
        key: &[u8],
    ) -> Result<Option<Bytes>, S::Error> {
        let mut page = self.root(store)?;
        loop {
            let Some(index) = page.find_key(key).checked_sub(1) else { return Ok(None) };
            let cell = page.cell(index).ok_or_else(|| store.inconsistency())?;
            if page.level() == 0 {
                return Ok(Some(page.bytes().slice_ref(cell)));
            }

            let child = ChildRef::from_cell(cell).ok_or_else(|| store.inconsistency())?;
            page = self.child(store, &page, child)?;
        }
    }

    /// Passes consecutive leaves to `visit`, each with the positions of its cells in `range`.
    fn visit_siblings<S: PageStore>(
        &self,
        store: &mut S,
        leaves: &[RankedChild],
        range: &Range<u64>,
        mut visit: impl FnMut(&TreePage, Range<usize>) -> Option<()>,
    ) -> Result<(), S::Error> {
        for (index, ranked) in leaves.iter().enumerate() {
            store.prefetch(leaves.iter().skip(index).map(|ranked| ranked.child.page));
            let leaf = self.load_at(store, ranked.child, 0)?;

            let positions = positions_in_leaf(&leaf, ranked.first_rank, range);
            visit(&leaf, positions).ok_or_else(|| store.inconsistency())?;
        }
        Ok(())
    }

    /// Appends the children of `page` that can contain any of the sorted `keys`. Returns `None` if
    /// the page is malformed.
    fn distribute_keys<'a>(
        &self,
        page: &TreePage,
        keys: &'a [Vec<u8>],
        candidates: &mut Vec<Candidate<'a>>,
    ) -> Option<()> {
        let mut lowest_in_child = self.sort_key_at(page, 0)?;
        for (index, child) in page.children(0)?.enumerate() {
            let start = keys.partition_point(|key| **key < *lowest_in_child);

            // Equal sort keys can span several pages, so the child can also contain the lowest key
            // of the next child.
            let mut end = keys.len();
            if index + 1 < page.len() {
                let lowest_in_next = self.sort_key_at(page, index + 1)?;
                end = keys.partition_point(|key| **key <= *lowest_in_next);
                lowest_in_child = lowest_in_next;
            }

            if start < end {
                candidates.push(Candidate { child, keys: keys.get(start..end)? });
            }
        }
        Some(())
    }

    fn sort_key_at<'a>(&self, page: &'a TreePage, index: usize) -> Option<&'a [u8]> {
        page.cell(index)?.get(..self.key_bytes)
    }

    fn root<S: PageStore>(&self, store: &mut S) -> Result<TreePage, S::Error> {
        match self.length {
            0 => Ok(TreePage::empty(0)),
            count => self.load(store, ChildRef { page: ROOT_PAGE, count }),
        }
    }

    /// Loads a child. Checking its level makes every descent end, even in inconsistent pages.
    fn child<S: PageStore>(
        &self,
        store: &mut S,
        parent: &TreePage,
        child: ChildRef,
    ) -> Result<TreePage, S::Error> {
        let level = parent.level().checked_sub(1).ok_or_else(|| store.inconsistency())?;
        self.load_at(store, child, level)
    }

    fn load_at<S: PageStore>(
        &self,
        store: &mut S,
        child: ChildRef,
        level: u8,
    ) -> Result<TreePage, S::Error> {
        let page = self.load(store, child)?;
        if page.level() == level { Ok(page) } else { Err(store.inconsistency()) }
    }

    fn load<S: PageStore>(&self, store: &mut S, child: ChildRef) -> Result<TreePage, S::Error> {
        let page = store.read(child.page)?.filter(|page| page.count() == child.count);
        page.ok_or_else(|| store.inconsistency())
    }
}

/// Returns the children of an inner page that hold any rank of `range`. `page_rank` is the rank of
/// the page's first element. Returns `None` if the page is malformed.
#[inline]
fn children_in_range(
    page: &TreePage,
    page_rank: u64,
    range: &Range<u64>,
) -> Option<SmallVec<[RankedChild; 2]>> {
    // The range can start in an earlier page.
    let first = page.find_rank(range.start.saturating_sub(page_rank))?;

    let mut children = SmallVec::new();
    let mut first_rank = page_rank + first.first_rank;
    for child in page.children(first.index)? {
        if first_rank >= range.end {
            break;
        }
        children.push(RankedChild { first_rank, child });
        first_rank += child.count;
    }
    Some(children)
}

/// Returns the positions of those cells of a leaf whose ranks are in `range`. The range can extend
/// beyond the leaf on both sides.
#[inline]
fn positions_in_leaf(leaf: &TreePage, first_rank: u64, range: &Range<u64>) -> Range<usize> {
    let start = range.start.saturating_sub(first_rank).min(leaf.count());
    let end = range.end.saturating_sub(first_rank).min(leaf.count());
    start as usize..end as usize
}
