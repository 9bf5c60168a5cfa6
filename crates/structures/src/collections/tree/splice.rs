//! Replaces a range of elements in a counted B+tree. The edit descends to each leaf that the range
//! touches, and updates the parents on the way back. `rebalance.rs` splits and merges the pages.
//!
//! `len()` counts a page's cells, whereas `count()` counts all elements below the page.

use std::ops::Range;

use super::{
    CountedTree, FoundCell, PageStore, ROOT_PAGE,
    rebalance::{ParentCells, SplitPoint},
};
use crate::formats::page::{ChildRef, TreePage};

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
    pub(crate) fn splice<S: PageStore>(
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
        // An empty tree has no root page.
        store.write(ROOT_PAGE, (self.length > 0).then_some(root))
    }

    /// Replaces a cell whose sort key is unique by one with the same sort key. The tree must not have
    /// changed since the cell was found. The pages above the leaf change only if it splits, so
    /// `HSET` on a large hash needs no second descent.
    pub(crate) fn overwrite<S: PageStore>(
        &mut self,
        store: &mut S,
        FoundCell { leaf, leaf_number, index, .. }: &FoundCell,
        cell: &[u8],
    ) -> Result<(), S::Error> {
        let leaf = leaf.splice(*index..index + 1, &[cell]).ok_or_else(|| store.inconsistency())?;
        if !self.must_split(&leaf) {
            return store.write(*leaf_number, Some(leaf));
        }

        let sort_key = cell.get(..self.key_bytes).ok_or_else(|| store.inconsistency())?;
        let (rank, _) = self.seek(store, sort_key)?;
        self.splice(store, rank..rank + 1, Some(cell))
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

        // The pages at either end do not merge, because a queue is about to empty or fill them.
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
