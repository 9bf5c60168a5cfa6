//! Reads and writes the fields of a hash that is not stored as a JSON object.
//!
//! Such a hash is large, or has field TTLs, or both. An expired field stays in the hash until it is
//! reclaimed (`expired_fields.rs`), so every operation here treats it as missing. A field's position
//! depends on its deadline (`field_deadline.rs`), so a change of the deadline moves the field.
//!
//! Fields are ordered by their *sort key*, and a field's position in that order is its *rank*. The
//! fields are either *inline* in the value under the hash's key (its *head*), or *paged* in a tree.
//! In both forms, the expired fields are one range of ranks:
//!
//! ```text
//! fields without a TTL | expired fields | fields that expire later
//! in insertion order   | in the order of their deadlines, from `FIRST_EXPIRING_KEY` on
//! ```
//!
//! A *reminder* is a stored note of the time at which fields may have to be reclaimed.
//! `head.reminder` is `Written` with that time if no field expires earlier, `Missing` if saving the
//! hash must write a new reminder, and `Unused` if the hash does not use field TTLs.
//!
//! A write that still saw a field can commit after the field's deadline, and can extend its TTL. If
//! a read had reported the field as expired in between, the field would seem to come back. An
//! operation that reports an expiry without changing the hash therefore calls `confirm_expiry`.

use std::ops::Range;

use bytes::Bytes;
use kvstore_types::{CollectionKind, Key, Timestamp, Ttl};

use super::{
    collection::Collection,
    element::Element,
    field_deadline::{FIRST_EXPIRING_KEY, FieldDeadline},
    head::HeadBody,
    part_keys::hash,
    reminder_state::ReminderState,
};
use crate::{TransactionView, ViewError};

/// The sort key of an element that has no position yet. It contains no deadline.
const UNASSIGNED_SORT_KEY: u128 = 0;

/// Whether and when a hash's field expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FieldExpiry {
    /// The field does not exist or has expired.
    NoField,
    Never,
    At(FieldDeadline),
}

/// The TTL that a write gives to a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FieldTtl {
    /// The field keeps its TTL. A new field has none.
    Keep,
    Persist,
    /// If this deadline has passed, the field is removed.
    Until(FieldDeadline),
}

impl FieldExpiry {
    fn of_sort_key(sort_key: Option<u128>, now: Timestamp) -> Self {
        let Some(sort_key) = sort_key else { return Self::NoField };
        match FieldDeadline::of_sort_key(sort_key) {
            None => Self::Never,
            Some(deadline) if deadline.has_passed(now) => Self::NoField,
            Some(deadline) => Self::At(deadline),
        }
    }

    #[must_use]
    pub const fn exists(self) -> bool {
        !matches!(self, Self::NoField)
    }

    #[must_use]
    pub const fn deadline(self) -> Option<FieldDeadline> {
        match self {
            Self::At(deadline) => Some(deadline),
            Self::NoField | Self::Never => None,
        }
    }
}

impl Collection {
    /// Starts a hash whose fields will get TTLs. Unlike [`Self::empty`], it is inline while it is
    /// small. If it is small and has no field TTL when it is saved, it becomes a JSON object.
    #[must_use]
    pub const fn empty_with_field_ttls(key: Key, ttl: Option<Ttl>) -> Self {
        let mut hash = Self::empty(key, CollectionKind::Hash, ttl);
        hash.head.reminder = ReminderState::Missing;
        hash
    }

    /// Returns whether this is a hash that has field TTLs, or has recently had any.
    #[must_use]
    pub const fn uses_field_ttls(&self) -> bool {
        self.head.uses_field_ttls()
    }

    /// Returns the ranks of the expired fields. All other ranks are those of existing fields.
    pub fn expired_ranks(&self, view: &mut TransactionView) -> Result<Range<u64>, ViewError> {
        let expired = self.ranks_to_reclaim(view)?;
        if !expired.is_empty() {
            let last_expired = self.cell_at(view, expired.end - 1)?;
            self.confirm_expiry(view, last_expired.sort_key())?;
        }
        Ok(expired)
    }

