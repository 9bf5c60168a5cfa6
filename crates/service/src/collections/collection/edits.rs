//! Inserts and removes the elements of a collection by rank, and moves them to a tree when they
//! outgrow the head.
//!
//! The value under a collection's key is its *head*. An *inline* collection has its elements in the
//! head, while the head of a *paged* one names a tree. Elements are ordered by their *sort key*,
//! and a *rank* is a position in that order, counted from 0.

use std::ops::Range;

use kvstore_types::{CollectionKind, limits::TRANSACTION_ITEMS_MAX};

use super::{Collection, new_tree};
use crate::{
    ServiceError, TransactionView, ViewError,
    collections::{
        element::{Element, has_members},
        head::{CollectionHead, HeadBody, PagedHead},
        paged::PagedElements,
    },
    limits::{INLINE_ELEMENTS_MAX, INLINE_HEAD_BYTES_MAX},
};

impl Collection {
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
        if self.kind != CollectionKind::SortedSet {
            self.head.last_key = self.head.last_key.max(element.sort_key);
        }
        if let Some(groups) = &mut self.head.groups {
            groups.counters.entries_added = groups.counters.entries_added.saturating_add(1);
        }

        if self.needs_tree_for(&range, &element) {
            self.make_paged(view)?;
        }
        self.edit(view, range, Some(element))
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
        if has_members(self.kind) && range.end - range.start > TRANSACTION_ITEMS_MAX as u64 {
            return Err(ViewError::TooManyKeys);
        }
        match self.head.paged() {
            Some(head) if range == (0..head.length) => self.clear_paged(view, *head),
            _ => self.edit(view, range, None),
        }
    }

    /// Applies the limit on the size of a value to each string of an element.
    #[inline]
    pub(in crate::collections) fn check_size(
        &self,
        view: &TransactionView,
        element: &Element,
    ) -> Result<(), ServiceError> {
        match self.kind {
            CollectionKind::Hash | CollectionKind::Stream => {
                element.fields().try_for_each(|field| view.check_value_size(field.len()))
            }
            _ => view.check_value_size(element.payload.len()),
        }
    }

    /// Returns whether the collection must be paged before `element` replaces a range. Other
    /// collections that outgrow their head become paged when they are saved.
    #[inline]
    pub(in crate::collections) fn needs_tree_for(
        &self,
        range: &Range<u64>,
        element: &Element,
    ) -> bool {
        // Only an insertion counts the existing elements, because a replacement also frees space.
        let inline_bytes = match &self.head.body {
            HeadBody::Inline(elements) if range.is_empty() => elements.text().len(),
            _ => 0,
        };

        // A small hash without field TTLs is a JSON object, so it has no inline form.
        let has_no_inline_form = self.kind == CollectionKind::Hash && !self.uses_field_ttls();
        has_no_inline_form
            || self.len() >= INLINE_ELEMENTS_MAX as u64
            || inline_bytes + element.payload.len() > INLINE_HEAD_BYTES_MAX
    }

    /// Moves inline elements into a new tree.
    pub(in crate::collections) fn make_paged(
        &mut self,
        view: &mut TransactionView,
    ) -> Result<(), ViewError> {
        let HeadBody::Inline(elements) = &mut self.head.body else { return Ok(()) };
        let elements = std::mem::take(elements);

        let tree = new_tree(view, &self.key)?;
        self.head.body = HeadBody::Paged(PagedHead { tree, length: 0, bytes: 0, last_part: 0 });
        view.add_new_tree(tree);

        for index in 0..elements.len() {
            let element = elements.get(self.kind, index).ok_or_else(|| self.corruption())?;
            if self.kind == CollectionKind::Hash {
                let deadline = element.deadline();
                self.insert_field(view, element, deadline)?;
            } else {
                self.edit(view, self.len()..self.len(), Some(element))?;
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
            self.edit(view, 0..head.length, None)?;

            // A stream with consumer groups is always paged, so it keeps its empty tree.
            if self.head.groups.is_some() {
                return Ok(());
            }
            view.delete_part(&head.tree.owner_key())?;
        }

        self.head.body = CollectionHead::EMPTY.body;
        self.is_changed = true;
        Ok(())
    }

    /// Removes a range of ranks and inserts `element` there, without the checks and the bookkeeping
    /// of [`Self::splice`] and [`Self::remove`].
    pub(in crate::collections) fn edit(
        &mut self,
        view: &mut TransactionView,
        range: Range<u64>,
        element: Option<Element>,
    ) -> Result<(), ViewError> {
        if range.start > range.end || range.end > self.len() {
            return Err(view.inconsistent_parts(&self.key));
        }

        self.is_changed = true;
        match &mut self.head.body {
            HeadBody::Inline(elements) => {
                let range = range.start as usize..range.end as usize;
                let spliced = elements.splice(self.kind, range, element.as_ref());
                spliced.ok_or_else(|| self.corruption())?;
            }
            HeadBody::Paged(head) => {
                let key = &self.key;
                // `leaves_max` only controls the read-ahead of scans.
                let mut paged =
                    PagedElements { view, key, kind: self.kind, head: *head, leaves_max: 0 };
                paged.splice(range, element)?;
                *head = paged.head;
            }
        }
        Ok(())
    }
}
