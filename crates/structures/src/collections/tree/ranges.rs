//! Reads a range of ranks from a counted B+tree.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{CountedTree, Direction, PageStore};
use crate::formats::page::{ChildRef, TreePage};

/// The most cells for which a read allocates memory in advance.
const PREALLOCATED_CELLS_MAX: u64 = 128;

/// A child, and the rank of its first element in the whole tree.
#[derive(Clone, Copy)]
struct RankedChild {
    first_rank: u64,
    child: ChildRef,
}

impl CountedTree {
    /// Returns the first cells of a range of ranks, or the last ones in a reverse read. They are
    /// in rank order and come from at most `leaves_max` leaves. The range must not be empty.
    pub(crate) fn cells<S: PageStore>(
        &self,
        store: &mut S,
        range: Range<u64>,
        direction: Direction,
        leaves_max: usize,
    ) -> Result<Vec<Bytes>, S::Error> {
        let capacity = range.end.saturating_sub(range.start).min(PREALLOCATED_CELLS_MAX);
        let mut cells = Vec::with_capacity(capacity as usize);
        self.visit_leaves(store, range, direction, leaves_max, |leaf, positions| {
            leaf.append_cells(positions, &mut cells)
        })?;

        if cells.is_empty() { Err(store.inconsistency()) } else { Ok(cells) }
    }

    /// Like [`Self::cells`], but passes each leaf and the positions of its cells to `visit`, which
    /// returns `None` if the leaf is malformed.
    pub(crate) fn visit_leaves<S: PageStore>(
        &self,
        store: &mut S,
        range: Range<u64>,
        direction: Direction,
        leaves_max: usize,
        mut visit: impl FnMut(&TreePage, Range<usize>) -> Option<()>,
    ) -> Result<(), S::Error> {
        let mut page = self.root(store)?;
        if range.end > self.length {
            return Err(store.inconsistency());
        }

        let mut first_rank = 0;
        while page.level() > 0 {
            let mut children = nearest_children(&page, first_rank, &range, direction)
                .ok_or_else(|| store.inconsistency())?;

            // Prefetch before truncating, because a scan reads the remaining children next.
            store.prefetch(children.iter().map(|ranked| ranked.child.page));
            children.truncate(leaves_max);

            // Several leaves are read only if they share this parent.
            let is_parent_of_leaves = page.level() == 1;
            if is_parent_of_leaves && children.len() > 1 {
                // `visit` expects rank order in both directions.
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
}

/// Returns the children of an inner page that hold any rank of `range`, in the order in which a read
/// reaches them. `page_rank` is the rank of the page's first element. Returns `None` if the page is
/// malformed.
#[inline]
fn nearest_children(
    page: &TreePage,
    page_rank: u64,
    range: &Range<u64>,
    direction: Direction,
) -> Option<SmallVec<RankedChild, 2>> {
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

    if direction == Direction::Reverse {
        children.reverse();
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
