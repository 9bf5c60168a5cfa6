//! Converts between the ranks of a collection and the positions of a read in either direction.
//!
//! A *position* counts from the end at which the read starts, whereas a rank counts from the first
//! element. In a reverse read of 10 elements, position 0 is rank 9.

use std::ops::Range;

use kvstore_structures::{Collection, TransactionView, ViewError};

pub(super) struct Positions<'a> {
    pub(super) collection: &'a Collection,
    pub(super) reverse: bool,
}

impl Positions<'_> {
    pub(super) fn to_ranks(
        &self,
        view: &TransactionView,
        positions: Range<u64>,
    ) -> Result<Range<u64>, ViewError> {
        if !self.reverse {
            return Ok(positions);
        }
        Ok(self.mirror(view, positions.end)?..self.mirror(view, positions.start)?)
    }

    /// Returns the position at which the elements with a sort key start.
    pub(super) fn start_of(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
    ) -> Result<u64, ViewError> {
        if !self.reverse {
            return self.collection.rank_of(view, sort_key);
        }
        let rank = self.collection.rank_after(view, sort_key)?;
        self.mirror(view, rank)
    }

    /// Returns the position at which the elements with a sort key end.
    pub(super) fn end_of(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
    ) -> Result<u64, ViewError> {
        if !self.reverse {
            return self.collection.rank_after(view, sort_key);
        }
        let rank = self.collection.rank_of(view, sort_key)?;
        self.mirror(view, rank)
    }

    /// Converts a boundary between elements from a rank to a reverse position, or back.
    fn mirror(&self, view: &TransactionView, boundary: u64) -> Result<u64, ViewError> {
        let mirrored = self.collection.len().checked_sub(boundary);
        mirrored.ok_or_else(|| view.inconsistent_parts(self.collection.elements().key()))
    }
}
