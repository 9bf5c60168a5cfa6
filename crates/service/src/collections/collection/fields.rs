//! Reads and writes the fields of a hash that is not stored as a JSON object, because it is large
//! or has field TTLs. Every operation treats an expired field as missing (`field_expiry.rs`).
//!
//! A hash's fields are ordered by their *sort key*, and a *rank* is a position in that order. A
//! field's *deadline* is the time at which its TTL ends. The sort key contains the deadline, so a
//! change of the deadline moves the field (`field_positions.rs`). The fields are either *inline* in
//! the value under the hash's key (its *head*), or *paged* in a tree.

use bytes::Bytes;
use kvstore_types::{CollectionKind, Key, Ttl};

use super::Collection;
use crate::{
    TransactionView, ViewError,
    collections::{
        element::{Element, deadline::FieldDeadline},
        field_ttls::{FieldExpiry, FieldTtl},
        head::{HeadBody, reminder_state::ReminderState},
    },
};

/// The sort key of an element that has no position yet. It contains no deadline.
const UNASSIGNED_SORT_KEY: u128 = 0;

impl Collection {
    /// Starts a hash whose fields will get TTLs. Unlike [`Self::empty`], it is inline while it is
    /// small. If it is small and has no field TTL when it is saved, it becomes a JSON object.
    #[must_use]
    pub const fn empty_with_field_ttls(key: Key, ttl: Option<Ttl>) -> Self {
        let mut hash = Self::empty(key, CollectionKind::Hash, ttl);
        // A hash with field TTLs needs a *reminder*, which schedules the deletion of its expired
        // fields. This state makes the next save write one.
        hash.head.reminder = ReminderState::Missing;
        hash
    }

    /// Returns the value of a field.
    pub fn field(
        &self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<Option<Bytes>, ViewError> {
        let Some(element) = self.field_element(view, field)? else { return Ok(None) };
        match element.field_and_value() {
            Some((stored, value)) if stored == field => Ok(Some(element.payload.slice_ref(value))),
            _ => Err(view.inconsistent_parts(&self.key)),
        }
    }

    /// Sets a field, and returns whether it is new.
    pub fn set_field(
        &mut self,
        view: &mut TransactionView,
        field: &[u8],
        value: &[u8],
        ttl: FieldTtl,
    ) -> Result<bool, ViewError> {
        if let FieldTtl::Until(deadline) = ttl {
            view.check_field_ttls()?;
            if deadline.has_passed(view.now()) {
                let existed = self.remove_field(view, field)?;
                return Ok(!existed);
            }
        }

        let mut element = Element::packed(UNASSIGNED_SORT_KEY, &[field, value]);
        self.prepare_for_field(view, &element)?;

        let old_key = self.sort_key_of(view, field)?;
        let old_expiry = FieldExpiry::of_sort_key(old_key, view.now());
        let deadline = match ttl {
            FieldTtl::Keep => old_expiry.deadline(),
            FieldTtl::Persist => None,
            FieldTtl::Until(deadline) => Some(deadline),
        };

        // A stored field, even an expired one, is replaced in place unless its deadline changes.
        if let Some(old_key) = old_key {
            let rank = self.rank_of_field(view, old_key, field)?;
            if FieldDeadline::of_sort_key(old_key) == deadline {
                element.sort_key = old_key;
                self.edit(view, rank..rank + 1, Some(element))?;
                return Ok(false);
            }
            self.edit(view, rank..rank + 1, None)?;
        }

        self.insert_field(view, element, deadline)?;
        Ok(!old_expiry.exists())
    }

    /// Adds a field without a TTL, which the hash is known not to have.
    pub fn append_field(
        &mut self,
        view: &mut TransactionView,
        field: &[u8],
        value: &[u8],
    ) -> Result<(), ViewError> {
        self.copy_field(view, Element::packed(UNASSIGNED_SORT_KEY, &[field, value]))
    }

    /// Changes the TTL of a field, if the field exists.
    pub fn set_field_ttl(
        &mut self,
        view: &mut TransactionView,
        field: &[u8],
        ttl: FieldTtl,
    ) -> Result<(), ViewError> {
        let deadline = match ttl {
            FieldTtl::Keep => return Ok(()),
            FieldTtl::Persist => None,
            FieldTtl::Until(deadline) => {
                view.check_field_ttls()?;
                if deadline.has_passed(view.now()) {
                    return self.remove_field(view, field).map(drop);
                }
                Some(deadline)
            }
        };

        let Some(old_key) = self.sort_key_of(view, field)? else { return Ok(()) };
        let old_expiry = self.expiry_of(view, Some(old_key))?;
        if !old_expiry.exists() || old_expiry.deadline() == deadline {
            return Ok(());
        }

        let rank = self.rank_of_field(view, old_key, field)?;
        self.move_field(view, rank, deadline)
    }

    /// Removes a field, and returns whether it existed.
    pub fn remove_field(
        &mut self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<bool, ViewError> {
        let Some(sort_key) = self.sort_key_of(view, field)? else { return Ok(false) };
        let rank = self.rank_of_field(view, sort_key, field)?;
        self.remove(view, rank..rank + 1)?;
        Ok(FieldExpiry::of_sort_key(Some(sort_key), view.now()).exists())
    }

    /// Adds an element of another hash with its TTL. This hash must not have the field.
    pub(in crate::collections) fn copy_field(
        &mut self,
        view: &mut TransactionView,
        element: Element,
    ) -> Result<(), ViewError> {
        self.prepare_for_field(view, &element)?;
        let deadline = element.deadline();
        self.insert_field(view, element, deadline)
    }

    /// Checks the size of a field, and makes the hash paged if its head cannot take the field. That
    /// changes ranks and sort keys, so it comes before any lookup.
    fn prepare_for_field(
        &mut self,
        view: &mut TransactionView,
        element: &Element,
    ) -> Result<(), ViewError> {
        self.check_size(view, element)?;
        let nothing_replaced = 0..0;
        if self.needs_tree_for(&nothing_replaced, element) {
            self.make_paged(view)?;
        }
        Ok(())
    }

    /// Returns the element of a field that has not expired.
    fn field_element(
        &self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<Option<Element>, ViewError> {
        let head = match &self.head.body {
            HeadBody::Paged(head) => *head,
            HeadBody::Inline(elements) => {
                let Some(rank) = elements.position(self.kind, field) else { return Ok(None) };
                let element = self.get(view, rank as u64)?;
                return Ok(if self.hides(view, &element)? { None } else { Some(element) });
            }
        };

        let Some(sort_key) = self.sort_key_of(view, field)? else { return Ok(None) };
        match self.expiry_of(view, Some(sort_key))? {
            FieldExpiry::NoField => Ok(None),
            FieldExpiry::Never => self.paged(view, head).element_at(sort_key).map(Some),
            // Only a field without a TTL is sure to have a unique sort key. This one must be
            // searched among the fields that share its sort key.
            FieldExpiry::At(_) => {
                let rank = self.rank_of_field(view, sort_key, field)?;
                self.get(view, rank).map(Some)
            }
        }
    }
}
