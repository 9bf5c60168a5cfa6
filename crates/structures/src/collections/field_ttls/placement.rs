//! Puts a new or changed field of a hash at the rank that its deadline determines.
//!
//! The fields without a TTL come first, in insertion order. The others follow in the order of their
//! deadlines, so a change of the deadline moves a field.

use super::{new_deadlines::record_new_deadline, reminders::HashReminder};
use crate::{
    TransactionView, ViewError,
    collections::ranked_elements::RankedElements,
    formats::element::{
        Element,
        deadline::{FIRST_EXPIRING_KEY, FieldDeadline},
    },
    hidden::part_keys::hash,
};

/// Inserts and moves the fields of an open hash, and tells its reminder about each new deadline.
pub(crate) struct FieldPlacement<'a> {
    fields: &'a mut RankedElements,
    reminder: &'a mut HashReminder,
}

impl<'a> FieldPlacement<'a> {
    pub(crate) const fn new(
        fields: &'a mut RankedElements,
        reminder: &'a mut HashReminder,
    ) -> Self {
        Self { fields, reminder }
    }

    /// Inserts a new field at the rank that its deadline determines.
    pub(crate) fn insert(
        &mut self,
        view: &mut TransactionView,
        mut element: Element,
        deadline: Option<FieldDeadline>,
    ) -> Result<(), ViewError> {
        let field =
            element.member(self.fields.kind()).ok_or_else(|| self.fields.inconsistency(view))?;
        let (rank, sort_key) = self.claim_rank(view, deadline, || hash(field))?;

        element.sort_key = sort_key;
        self.fields.edit(view, rank..rank, Some(element))
    }

    /// Gives the field at a rank another deadline. A large value is neither read nor rewritten.
    pub(crate) fn move_field(
        &mut self,
        view: &mut TransactionView,
        rank: u64,
        deadline: Option<FieldDeadline>,
    ) -> Result<(), ViewError> {
        if self.fields.paged_head().is_none() {
            let element = self.fields.get(view, rank)?;
            self.fields.edit(view, rank..rank + 1, None)?;
            return self.insert(view, element, deadline);
        }

        // `claim_rank` must see the tree without the field.
        let cell = self.fields.edit_tree(view, |paged| paged.take_cell(rank))?;
        let field_hash =
            cell.member_hash(self.fields.kind()).ok_or_else(|| self.fields.inconsistency(view))?;

        let (rank, sort_key) = self.claim_rank(view, deadline, || field_hash)?;
        self.fields.edit_tree(view, |paged| paged.put_cell(rank, sort_key, field_hash, &cell))
    }

    /// Returns the rank and the sort key for a field that is about to be inserted. Records its
    /// insertion counter in the head, or requires a reminder for its deadline.
    fn claim_rank(
        &mut self,
        view: &mut TransactionView,
        deadline: Option<FieldDeadline>,
        field_hash: impl FnOnce() -> u128,
    ) -> Result<(u64, u128), ViewError> {
        let Some(deadline) = deadline else {
            // A field without a TTL follows the other such fields, and precedes those that have a
            // TTL.
            let counter = self.fields.last_key() + 1;
            self.fields.raise_last_key(counter);

            let rank = if self.reminder.is_used() {
                self.fields.rank_of(view, FIRST_EXPIRING_KEY)?
            } else {
                self.fields.len()
            };
            return Ok((rank, counter));
        };

        self.reminder.require_by(deadline);
        record_new_deadline(deadline);

        let Some(&head) = self.fields.paged_head() else {
            // An inline field follows the other fields with the same deadline.
            let rank = self.fields.rank_of(view, deadline.end_sort_key())?;
            return Ok((rank, deadline.first_sort_key()));
        };

        // In a tree, the sort key is the deadline followed by the high bits of the field's hash.
        // Fields with equal sort keys are ordered by their whole hashes.
        let field_hash = field_hash();
        let sort_key = deadline.sort_key(field_hash);
        Ok((self.fields.paged(view, head).rank_by_hash(sort_key, field_hash)?, sort_key))
    }
}
