//! Operations by member on sets and sorted sets. Hashes share the lookup of sort keys, scans and
//! prefetching.
//!
//! Members with equal scores are ordered by a binary search that compares them, so the inner pages
//! of a tree need not contain members, which may have any length.

use std::ops::Range;

use bytes::Bytes;
use kvstore_types::CollectionKind;

use super::{Collection, member_filter::MemberFilter};
use crate::{
    TransactionView, ViewError,
    collections::paged::{
        leaf_cell::LeafCell,
        prefetch::MemberUse,
        scan_cursor::{END_OF_SCAN, START_OF_SCAN},
    },
    formats::element::Element,
    hidden::part_keys::hash,
    limits::{PREFETCHED_MEMBERS_MAX, SCAN_BYTES_MAX},
};

impl Collection {
    /// Returns the sort key of a member, or `None` if it is not in the collection.
    pub fn sort_key_of(
        &self,
        view: &mut TransactionView,
        member: &[u8],
    ) -> Result<Option<u128>, ViewError> {
        self.elements.sort_key_of(view, member)
    }

    /// Adds a member to a set, and returns whether it is new.
    pub fn add_member(
        &mut self,
        view: &mut TransactionView,
        member: Bytes,
    ) -> Result<bool, ViewError> {
        let is_new = self.sort_key_of(view, &member)?.is_none();
        if is_new {
            // `last_key` is the set's insertion counter, so the new member sorts last.
            self.insert(view, self.len(), Element::new(self.elements.last_key() + 1, member))?;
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
        if self.elements.paged_head().is_some()
            && matches!(old_cell, Some(LeafCell::InPage(old)) if old.payload == element.payload)
        {
            return self
                .elements
                .edit_tree(view, |paged| paged.move_member(old_rank, rank, &element));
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
        let (start, first) = match self.elements.paged_head() {
            Some(head) => self.elements.paged(view, *head).seek(sort_key)?,
            None => (self.rank_of(view, sort_key)?, None),
        };
        if self.elements.kind() != CollectionKind::SortedSet || start == self.len() {
            return Ok((start, first));
        }

        // The member belongs at `start` unless the cell there has the same score and a member that
        // sorts earlier. Most scores are unique, so this one cell usually decides.
        let first = match first {
            Some(cell) => cell,
            None => self.elements.cell_at(view, start)?,
        };
        if first.sort_key() != sort_key || is_at_or_after(&first, member) {
            return Ok((start, Some(first)));
        }

        // Search all members with this score, which have the ranks `start..end`.
        let end = self.rank_after(view, sort_key)?;
        Ok((self.partition_point(view, start..end, |other| other < member)?, None))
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

    /// Prepares for about this number of membership tests.
    pub fn filter(
        &self,
        view: &mut TransactionView,
        tests: u64,
    ) -> Result<MemberFilter<'_>, ViewError> {
        MemberFilter::new(view, &self.elements, tests)
    }

    /// Returns about `count` members from a cursor on, and the next cursor, which is 0 at the end.
    /// An inline collection is returned whole, as in Redis. Expired fields are included.
    pub fn scan(
        &self,
        view: &mut TransactionView,
        cursor: u64,
        count: usize,
    ) -> Result<(Vec<Element>, u64), ViewError> {
        if let Some(head) = self.elements.paged_head() {
            let fits_one_page = head.length <= count as u64 && head.bytes <= SCAN_BYTES_MAX;
            if cursor != START_OF_SCAN || !fits_one_page {
                return self.elements.paged(view, *head).scan(cursor, count);
            }
        }

        let mut elements = Vec::new();
        self.visit_all(view, |element| {
            elements.push(element);
            true
        })?;
        Ok((elements, END_OF_SCAN))
    }

    /// Call this before using the item at `index`. At every `PREFETCHED_MEMBERS_MAX`th item, it
    /// reads ahead for that many items. `member` returns an item's member and its use.
    pub fn prefetch<T>(
        &self,
        view: &mut TransactionView,
        (items, index): (&[T], usize),
        member: impl Fn(&T) -> (&[u8], MemberUse),
    ) -> Result<(), ViewError> {
        let Some(head) = self.elements.paged_head() else { return Ok(()) };
        if !index.is_multiple_of(PREFETCHED_MEMBERS_MAX) {
            return Ok(());
        }

        // A single item has no round trip to share.
        let Some(upcoming @ [_, _, ..]) = items.get(index..) else { return Ok(()) };

        // The store has no parts of a tree that this view has created.
        if view.benefits_from_prefetch() && !view.is_new_tree(head.tree) {
            let members: Vec<_> =
                upcoming.iter().take(PREFETCHED_MEMBERS_MAX).map(member).collect();
            self.elements.paged(view, *head).fetch_members(&members)?;
        }
        Ok(())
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
