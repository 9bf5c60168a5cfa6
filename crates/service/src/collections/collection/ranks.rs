//! Reads the elements of a collection by rank.
//!
//! The value under a collection's key is its *head*. An *inline* collection has its elements in the
//! head, while the head of a *paged* one names a tree. Elements are ordered by their *sort key*,
//! and a *rank* is a position in that order, counted from 0.

use std::ops::Range;

use super::Collection;
use crate::{
    TransactionView, ViewError,
    collections::{
        element::Element, head::HeadBody, paged::leaf_cell::LeafCell, part_keys::hash,
        tree::Direction,
    },
};

impl Collection {
    /// Passes the elements in a range of ranks to `visit`, until it returns `false`.
    ///
    /// # Errors
    /// Returns the error of `visit`, or see [`ViewError`].
    #[inline]
    pub fn visit<E: From<ViewError>>(
        &self,
        view: &mut TransactionView,
        range: Range<u64>,
        reverse: bool,
        visit: impl FnMut(&mut TransactionView, Element) -> Result<bool, E>,
    ) -> Result<(), E> {
        self.visit_range(view, range, Direction::reverse_if(reverse), visit)
    }

    /// Passes all elements to `visit` in rank order, until it returns `false`.
    pub(crate) fn visit_all(
        &self,
        view: &mut TransactionView,
        mut visit: impl FnMut(Element) -> bool,
    ) -> Result<(), ViewError> {
        self.visit_range(view, 0..self.len(), Direction::Forward, |_, element| Ok(visit(element)))
    }

    /// Returns the element with this rank.
    pub fn get(&self, view: &mut TransactionView, rank: u64) -> Result<Element, ViewError> {
        let mut found = None;
        self.visit_range(view, rank..rank + 1, Direction::Forward, |_, element| {
            found = Some(element);
            Ok::<_, ViewError>(false)
        })?;
        found.ok_or_else(|| view.inconsistent_parts(&self.key))
    }

    pub(in crate::collections) fn visit_range<E: From<ViewError>>(
        &self,
        view: &mut TransactionView,
        mut range: Range<u64>,
        direction: Direction,
        mut visit: impl FnMut(&mut TransactionView, Element) -> Result<bool, E>,
    ) -> Result<(), E> {
        let elements = match &self.head.body {
            HeadBody::Inline(elements) => elements,
            HeadBody::Paged(head) => return self.paged(view, *head).visit(range, direction, visit),
        };

        while let Some(rank) = next_rank(&mut range, direction) {
            let element =
                elements.get(self.kind, rank as usize).ok_or_else(|| self.corruption())?;
            if !visit(view, element)? {
                break;
            }
        }
        Ok(())
    }

    /// A faster [`Self::visit`] for the small payloads of a paged collection. Returns `false` if
    /// the collection is inline or a payload is stored outside its page. In the second case,
    /// `visit` may already have received other payloads of the range.
    pub fn visit_small(
        &self,
        view: &mut TransactionView,
        range: Range<u64>,
        visit: impl FnMut(&[u8]),
    ) -> Result<bool, ViewError> {
        let Some(head) = self.head.paged() else { return Ok(false) };
        self.paged(view, *head).visit_in_page(range, visit)
    }

    /// Passes the rank of each list element that equals `payload` to `found`, until it returns
    /// `false`. An element that is stored outside its page (an overflow value) is compared by its
    /// hash, without being read.
    ///
    /// # Errors
    /// Returns the error of `found`, or see [`ViewError`].
    pub fn find<E: From<ViewError>>(
        &self,
        view: &mut TransactionView,
        (mut range, reverse): (Range<u64>, bool),
        payload: &[u8],
        mut found: impl FnMut(u64) -> Result<bool, E>,
    ) -> Result<(), E> {
        let direction = Direction::reverse_if(reverse);
        // Each element that is visited takes its rank from this range.
        let mut ranks = range.clone();

        let Some(head) = self.head.paged() else {
            return self.visit_range(view, range, direction, |_, element| {
                match next_rank(&mut ranks, direction) {
                    Some(rank) if element.payload == payload => found(rank),
                    _ => Ok(true),
                }
            });
        };

        let mut paged = self.paged(view, *head);
        let payload_hash = hash(payload);
        while !range.is_empty() {
            for cell in paged.next_cells(&mut range, direction)? {
                let is_match = match cell {
                    LeafCell::InPage(element) => element.payload == payload,
                    LeafCell::Overflow { member_hash, .. } => member_hash == payload_hash,
                };
                let Some(rank) = next_rank(&mut ranks, direction) else { continue };
                if is_match && !found(rank)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the number of elements whose sort key is less than `sort_key`.
    pub fn rank_of(&self, view: &mut TransactionView, sort_key: u128) -> Result<u64, ViewError> {
        match &self.head.body {
            HeadBody::Inline(elements) => {
                Ok(elements.rank_of(self.kind, sort_key).ok_or_else(|| self.corruption())? as u64)
            }
            HeadBody::Paged(head) => Ok(self.paged(view, *head).seek(sort_key)?.0),
        }
    }

    /// Returns the number of elements whose sort key is not greater than `sort_key`.
    pub fn rank_after(&self, view: &mut TransactionView, sort_key: u128) -> Result<u64, ViewError> {
        match sort_key.checked_add(1) {
            Some(next) => self.rank_of(view, next),
            None => Ok(self.len()),
        }
    }
}

/// Removes the rank that a scan in this direction visits next.
#[inline]
fn next_rank(ranks: &mut Range<u64>, direction: Direction) -> Option<u64> {
    match direction {
        Direction::Forward => ranks.next(),
        Direction::Reverse => ranks.next_back(),
    }
}
