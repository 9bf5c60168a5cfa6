//! A counted B+tree of opaque cells. It is a pure data structure that keeps its pages in a
//! `PageStore`.
//!
//! Each inner page counts the elements below each child, so every operation by rank is logarithmic.
//! Pages are updated in place, and the root is always page 0. A page splits in the middle, except
//! that an insert at either end of the tree starts a new page, which keeps a queue's pages full. A
//! page below a quarter of its size merges with a neighbor if both fit. The pages at either end do
//! not merge, because a queue is about to empty or fill them.

#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::page::{ChildRef, InnerCell, TreePage};

pub(super) const ROOT_PAGE: u64 = 0;

/// The storage for the pages of one tree.
pub(super) trait PageStore {
    type Error;

    /// Returns `None` if the page is missing or malformed.
    fn read(&mut self, number: u64) -> Result<Option<TreePage>, Self::Error>;
    /// Stores a page, or deletes it if `page` is `None`.
    fn write(&mut self, number: u64, page: Option<TreePage>) -> Result<(), Self::Error>;
    /// Returns a page number that has never been used.
    fn allocate(&mut self) -> u64;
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

/// The position at which a page that has become too large is split.
#[derive(Clone, Copy)]
enum SplitPoint {
    AfterFirst,
    Middle,
    BeforeLast,
}

/// The part of a splice that concerns one page.
struct PageEdit<'a> {
    /// The ranks to remove, relative to the page.
    range: Range<u64>,
    cell: Option<&'a [u8]>,
    split: SplitPoint,
    /// Whether the page is the first one of its level. `is_last` says whether it is the last one.
    is_first: bool,
    is_last: bool,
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
        let mut cells = Vec::with_capacity(range.end.saturating_sub(range.start).min(128) as usize);
        self.visit_leaves(store, range, from_end, leaves_max, |leaf, range| {
            leaf.append_cells(range, &mut cells)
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
        let mut append = |leaf: &TreePage, base: u64| {
            let at = |rank: u64| rank.saturating_sub(base).min(leaf.count()) as usize;
            visit(leaf, at(range.start)..at(range.end))
        };
        let mut page = self.root(store)?;
        let mut base = 0;
        while page.level() > 0 {
            let first = page.find_rank(range.start.saturating_sub(base));
            let (index, start) = first.ok_or_else(|| store.inconsistency())?;
            let mut end = base + start;
            let with_start = page.children(index).map(|child| {
                end += child.count;
                (end - child.count, child)
            });
            let mut children: SmallVec<[_; 2]> =
                with_start.take_while(|(start, _)| *start < range.end).collect();
            if from_end {
                children.reverse();
            }
            store.prefetch(children.iter().map(|(_, child)| child.page));
            children.truncate(leaves_max);

            if page.level() == 1 && children.len() > 1 {
                children.sort_unstable_by_key(|(start, _)| *start);
                for (index, (start, child)) in children.iter().enumerate() {
                    store.prefetch(children.iter().skip(index).map(|(_, child)| child.page));
                    append(&self.child(store, &page, *child)?, *start)
                        .ok_or_else(|| store.inconsistency())?;
                }
                return Ok(());
            }
            let &(start, child) = children.first().ok_or_else(|| store.inconsistency())?;
            page = self.child(store, &page, child)?;
            base = start;
        }
        append(&page, base).ok_or_else(|| store.inconsistency())
    }

    /// Returns the leaves that can contain any of these sort keys, which must be in order. It reads
    /// one level at a time, so that a database can return many pages at once.
    pub(super) fn leaves_with<S: PageStore>(
        &self,
        store: &mut S,
        keys: &[Vec<u8>],
    ) -> Result<Vec<ChildRef>, S::Error> {
        let mut pages = vec![(ChildRef { page: ROOT_PAGE, count: self.length }, keys)];
        for level in (1..=self.root(store)?.level()).rev() {
            let parents = std::mem::take(&mut pages);
            for (index, (parent, keys)) in parents.iter().enumerate() {
                store.prefetch(parents.iter().skip(index).map(|(parent, _)| parent.page));
                let page = self.load_at(store, *parent, level)?;
                let lowest = page.cells().map(|cell| cell.get(..self.key_bytes));
                let mut children = lowest.zip(page.children(0)).peekable();
                while let Some((lowest, child)) = children.next() {
                    let start = keys.partition_point(|key| Some(&**key) < lowest);
                    // Equal sort keys can span several pages.
                    let end = children.peek().map_or(keys.len(), |(next, _)| {
                        keys.partition_point(|key| Some(&**key) <= *next)
                    });
                    if let Some(keys @ [_, ..]) = keys.get(start..end) {
                        pages.push((child, keys));
                    }
                }
            }
        }
        Ok(pages.into_iter().map(|(leaf, _)| leaf).collect())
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
            let Some(index) = page.find_key(key).checked_sub(1) else { return Ok((rank, None)) };
            rank +=
                page.children(0).take(index).map(|child| child.count).fold(0, u64::wrapping_add);
            let child = page.cell(index).ok_or_else(|| store.inconsistency())?;
            page = self.child(store, &page, ChildRef::from_cell(child))?;
        }
        let index = page.find_key(key);
        Ok((rank + index as u64, page.cell(index).map(|cell| page.bytes().slice_ref(cell))))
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
            page = self.child(store, &page, ChildRef::from_cell(cell))?;
        }
    }

    /// Removes a range of ranks, which may be empty, and inserts `cell` in its place. The caller
    /// must keep the sort keys in order. After an error, the writes must be rolled back.
    pub(super) fn splice<S: PageStore>(
        &mut self,
        store: &mut S,
        range: Range<u64>,
        cell: Option<&[u8]>,
    ) -> Result<(), S::Error> {
        if range.start > range.end || range.end > self.length {
            return Err(store.inconsistency());
        }
        let split = match (range.end, range.start == self.length) {
            (0, _) => SplitPoint::AfterFirst,
            (_, true) => SplitPoint::BeforeLast,
            _ => SplitPoint::Middle,
        };
        let root = self.root(store)?;
        let edit = PageEdit { range, cell, split, is_first: true, is_last: true };
        let mut root = self.edit(store, &root, edit)?;
        while root.level() > 0
            && root.len() == 1
            && let Some(child) = root.cell(0).map(ChildRef::from_cell)
        {
            root = self.child(store, &root, child)?;
            store.write(child.page, None)?;
        }
        if self.must_split(&root) {
            let parent = TreePage::empty(root.level().saturating_add(1));
            let number = store.allocate();
            let mut cells = SmallVec::new();
            self.save(store, number, root, split, &mut cells)?;
            root = parent.splice(0..0, &cells).ok_or_else(|| store.inconsistency())?;
        }
        self.length = root.count();
        store.write(ROOT_PAGE, (self.length > 0).then_some(root))
    }

    /// Applies an edit below a page. Returns the new page, which may be empty or too large.
    fn edit<S: PageStore>(
        &self,
        store: &mut S,
        page: &TreePage,
        edit: PageEdit<'_>,
    ) -> Result<TreePage, S::Error> {
        let PageEdit { range, mut cell, split, is_first, is_last } = edit;
        if page.level() == 0 {
            let positions = range.start as usize..range.end as usize;
            return page.splice(positions, cell.as_slice()).ok_or_else(|| store.inconsistency());
        }
        let (first_index, mut end) =
            page.find_rank(range.start).ok_or_else(|| store.inconsistency())?;
        let mut replaced = first_index..first_index;
        let mut cells = SmallVec::new();
        let mut underfull = Vec::new();
        for child in page.children(first_index) {
            let start = end;
            end += child.count;
            replaced.end += 1;
            let edit = PageEdit {
                range: range.start.saturating_sub(start)..range.end.min(end) - start,
                cell: cell.take(),
                split,
                is_first: is_first && start == 0,
                is_last: is_last && replaced.end == page.len(),
            };
            let removed = edit.range.end - edit.range.start;
            let count = child.count - removed + u64::from(edit.cell.is_some());
            if count == 0 && page.level() == 1 {
                store.write(child.page, None)?;
            } else {
                let may_merge =
                    (1..child.count).contains(&count) && !edit.is_first && !edit.is_last;
                let loaded = self.child(store, page, child)?;
                let edited = self.edit(store, &loaded, edit)?;
                if may_merge && edited.size() < self.page_bytes / 4 {
                    underfull.push(first_index + cells.len());
                }
                self.save(store, child.page, edited, split, &mut cells)?;
            }
            if range.end <= end {
                break;
            }
        }
        let page = page.splice(replaced, &cells).ok_or_else(|| store.inconsistency())?;
        underfull.into_iter().rev().try_fold(page, |page, index| self.merge(store, page, index))
    }

    /// Stores a page as zero, one or two pages, and appends the cells that refer to them.
    fn save<S: PageStore>(
        &self,
        store: &mut S,
        number: u64,
        page: TreePage,
        split: SplitPoint,
        cells: &mut SmallVec<[InnerCell; 2]>,
    ) -> Result<(), S::Error> {
        let Some(last) = page.len().checked_sub(1) else { return store.write(number, None) };
        let mut write = |store: &mut S, number, page: TreePage| {
            let cell = page.parent_cell(self.key_bytes, number);
            cells.push(cell.ok_or_else(|| store.inconsistency())?);
            store.write(number, Some(page))
        };
        let index = match split {
            _ if !self.must_split(&page) => return write(store, number, page),
            SplitPoint::AfterFirst => 1,
            SplitPoint::Middle => page.middle().clamp(1, last),
            SplitPoint::BeforeLast => last,
        };
        let [left, right] = page.split(index).ok_or_else(|| store.inconsistency())?;
        write(store, number, left)?;
        let number = store.allocate();
        write(store, number, right)
    }

    /// Merges the child at `index` with its left or right neighbor, if both fit into one page.
    fn merge<S: PageStore>(
        &self,
        store: &mut S,
        parent: TreePage,
        index: usize,
    ) -> Result<TreePage, S::Error> {
        for first in index.checked_sub(1).into_iter().chain([index]) {
            let pair: Vec<ChildRef> = parent.children(first).take(2).collect();
            let [left, right] = *pair else { continue };
            let joined =
                self.child(store, &parent, left)?.join(&self.child(store, &parent, right)?);
            let joined = joined.ok_or_else(|| store.inconsistency())?;
            if !self.must_split(&joined) {
                let mut cells = SmallVec::new();
                self.save(store, left.page, joined, SplitPoint::Middle, &mut cells)?;
                store.write(right.page, None)?;
                let spliced = parent.splice(first..first + 2, &cells);
                return spliced.ok_or_else(|| store.inconsistency());
            }
        }
        Ok(parent)
    }

    /// An inner page needs four children to split, so that the height stays logarithmic even if the
    /// pages are tiny.
    fn must_split(&self, page: &TreePage) -> bool {
        let cells_min = if page.level() == 0 { 2 } else { 4 };
        page.size() > self.page_bytes && page.len() >= cells_min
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
