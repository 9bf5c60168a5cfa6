//! Operations by member on sets and sorted sets. Hashes share the lookups (`fields.rs`).
//!
//! A member's *sort key* is its score, or an insertion counter in a set, and its *rank* is its
//! position in that order. A small collection is *inline* in the value under its key. A large one
//! is *paged*: it has a tree, whose leaves hold one *cell* for each member, and an *index*.
//!
//! The index maps a member to its sort key, and the tree maps the sort key to a rank. Members with
//! equal scores are ordered by a binary search that compares them, so members never appear in inner
//! pages or keys, and they may have any length.

use std::ops::Range;

use bytes::Bytes;
use kvstore_types::CollectionKind;

use super::{
    collection::Collection, element::Element, head::HeadBody, leaf_cell::LeafCell, part_keys::hash,
};
use crate::{TransactionView, ViewError};

impl Collection {
    /// Returns the sort key of a member, or `None` if it is not in the collection.
    pub fn sort_key_of(
        &self,
        view: &mut TransactionView,
        member: &[u8],
    ) -> Result<Option<u128>, ViewError> {
        match &self.head.body {
            HeadBody::Inline(elements) => {
                let Some(rank) = elements.position(self.kind, member) else { return Ok(None) };
                if self.kind == CollectionKind::Hash {
                    let sort_key =
                        elements.sort_key_of_field(rank).ok_or_else(|| self.corruption())?;
                    return Ok(Some(sort_key));
                }
                Ok(Some(self.get(view, rank as u64)?.sort_key))
            }
            HeadBody::Paged(head) => self.paged(view, *head).sort_key_of(member),
        }
    }

    /// Returns the rank that a member with this sort key has, or would have if it were added.
    pub fn rank_of_member(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
        member: &[u8],
    ) -> Result<u64, ViewError> {
        let (rank, _) = self.locate(view, sort_key, member)?;
        Ok(rank)
    }

    /// Like `rank_of_member`, but also returns the cell at that rank if the search has read it.
    fn locate(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
        member: &[u8],
    ) -> Result<(u64, Option<LeafCell>), ViewError> {
        // `start` is the first rank whose sort key is at least `sort_key`. Only a sorted set has
        // equal sort keys, so in any other collection `start` is the result.
        let (start, first) = match self.head.paged() {
            Some(head) => self.paged(view, *head).seek(sort_key)?,
            None => (self.rank_of(view, sort_key)?, None),
        };
        if self.kind != CollectionKind::SortedSet || start == self.len() {
            return Ok((start, first));
        }

        // The member belongs at `start` unless the cell there has the same score and a member that
        // sorts earlier. Most scores are unique, so this one cell usually decides.
        let first = match first {
            Some(cell) => cell,
            None => self.cell_at(view, start)?,
        };
        if first.sort_key() != sort_key || is_at_or_after(&first, member) {
            return Ok((start, Some(first)));
        }

        // Search all members with this score, which have the ranks `start..end`.
        let end = self.rank_after(view, sort_key)?;
        Ok((self.partition_point(view, start..end, |other| other < member)?, None))
    }

    /// Returns the cell with this rank, without reading its *overflow value*, which is the separate
    /// entry that holds a member that is too large for a leaf.
    pub(super) fn cell_at(
        &self,
        view: &mut TransactionView,
        rank: u64,
    ) -> Result<LeafCell, ViewError> {
        let Some(head) = self.head.paged() else {
            return Ok(LeafCell::InPage(self.get(view, rank)?));
        };

        self.paged(view, *head).cell_at(rank)
    }

    /// Returns the rank of the first member in a range for which `is_before` returns `false`. The
    /// search starts with the last member, because new members with equal scores usually sort last.
    pub fn partition_point(
        &self,
        view: &mut TransactionView,
        mut range: Range<u64>,
        is_before: impl Fn(&[u8]) -> bool,
    ) -> Result<u64, ViewError> {
        let mut probe = range.end.saturating_sub(1);
        while !range.is_empty() {
            if is_before(&self.get(view, probe)?.payload) {
                range.start = probe + 1;
            } else {
                range.end = probe;
            }
            probe = range.start.midpoint(range.end);
        }
        Ok(range.start)
    }

    /// Adds a member to a set, and returns whether it is new.
    pub fn add_member(
        &mut self,
        view: &mut TransactionView,
        member: Bytes,
    ) -> Result<bool, ViewError> {
        let is_new = self.sort_key_of(view, &member)?.is_none();
        if is_new {
            self.insert(view, self.len(), Element::new(self.head.last_key + 1, member))?;
        }
        Ok(is_new)
    }

    /// Stores a member of a sorted set. `previous` is the result of [`Self::sort_key_of`].
    pub fn set_score(
        &mut self,
        view: &mut TransactionView,
        previous: Option<u128>,
        element: Element,
    ) -> Result<(), ViewError> {
        let mut rank = self.rank_of_member(view, element.sort_key, &element.payload)?;
        let Some(previous) = previous else { return self.insert(view, rank, element) };

        // The new rank must not count the member at its old position.
        let (old_rank, old_cell) = self.locate(view, previous, &element.payload)?;
        if rank > old_rank {
            rank -= 1;
        }

        // A member that is stored in its leaf can move without the bookkeeping of a removal and an
        // insert.
        if let Some(head) = self.head.paged()
            && matches!(old_cell, Some(LeafCell::InPage(old)) if old.payload == element.payload)
        {
            let mut paged = self.paged(view, *head);
            paged.move_member(old_rank, rank, &element)?;
            self.head.body = HeadBody::Paged(paged.head);
            self.is_changed = true;
            return Ok(());
        }

        if rank == old_rank {
            return self.splice(view, rank..rank + 1, element);
        }
        self.remove(view, old_rank..old_rank + 1)?;
        self.insert(view, rank, element)
    }

    /// Removes a member of a set or a sorted set, and returns whether it existed.
    pub fn remove_member(
        &mut self,
        view: &mut TransactionView,
        member: &[u8],
    ) -> Result<bool, ViewError> {
        let Some(sort_key) = self.sort_key_of(view, member)? else { return Ok(false) };
        let rank = self.rank_of_member(view, sort_key, member)?;
        self.remove(view, rank..rank + 1)?;
        Ok(true)
    }
}

/// Returns whether a cell's member is known not to sort before `member`.
#[inline]
fn is_at_or_after(cell: &LeafCell, member: &[u8]) -> bool {
    match cell {
        LeafCell::InPage(element) => *element.payload >= *member,
        // The leaf has only the hash of a large member, which shows equality but no order.
        LeafCell::Overflow { member_hash, .. } => *member_hash == hash(member),
    }
}
