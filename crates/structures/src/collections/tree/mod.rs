//! A counted B+tree of opaque cells. It is a pure data structure that keeps its pages in a
//! `PageStore`.
//!
//! A leaf has one [cell](crate::formats::page) for each element, and an inner page knows the number of
//! elements below each child. These counts make every operation by rank logarithmic. If the children
//! hold 40, 25 and 30 elements, rank 50 is rank 10 in the second one.
//!
//! Pages are updated in place, and the root is always page 0. This file loads pages.
//! `ranges.rs` and `search.rs` read the tree, and `splice.rs` changes it.

mod ranges;
mod rebalance;
mod search;
mod splice;
#[cfg(test)]
mod tests;

pub(super) use self::search::FoundCell;
use crate::formats::page::{ChildRef, TreePage};

pub(super) const ROOT_PAGE: u64 = 0;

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

/// The order in which a read visits a range of ranks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Reverse,
}

impl Direction {
    pub(super) const fn reverse_if(is_reverse: bool) -> Self {
        if is_reverse { Self::Reverse } else { Self::Forward }
    }
}

impl CountedTree {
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
