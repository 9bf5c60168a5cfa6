//! Changes a counted B+tree, and keeps it balanced.
//!
//! A page consists of *cells*. A leaf has level 0 and one cell for each element. An inner page has
//! one cell for each child, which includes the number of elements below that child. `len()` counts
//! a page's cells, whereas `count()` counts all elements below the page. An element's *rank* is its
//! position, counted from 0. Writing `None` to a page number deletes that page.
//!
//! A page splits in the middle, except that an insert at either end of the tree starts a new page,
//! which keeps a queue's pages full. A page below a quarter of its size merges with a neighbor if
//! both fit. The pages at either end do not merge, because a queue is about to empty or fill them.

use std::ops::Range;

use smallvec::SmallVec;

use super::{CountedTree, PageStore, ROOT_PAGE};
use crate::collections::page::{ChildRef, InnerCell, TreePage};

/// The cells that refer to saved pages. One page is saved as at most two.
type ParentCells = SmallVec<[InnerCell; 2]>;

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

/// The change to an inner page that results from editing its children.
struct ParentChange {
    /// The positions of the edited children.
    replaced: Range<usize>,
    /// The cells that take their place.
    cells: ParentCells,
    /// The new positions of the children that should merge with a neighbor, in ascending order.
    underfull: Vec<usize>,
}

impl CountedTree {
    /// Removes a range of ranks, which may be empty, and inserts `cell` in its place. The caller
    /// must keep the sort keys in order. After an error, the writes must be rolled back.
    pub(in crate::collections) fn splice<S: PageStore>(
        &mut self,
        store: &mut S,
        range: Range<u64>,
        cell: Option<&[u8]>,
    ) -> Result<(), S::Error> {
        let lacks_sort_key = cell.is_some_and(|cell| cell.len() < self.key_bytes);
        if range.start > range.end || range.end > self.length || lacks_sort_key {
            return Err(store.inconsistency());
        }

        let split = self.split_point(&range);
        let edit = PageEdit { range, cell, split, is_first: true, is_last: true };
        let old_root = self.root(store)?;
        let mut root = self.edit(store, &old_root, edit)?;

        while root.level() > 0 && root.len() == 1 {
            root = self.remove_level(store, &root)?;
        }
        if self.must_split(&root) {
            root = self.add_level(store, root, split)?;
        }

        self.length = root.count();
        store.write(ROOT_PAGE, (self.length > 0).then_some(root))
    }

    const fn split_point(&self, range: &Range<u64>) -> SplitPoint {
        if range.end == 0 {
            SplitPoint::AfterFirst
        } else if range.start == self.length {
            SplitPoint::BeforeLast
        } else {
            SplitPoint::Middle
        }
    }

    /// Returns the only child of the root as the new root, and frees the child's page number.
    fn remove_level<S: PageStore>(
        &self,
        store: &mut S,
        root: &TreePage,
    ) -> Result<TreePage, S::Error> {
        let child = root.child(0).ok_or_else(|| store.inconsistency())?;
        let new_root = self.child(store, root, child)?;
        store.write(child.page, None)?;
        Ok(new_root)
    }

    /// Stores a root that is too large as two pages, and returns their parent as the new root.
    fn add_level<S: PageStore>(
        &self,
        store: &mut S,
        root: TreePage,
        split: SplitPoint,
    ) -> Result<TreePage, S::Error> {
        let level = root.level().checked_add(1).ok_or_else(|| store.inconsistency())?;

        let number = store.allocate()?;
        let mut cells = ParentCells::new();
        self.save(store, number, root, split, &mut cells)?;

        TreePage::empty(level).splice(0..0, &cells).ok_or_else(|| store.inconsistency())
    }

    /// Applies an edit below a page. Returns the new page, which may be empty or too large.
    fn edit<S: PageStore>(
        &self,
        store: &mut S,
        page: &TreePage,
        edit: PageEdit<'_>,
    ) -> Result<TreePage, S::Error> {
        if page.level() > 0 {
            return self.edit_inner_page(store, page, edit);
        }

        let positions = edit.range.start as usize..edit.range.end as usize;
        page.splice(positions, edit.cell.as_slice()).ok_or_else(|| store.inconsistency())
    }

    /// Edits each child that the range touches, and then updates the cells that refer to them.
    fn edit_inner_page<S: PageStore>(
        &self,
        store: &mut S,
        page: &TreePage,
        edit: PageEdit<'_>,
    ) -> Result<TreePage, S::Error> {
        let PageEdit { range, mut cell, split, is_first, is_last } = edit;
        let first = page.find_rank(range.start).ok_or_else(|| store.inconsistency())?;
        let children = page.children(first.index).ok_or_else(|| store.inconsistency())?;

        let mut change = ParentChange::starting_at(first.index);
        let mut child_end = first.first_rank;
        for child in children {
            let child_start = child_end;
            child_end += child.count;
            change.replaced.end += 1;

            // The range is made relative to the child. For example, if two children have 10
            // elements each, the range 8..13 becomes 8..10 in the first child and 0..3 in the
            // second one. `cell.take()` gives the new cell to the first child that is edited.
            let start_in_child = range.start.saturating_sub(child_start);
            let end_in_child = range.end.min(child_end) - child_start;
            let child_edit = PageEdit {
                range: start_in_child..end_in_child,
                cell: cell.take(),
                split,
                is_first: is_first && child_start == 0,
                is_last: is_last && change.replaced.end == page.len(),
            };
            self.edit_child(store, page, child, child_edit, &mut change)?;

            if range.end <= child_end {
                break;
            }
        }

        self.update_parent(store, page, &change)
    }

