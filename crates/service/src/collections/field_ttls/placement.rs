//! Finds the position of a hash's field, and puts a new or changed field into its place.
//!
//! A hash's fields are ordered by their *sort key*, and a *rank* is a position in that order. A
//! field's *deadline* is the time at which its TTL ends. The fields without a TTL come first, in
//! insertion order. The others follow in the order of their deadlines, so a change of the deadline
//! moves a field.
//!
//! The fields are either *inline* in the value under the hash's key (its *head*), or *paged* in a
//! tree.

use crate::{
    TransactionView, ViewError,
    collections::{
        collection::Collection,
        element::{
            Element,
            deadline::{FIRST_EXPIRING_KEY, FieldDeadline},
        },
        head::HeadBody,
        part_keys::hash,
        reclamation::pace::record_new_deadline,
    },
};

impl Collection {
    /// Returns the rank of a stored field. `sort_key` is the result of [`Self::sort_key_of`].
    pub(in crate::collections) fn rank_of_field(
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

    /// Inserts a new field at the position that its deadline determines.
    pub(in crate::collections) fn insert_field(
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

    /// Gives the field at a rank another deadline. A large value is neither read nor rewritten.
    pub(in crate::collections) fn move_field(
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

        // The head records when the next field expires, and this deadline may be earlier.
        self.head.reminder.admit(deadline);
        record_new_deadline(deadline);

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
}
