//! Finds the *rank* of a member, which is its position in a set or a sorted set.
//!
//! Members are ordered by their *sort key*, which is a score, or an insertion counter in a set.
//! Members with equal scores are ordered by a binary search that compares them, so the inner pages
//! of a large collection's tree need not contain members, which may have any length. The tree's
//! leaves hold one *cell* for each member.

use std::ops::Range;

use kvstore_types::CollectionKind;

use super::Collection;
use crate::{
    TransactionView, ViewError,
    collections::{paged::leaf_cell::LeafCell, part_keys::hash},
};

impl Collection {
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
    pub(in crate::collections) fn locate(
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
    pub(in crate::collections) fn cell_at(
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
