//! Searches a counted B+tree by sort key. Several elements can have the same sort key.

use bytes::Bytes;

use super::{CountedTree, PageStore, ROOT_PAGE};
use crate::formats::page::{ChildRef, TreePage};

/// A page, and those of the wanted sort keys that it can contain.
struct Candidate<'a> {
    child: ChildRef,
    keys: &'a [Vec<u8>],
}

/// A cell, and the leaf in which a search has found it.
pub(crate) struct FoundCell {
    pub(crate) bytes: Bytes,
    pub(super) leaf: TreePage,
    pub(super) leaf_number: u64,
    /// The position of the cell in its leaf.
    pub(super) index: usize,
}

impl CountedTree {
    /// Returns the number of cells whose sort key is less than `key`. It also returns the next cell
    /// if that is in the leaf where the search ends.
    pub(crate) fn seek<S: PageStore>(
        &self,
        store: &mut S,
        key: &[u8],
    ) -> Result<(u64, Option<Bytes>), S::Error> {
        let mut page = self.root(store)?;
        let mut rank = 0;
        while page.level() > 0 {
            // `find_key` counts the cells whose sort key is less than `key`. Descend into the child
            // of the last such cell, if there is one.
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
    pub(crate) fn last_before<S: PageStore>(
        &self,
        store: &mut S,
        key: &[u8],
    ) -> Result<Option<FoundCell>, S::Error> {
        let mut page = self.root(store)?;
        let mut number = ROOT_PAGE;
        loop {
            // The index of the last cell whose sort key is less than `key`.
            let Some(index) = page.find_key(key).checked_sub(1) else { return Ok(None) };
            let cell = page.cell(index).ok_or_else(|| store.inconsistency())?;
            if page.level() == 0 {
                let bytes = page.bytes().slice_ref(cell);
                return Ok(Some(FoundCell { bytes, leaf: page, leaf_number: number, index }));
            }

            let child = ChildRef::from_cell(cell).ok_or_else(|| store.inconsistency())?;
            page = self.child(store, &page, child)?;
            number = child.page;
        }
    }

    /// Returns the leaves that can contain any of these sort keys, which must be in order. It reads
    /// one level at a time, so that a database can return many pages at once.
    pub(crate) fn leaves_with<S: PageStore>(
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

    /// Returns all cells of some leaves.
    pub(crate) fn cells_of<S: PageStore>(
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
}
