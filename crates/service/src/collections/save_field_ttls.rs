//! Prepares a changed hash with field TTLs for being saved. Its *head* is the value under its key.
//!
//! Such a hash needs a *reminder*, which is a hidden entry that tells a background task when to
//! remove expired fields. `head.reminder` is in one of three states:
//!
//! - `Unused`: The collection does not use field TTLs.
//! - `Written(time)`: A reminder has been written, and no field expires before `time`. The reminder
//!   is *pending* while that time is far enough in the future for a command to rely on it.
//! - `Missing`: No reminder is known to cover the earliest deadline. Saving replaces this state.

use super::{collection::Collection, reminder_state::ReminderState, reminders::write_reminder};
use crate::{TransactionView, ViewError};

impl Collection {
    /// Returns whether this is a hash whose fields have all expired but are still stored.
    #[inline]
    pub(super) fn has_only_expired_fields(
        &self,
        view: &mut TransactionView,
    ) -> Result<bool, ViewError> {
        Ok(self.uses_field_ttls() && self.ranks_to_reclaim(view)? == (0..self.len()))
    }

    /// Makes sure that a changed hash has a reminder if it needs one.
    ///
    /// A hash without field TTLs keeps its state until its reminder is due. `HSET` followed by
    /// `HEXPIRE` would otherwise convert the hash twice and leave another reminder behind each time.
    pub(super) fn update_reminder(&mut self, view: &mut TransactionView) -> Result<(), ViewError> {
        // A pending reminder is due no later than any field, so no other reminder is needed.
        if self.head.reminder.pending(view.now()).is_some() {
            return Ok(());
        }

        let Some(earliest) = self.earliest_deadline(view)? else {
            self.head.reminder = ReminderState::Unused;
            return Ok(());
        };

        // If the written reminder is for the earliest deadline and that deadline has passed, the
        // background task has not removed the field yet. That reminder therefore still exists.
        let has_due_reminder = self.head.reminder == ReminderState::Written(earliest)
            && earliest.has_passed(view.now());
        if !has_due_reminder {
            write_reminder(view, &self.key, earliest)?;
            self.head.reminder = ReminderState::Written(earliest);
        }
        Ok(())
    }
}
