//! Gives an element of a paged collection another sort key, without rewriting its payload or
//! changing the size of the collection.
//!
//! A *paged* collection keeps its elements in a tree, whose leaves have one *cell* for each
//! element. An *overflow value* is a separate entry for a payload that is too large for a page. A
//! *rank* is an element's position, from 0. The *index* maps the hash of each member to its sort
//! key.

use super::{
    PagedElements,
    leaf_cell::{IN_PAGE, LeafCell, put_overflow_reference, put_payload},
};
use crate::{
    ViewError,
    collections::{element::Element, part_keys::hash},
};

impl PagedElements<'_> {
    /// Gives a member that is stored in its page a new sort key. `from` is its current rank, and
    /// `to` is its rank afterward.
    pub(in crate::collections) fn move_member(
        &mut self,
        from: u64,
        to: u64,
        element: &Element,
    ) -> Result<(), ViewError> {
        let sort_key = self.encode_sort_key(element.sort_key);
        let cell = [&sort_key[..], &[IN_PAGE], &element.payload].concat();

        let key = self.head.tree.index_key(hash(&element.payload));
        self.view.put_part(&key, sort_key.into())?;

        let mut tree = self.tree();
        if from == to {
            return tree.splice(self, from..from + 1, Some(&cell));
        }
        tree.splice(self, from..from + 1, None)?;
        tree.splice(self, to..to, Some(&cell))
    }

    /// Removes a cell from the tree but keeps its overflow value, for [`Self::put_cell`].
    pub(in crate::collections) fn take_cell(&mut self, rank: u64) -> Result<LeafCell, ViewError> {
        let cell = self.cell_at(rank)?;

        let mut tree = self.tree();
        tree.splice(self, rank..rank + 1, None)?;
        self.head.length = tree.length;
        Ok(cell)
    }

    /// Inserts the result of [`Self::take_cell`] with another sort key.
    pub(in crate::collections) fn put_cell(
        &mut self,
        rank: u64,
        sort_key: u128,
        member_hash: u128,
        cell: &LeafCell,
    ) -> Result<(), ViewError> {
        let mut bytes = self.encode_sort_key(sort_key);
        let index_key = self.head.tree.index_key(member_hash);
        self.view.put_part(&index_key, bytes.clone().into())?;

        match *cell {
            LeafCell::InPage(ref element) => put_payload(&mut bytes, &element.payload),
            LeafCell::Overflow { part, size, .. } => {
                put_overflow_reference(&mut bytes, member_hash, part, size)
            }
        }

        let mut tree = self.tree();
        tree.splice(self, rank..rank, Some(&bytes))?;
        self.head.length = tree.length;
        Ok(())
    }
}
