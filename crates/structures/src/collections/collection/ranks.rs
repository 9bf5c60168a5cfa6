//! Reads, inserts and removes the elements of a collection by rank, and moves them to a tree when
//! they outgrow the head.

use std::ops::Range;

use kvstore_types::{CollectionKind, limits::TRANSACTION_ITEMS_MAX};

use super::Collection;
use crate::{
    ServiceError, TransactionView, ViewError,
    collections::{paged::leaf_cell::LeafCell, ranked_elements::next_rank, tree::Direction},
    formats::{
        element::{Element, has_members},
        head::{HeadBody, PagedHead},
    },
    hidden::part_keys::hash,
    limits::{INLINE_ELEMENTS_MAX, INLINE_HEAD_BYTES_MAX},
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
        self.elements.visit_range(view, range, Direction::reverse_if(reverse), visit)
    }

    /// Passes all elements to `visit` in rank order, until it returns `false`.
    pub fn visit_all(
        &self,
        view: &mut TransactionView,
        visit: impl FnMut(Element) -> bool,
    ) -> Result<(), ViewError> {
        self.elements.visit_all(view, visit)
    }

    /// Returns the element with this rank.
    pub fn get(&self, view: &mut TransactionView, rank: u64) -> Result<Element, ViewError> {
        self.elements.get(view, rank)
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
        let Some(head) = self.elements.paged_head() else { return Ok(false) };
        self.elements.paged(view, *head).visit_in_page(range, visit)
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

        let Some(head) = self.elements.paged_head() else {
            return self.elements.visit_range(
                view,
                range,
                direction,
                |_, element| match next_rank(&mut ranks, direction) {
                    Some(rank) if element.payload == payload => found(rank),
                    _ => Ok(true),
                },
            );
        };

        let mut paged = self.elements.paged(view, *head);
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
        self.elements.rank_of(view, sort_key)
    }

    /// Returns the number of elements whose sort key is not greater than `sort_key`.
    pub fn rank_after(&self, view: &mut TransactionView, sort_key: u128) -> Result<u64, ViewError> {
        match sort_key.checked_add(1) {
            Some(next) => self.rank_of(view, next),
            None => Ok(self.len()),
        }
    }

    /// Inserts an element, except into a hash. The caller must keep sort keys in order and members
    /// distinct.
    pub fn insert(
        &mut self,
        view: &mut TransactionView,
        rank: u64,
        element: Element,
    ) -> Result<(), ViewError> {
        self.splice(view, rank..rank, element)
    }

    /// Replaces a range of ranks with one element.
    pub fn splice(
        &mut self,
        view: &mut TransactionView,
        range: Range<u64>,
        element: Element,
    ) -> Result<(), ViewError> {
        self.check_size(view, &element)?;

        // The sort key of a sorted set is a score, and not an ID or a counter that must keep
        // growing.
        if self.elements.kind() != CollectionKind::SortedSet {
            self.elements.raise_last_key(element.sort_key);
        }
        self.groups.count_added_entry();

        if self.needs_tree_for(&range, &element) {
            self.make_paged(view)?;
        }
        self.elements.edit(view, range, Some(element))
    }

    /// Removes a range of ranks.
    pub fn remove(
        &mut self,
        view: &mut TransactionView,
        range: Range<u64>,
    ) -> Result<(), ViewError> {
        if range.is_empty() {
            return Ok(());
        }

        // If few elements remain, copying them to a new tree is cheaper than removing the others.
        let was_copied = self.try_keep_only(view, &[0..range.start, range.end..self.len()])?;
        if was_copied {
            return Ok(());
        }

        // In a set, sorted set or hash, each element has an index entry to delete. A removal of
        // this size could therefore never be committed.
        if has_members(self.elements.kind())
            && range.end - range.start > TRANSACTION_ITEMS_MAX as u64
        {
            return Err(ViewError::TooManyKeys);
        }
        match self.elements.paged_head() {
            Some(head) if range == (0..head.length) => self.clear_paged(view, *head),
            _ => self.elements.edit(view, range, None),
        }
    }

    /// Applies the limit on the size of a value to each string of an element.
    #[inline]
    pub(super) fn check_size(
        &self,
        view: &TransactionView,
        element: &Element,
    ) -> Result<(), ServiceError> {
        match self.elements.kind() {
            CollectionKind::Hash | CollectionKind::Stream => {
                element.fields().try_for_each(|field| view.check_value_size(field.len()))
            }
            _ => view.check_value_size(element.payload.len()),
        }
    }

    /// Returns whether the collection must be paged before `element` replaces a range. Other
    /// collections that outgrow their head become paged when they are saved.
    #[inline]
    pub(super) fn needs_tree_for(&self, range: &Range<u64>, element: &Element) -> bool {
        // Only an insertion counts the existing elements, because a replacement also frees space.
        let inline_bytes = match self.elements.body() {
            HeadBody::Inline(elements) if range.is_empty() => elements.text().len(),
            _ => 0,
        };

        // A small hash without field TTLs is a JSON object, so it has no inline form.
        let has_no_inline_form =
            self.elements.kind() == CollectionKind::Hash && !self.uses_field_ttls();
        has_no_inline_form
            || self.len() >= INLINE_ELEMENTS_MAX as u64
            || inline_bytes + element.payload.len() > INLINE_HEAD_BYTES_MAX
    }

    /// Moves inline elements into a new tree.
    pub(super) fn make_paged(&mut self, view: &mut TransactionView) -> Result<(), ViewError> {
        let Some(elements) = self.elements.start_tree(view)? else { return Ok(()) };

        let kind = self.elements.kind();
        for index in 0..elements.len() {
            let element = elements.get(kind, index).ok_or_else(|| self.elements.corruption())?;
            if kind == CollectionKind::Hash {
                let deadline = element.deadline();
                self.placement().insert(view, element, deadline)?;
            } else {
                let end = self.len();
                self.elements.edit(view, end..end, Some(element))?;
            }
        }
        Ok(())
    }

    /// Removes all elements of a paged collection.
    fn clear_paged(
        &mut self,
        view: &mut TransactionView,
        head: PagedHead,
    ) -> Result<(), ViewError> {
        // A small tree is deleted now, while a large tree is left to the garbage collector.
        if head.length <= INLINE_ELEMENTS_MAX as u64 {
            self.elements.edit(view, 0..head.length, None)?;

            // A stream with consumer groups is always paged, so it keeps its empty tree.
            if self.has_had_groups() {
                return Ok(());
            }
            view.delete_part(&head.tree.owner_key())?;
        }

        self.elements.replace_body(HeadBody::EMPTY);
        Ok(())
    }
}
