//! Stores the edited pages of a counted B+tree, and splits or merges them to keep the tree
//! balanced.
//!
//! A page splits in the middle, except that an insert at either end of the tree starts a new page,
//! which keeps a queue's pages full.

use std::ops::Range;

use smallvec::SmallVec;

use super::{CountedTree, PageStore};
use crate::formats::page::{InnerCell, TreePage};

/// The cells that refer to saved pages. One page is saved as at most two.
pub(super) type ParentCells = SmallVec<InnerCell, 2>;

/// The position at which a page that has become too large is split.
#[derive(Clone, Copy)]
pub(super) enum SplitPoint {
    AfterFirst,
    Middle,
    BeforeLast,
}

impl CountedTree {
    pub(super) const fn split_point(&self, range: &Range<u64>) -> SplitPoint {
        if range.end == 0 {
            SplitPoint::AfterFirst
        } else if range.start == self.length {
            SplitPoint::BeforeLast
        } else {
            SplitPoint::Middle
        }
    }

    /// Stores a page as zero, one or two pages, and appends the cells that refer to them.
    pub(super) fn save<S: PageStore>(
        &self,
        store: &mut S,
        number: u64,
        page: TreePage,
        split: SplitPoint,
        cells: &mut ParentCells,
    ) -> Result<(), S::Error> {
        if page.len() == 0 {
            return store.write(number, None);
        }
        if !self.must_split(&page) {
            return self.write_child(store, number, page, cells);
        }

        let last = page.len() - 1;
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

    /// An inner page needs four children to split, so that the height stays logarithmic even if the
    /// pages are tiny.
    pub(super) fn must_split(&self, page: &TreePage) -> bool {
        let cells_min = if page.level() == 0 { 2 } else { 4 };
        page.size() > self.page_bytes && page.len() >= cells_min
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
    pub(super) fn merge<S: PageStore>(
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

    /// Returns the only child of the root as the new root, and frees the child's page number.
    pub(super) fn remove_level<S: PageStore>(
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
    pub(super) fn add_level<S: PageStore>(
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
}
