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
use kvstore_storage::Reservation;
use kvstore_types::CollectionKind;

use super::{
    collection::Collection,
    element::{Element, write_json_string},
    head::{HeadBody, PagedHead},
    paged::LeafCell,
    part_keys::hash,
};
use crate::{
    TransactionView, ViewError,
    limits::{MEMBERS_PER_LOOKUP, MEMBERS_PER_REMOTE_LOOKUP},
};

/// Tests many members for membership in one collection.
pub struct MemberFilter<'a> {
    collection: &'a Collection,
    /// The sorted hashes of all members, if reading them is cheaper than using the index.
    hashes: Option<(Vec<u128>, Reservation)>,
}

impl MemberFilter<'_> {
    /// Returns whether the collection has a member.
    pub fn contains(&self, view: &mut TransactionView, member: &[u8]) -> Result<bool, ViewError> {
        Ok(match &self.hashes {
            Some((hashes, _)) => hashes.binary_search(&hash(member)).is_ok(),
            None => self.collection.sort_key_of(view, member)?.is_some(),
        })
    }
}

impl Collection {
    /// Prepares for about this number of membership tests.
    pub fn filter(
        &self,
        view: &mut TransactionView,
        tests: u64,
    ) -> Result<MemberFilter<'_>, ViewError> {
        let mut filter = MemberFilter { collection: self, hashes: None };
        let members_per_lookup =
            if view.reads_locally() { MEMBERS_PER_LOOKUP } else { MEMBERS_PER_REMOTE_LOOKUP };

        // Reading all members pays off if it costs less than one index lookup for each test.
        if let Some(head) = self.head.paged()
            && head.length / members_per_lookup < tests
            && let Some(bytes) = (head.length as usize).checked_mul(size_of::<u128>())
            && let Ok(reservation) = view.reserve(bytes)
        {
            filter.hashes = Some((self.sorted_hashes(view, *head)?, reservation));
        }
        Ok(filter)
    }

    /// Returns the hashes of all members of a paged collection in ascending order.
    fn sorted_hashes(
        &self,
        view: &mut TransactionView,
        head: PagedHead,
    ) -> Result<Vec<u128>, ViewError> {
        let mut paged = self.paged(view, head);
        let mut range = 0..head.length;
        let mut hashes = Vec::with_capacity(head.length as usize);
        let reverse = false;
        while !range.is_empty() {
            for cell in &paged.next_cells(&mut range, reverse)? {
                hashes.push(paged.member_hash(cell)?);
            }
        }

        hashes.sort_unstable();
        Ok(hashes)
    }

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
                    return elements
                        .sort_key_of_field(rank)
                        .map(Some)
                        .ok_or_else(|| self.corruption());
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
        Ok(self.locate(view, sort_key, member)?.0)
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
        let has_tie = first.sort_key() == sort_key;
        let belongs_at_first = !has_tie
            || match &first {
                LeafCell::InPage(element) => *element.payload >= *member,
                // The leaf has only the hash of a large member, which shows equality but no order.
                LeafCell::Overflow { member_hash, .. } => *member_hash == hash(member),
            };
        if belongs_at_first {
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
        self.remove(view, rank..rank + 1).map(|()| true)
    }

    /// Returns a hash as a JSON object, or `None` if that would exceed `max_value_bytes`. It includes
    /// the expired fields that have not been reclaimed, so that it depends only on the revision.
    pub fn document(&self, view: &mut TransactionView) -> Result<Option<Bytes>, ViewError> {
        let size = self.head.document_bytes().ok_or_else(|| view.inconsistent_parts(&self.key))?;
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        if view.check_value_size(size).is_err() {
            return Ok(None);
        }

        let reservation = view.reserve(size)?;
        let mut json = Vec::with_capacity(size);
        let reverse = false;
        self.visit(view, 0..self.len(), reverse, |_, element| {
            // Each element adds `,"field":"value"`. The first one has `{` instead of the comma.
            for (text, separator) in element.fields().zip([b',', b':']) {
                json.push(if json.is_empty() { b'{' } else { separator });
                write_json_string(&text, &mut json);
            }

            // Stop at the reserved size, which only an inconsistent tree can exceed.
            Ok::<_, ViewError>(json.len() < size)
        })?;
        json.push(b'}');

        if json.len() != size {
            return Err(view.inconsistent_parts(&self.key));
        }
        Ok(Some(reservation.attach(json.into())))
    }
}