    /// Edits and stores one child, and adds the effect on its parent to `change`.
    #[inline]
    fn edit_child<S: PageStore>(
        &self,
        store: &mut S,
        parent: &TreePage,
        child: ChildRef,
        edit: PageEdit<'_>,
        change: &mut ParentChange,
    ) -> Result<(), S::Error> {
        // A leaf that loses all of its cells is deleted without being read.
        let new_count = edit.count_after(child.count).ok_or_else(|| store.inconsistency())?;
        if new_count == 0 && parent.level() == 1 {
            return store.write(child.page, None);
        }

        let shrinks = new_count > 0 && new_count < child.count;
        let may_merge = shrinks && !edit.is_first && !edit.is_last;
        let split = edit.split;

        let loaded = self.child(store, parent, child)?;
        let edited = self.edit(store, &loaded, edit)?;
        if edited.count() != new_count {
            return Err(store.inconsistency());
        }

        if may_merge && edited.size() < self.page_bytes / 4 {
            let new_position = change.replaced.start + change.cells.len();
            change.underfull.push(new_position);
        }
        self.save(store, child.page, edited, split, &mut change.cells)
    }

    /// Replaces the cells of the edited children, and merges the children that are underfull.
    #[inline]
    fn update_parent<S: PageStore>(
        &self,
        store: &mut S,
        parent: &TreePage,
        change: &ParentChange,
    ) -> Result<TreePage, S::Error> {
        let spliced = parent.splice(change.replaced.clone(), &change.cells);
        let mut parent = spliced.ok_or_else(|| store.inconsistency())?;

        // A merge shifts the positions after it, so the merges start at the end.
        for index in change.underfull.iter().rev() {
            parent = self.merge(store, parent, *index)?;
        }
        Ok(parent)
    }

    /// Stores a page as zero, one or two pages, and appends the cells that refer to them.
    fn save<S: PageStore>(
        &self,
        store: &mut S,
        number: u64,
        page: TreePage,
        split: SplitPoint,
        cells: &mut ParentCells,
    ) -> Result<(), S::Error> {
        let Some(last) = page.len().checked_sub(1) else { return store.write(number, None) };
        if !self.must_split(&page) {
            return self.write_child(store, number, page, cells);
        }

        let index = match split {
            SplitPoint::AfterFirst => 1,
            SplitPoint::Middle => page.middle().clamp(1, last),
            SplitPoint::BeforeLast => last,
        };
        let [left, right] = page.split(index).ok_or_else(|| store.inconsistency())?;

        self.write_child(store, number, left, cells)?;
        let right_number = store.allocate()?;
        self.write_child(store, right_number, right, cells)
    }

    /// Stores a page, and appends the cell that refers to it.
    fn write_child<S: PageStore>(
        &self,
        store: &mut S,
        number: u64,
        page: TreePage,
        cells: &mut ParentCells,
    ) -> Result<(), S::Error> {
        let cell = page.parent_cell(self.key_bytes, number).ok_or_else(|| store.inconsistency())?;
        cells.push(cell);
        store.write(number, Some(page))
    }

    /// Merges the child at `index` with its left or right neighbor, if both fit into one page.
    fn merge<S: PageStore>(
        &self,
        store: &mut S,
        parent: TreePage,
        index: usize,
    ) -> Result<TreePage, S::Error> {
        if index >= parent.len() {
            return Err(store.inconsistency());
        }

        if index > 0
            && let Some(merged) = self.merge_with_next(store, &parent, index - 1)?
        {
            return Ok(merged);
        }
        if index + 1 < parent.len()
            && let Some(merged) = self.merge_with_next(store, &parent, index)?
        {
            return Ok(merged);
        }
        Ok(parent)
    }

    /// Merges the child at `index` with the next one, and returns the new parent. Returns `None` if
    /// the two do not fit into one page.
    fn merge_with_next<S: PageStore>(
        &self,
        store: &mut S,
        parent: &TreePage,
        index: usize,
    ) -> Result<Option<TreePage>, S::Error> {
        let left = parent.child(index).ok_or_else(|| store.inconsistency())?;
        let right = parent.child(index + 1).ok_or_else(|| store.inconsistency())?;

        let left_page = self.child(store, parent, left)?;
        let right_page = self.child(store, parent, right)?;
        let joined = left_page.join(&right_page).ok_or_else(|| store.inconsistency())?;
        if self.must_split(&joined) {
            return Ok(None);
        }

        let mut cells = ParentCells::new();
        self.write_child(store, left.page, joined, &mut cells)?;
        store.write(right.page, None)?;

        let parent =
            parent.splice(index..index + 2, &cells).ok_or_else(|| store.inconsistency())?;
        Ok(Some(parent))
    }

    /// An inner page needs four children to split, so that the height stays logarithmic even if the
    /// pages are tiny.
    fn must_split(&self, page: &TreePage) -> bool {
        let cells_min = if page.level() == 0 { 2 } else { 4 };
        page.size() > self.page_bytes && page.len() >= cells_min
    }
}

impl PageEdit<'_> {
    /// Returns the number of elements that a page with `count` elements has after the edit, or
    /// `None` if the range does not fit the page.
    fn count_after(&self, count: u64) -> Option<u64> {
        let removed = self.range.end.checked_sub(self.range.start)?;
        let kept = count.checked_sub(removed)?;
        Some(if self.cell.is_some() { kept + 1 } else { kept })
    }
}

impl ParentChange {
    fn starting_at(index: usize) -> Self {
        Self { replaced: index..index, cells: ParentCells::new(), underfull: Vec::new() }
    }
}