    /// Returns whether an element of this hash has expired, so that a reply must omit it.
    pub fn hides(&self, view: &mut TransactionView, element: &Element) -> Result<bool, ViewError> {
        Ok(!self.expiry_of(view, Some(element.sort_key))?.exists())
    }

    /// Like [`Self::expired_ranks`], for a caller that writes the hash if any field has expired.
    /// That write already makes earlier writes conflict, so `confirm_expiry` is not needed.
    pub(super) fn ranks_to_reclaim(
        &self,
        view: &mut TransactionView,
    ) -> Result<Range<u64>, ViewError> {
        if !self.head.reminder.may_have_expired_fields(view.now()) {
            return Ok(0..0);
        }

        let start = self.rank_of(view, FIRST_EXPIRING_KEY)?;
        let end = self.rank_of(view, FieldDeadline::at(view.now()).end_sort_key())?;
        if start > end || end > self.len() {
            return Err(view.inconsistent_parts(&self.key));
        }
        Ok(start..end)
    }

    /// Returns the number of fields that have not expired.
    pub fn field_count(&self, view: &mut TransactionView) -> Result<u64, ViewError> {
        let expired = self.expired_ranks(view)?;
        Ok(self.len() - (expired.end - expired.start))
    }

    pub fn field_expiry(
        &self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<FieldExpiry, ViewError> {
        let sort_key = self.sort_key_of(view, field)?;
        self.expiry_of(view, sort_key)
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

    /// Returns whether any stored field has a deadline, even if it has passed.
    pub(super) fn has_deadlines(&self, view: &mut TransactionView) -> Result<bool, ViewError> {
        Ok(self.uses_field_ttls() && self.earliest_deadline(view)?.is_some())
    }

    /// Returns the earliest deadline of any stored field, even if it has passed.
    pub(super) fn earliest_deadline(
        &self,
        view: &mut TransactionView,
    ) -> Result<Option<FieldDeadline>, ViewError> {
        let rank = self.rank_of(view, FIRST_EXPIRING_KEY)?;
        if rank == self.len() {
            return Ok(None);
        }
        Ok(FieldDeadline::of_sort_key(self.cell_at(view, rank)?.sort_key()))
    }

    /// Adds an element of another hash with its TTL. This hash must not have the field.
    pub(super) fn copy_field(
        &mut self,
        view: &mut TransactionView,
        element: Element,
    ) -> Result<(), ViewError> {
        self.prepare_for_field(view, &element)?;
        let deadline = element.deadline();
        self.insert_field(view, element, deadline)
    }

    /// Inserts a new field at the position that its deadline determines.
    pub(super) fn insert_field(
        &mut self,
        view: &mut TransactionView,
        mut element: Element,
        deadline: Option<FieldDeadline>,
    ) -> Result<(), ViewError> {
        let field = element.member(self.kind).ok_or_else(|| view.inconsistent_parts(&self.key))?;
        let (rank, sort_key) = self.claim_position(view, deadline, || hash(field))?;

        element.sort_key = sort_key;
        self.edit(view, rank..rank, Some(element))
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

    /// Gives the field at a rank another deadline. A large value is neither read nor rewritten.
    fn move_field(
        &mut self,
        view: &mut TransactionView,
        rank: u64,
        deadline: Option<FieldDeadline>,
    ) -> Result<(), ViewError> {
        let Some(&head) = self.head.paged() else {
            let element = self.get(view, rank)?;
            self.edit(view, rank..rank + 1, None)?;
            return self.insert_field(view, element, deadline);
        };

        let mut paged = self.paged(view, head);
        let cell = paged.take_cell(rank)?;
        let field_hash = paged.member_hash(&cell)?;

        // `claim_position` must see the tree without the field.
        let head = paged.head;
        self.head.body = HeadBody::Paged(head);

        let (rank, sort_key) = self.claim_position(view, deadline, || field_hash)?;
        let mut paged = self.paged(view, head);
        paged.put_cell(rank, sort_key, field_hash, &cell)?;
        self.head.body = HeadBody::Paged(paged.head);
        self.is_changed = true;
        Ok(())
    }

    /// Returns the rank and the sort key for a field that is about to be inserted. Records its
    /// insertion counter or its deadline in the head.
    fn claim_position(
        &mut self,
        view: &mut TransactionView,
        deadline: Option<FieldDeadline>,
        field_hash: impl FnOnce() -> u128,
    ) -> Result<(u64, u128), ViewError> {
        let Some(deadline) = deadline else {
            // A field without a TTL follows the other such fields, and precedes those that have a
            // TTL.
            self.head.last_key += 1;
            let rank = if self.uses_field_ttls() {
                self.rank_of(view, FIRST_EXPIRING_KEY)?
            } else {
                self.len()
            };
            return Ok((rank, self.head.last_key));
        };

        // If this deadline precedes the written reminder, the hash needs a new reminder.
        self.head.reminder.admit(deadline);
        let Some(&head) = self.head.paged() else {
            // An inline field follows the other fields with the same deadline.
            return Ok((self.rank_of(view, deadline.end_sort_key())?, deadline.first_sort_key()));
        };

        // In a tree, the sort key is the deadline followed by the high bits of the field's hash.
        // Fields with equal sort keys are ordered by their whole hashes.
        let field_hash = field_hash();
        let sort_key = deadline.sort_key(field_hash);
        Ok((self.paged(view, head).rank_by_hash(sort_key, field_hash)?, sort_key))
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
            // Unlike an insertion counter, this sort key can be shared by several fields.
            FieldExpiry::At(_) => {
                let rank = self.rank_of_field(view, sort_key, field)?;
                self.get(view, rank).map(Some)
            }
        }
    }

    /// Returns the expiry of a field for a reply. `sort_key` is the result of [`Self::sort_key_of`].
    #[inline]
    fn expiry_of(
        &self,
        view: &mut TransactionView,
        sort_key: Option<u128>,
    ) -> Result<FieldExpiry, ViewError> {
        let expiry = FieldExpiry::of_sort_key(sort_key, view.now());
        if expiry == FieldExpiry::NoField
            && let Some(expired_key) = sort_key
        {
            self.confirm_expiry(view, expired_key)?;
        }
        Ok(expiry)
    }

    /// Makes sure that no write that has seen this field before its expiry can still commit. Unless
    /// the head was written after the deadline, the commit rewrites the head unchanged, so that
    /// such a write conflicts. A read without locks is repeated as a transaction for that purpose.
    fn confirm_expiry(&self, view: &mut TransactionView, sort_key: u128) -> Result<(), ViewError> {
        let Some(deadline) = FieldDeadline::of_sort_key(sort_key) else { return Ok(()) };
        let Some(head) = view.stored_entry(&self.key) else { return Ok(()) };

        // A write that can still commit has read this head, so its clock is at least the head's
        // `updated_at`. If the deadline had passed by then, that write sees the field as expired.
        if deadline.has_passed(head.header.updated_at) {
            return Ok(());
        }
        view.fence_earlier_writes(&self.key)
    }

    /// Returns the rank of a stored field. `sort_key` is the result of [`Self::sort_key_of`].
    fn rank_of_field(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
        field: &[u8],
    ) -> Result<u64, ViewError> {
        match &self.head.body {
            HeadBody::Inline(elements) => match elements.position(self.kind, field) {
                Some(rank) => Ok(rank as u64),
                None => Err(view.inconsistent_parts(&self.key)),
            },
            HeadBody::Paged(_) if sort_key < FIRST_EXPIRING_KEY => self.rank_of(view, sort_key),
            HeadBody::Paged(head) => self.paged(view, *head).rank_by_hash(sort_key, hash(field)),
        }
    }
}
