//! Prepares a changed hash with field TTLs for being saved. Its *head* is the value under its key.
//!
//! Such a hash needs a *reminder*, which is a hidden entry that tells a background task when to
//! remove expired fields. `head.reminder` is in one of three states:
//!
//! - `Unused`: The collection does not use field TTLs.
//! - `Written(time)`: A reminder has been written, and no field expires before `time`. The reminder
//!   is *pending* while that time is far enough in the future for a command to rely on it.
//! - `Missing`: No reminder is known to cover the earliest deadline. Saving replaces this state.

use kvstore_types::Key;

use super::reminders::write_reminder;
use crate::{
    TransactionView, ViewError,
    collections::{
        collection::Collection, element::deadline::FieldDeadline,
        head::reminder_state::ReminderState,
    },
};

impl Collection {
    /// Makes sure that a changed hash has a reminder if it needs one.
    ///
    /// A hash without field TTLs keeps its state until its reminder is due. `HSET` followed by
    /// `HEXPIRE` would otherwise convert the hash twice and leave another reminder behind each time.
    pub(in crate::collections) fn update_reminder(
        &mut self,
        view: &mut TransactionView,
    ) -> Result<(), ViewError> {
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
        if has_due_reminder {
            return self.write_reminder_after_jump(view, &self.key, earliest);
        }

        self.head.reminder = ReminderState::Written(earliest);
        self.write_reminders(view, &self.key, earliest)
    }

    /// Writes the reminders that this hash needs under `key`. No field has a deadline before
    /// `earliest`.
    pub(in crate::collections) fn write_reminders(
        &self,
        view: &mut TransactionView,
        key: &Key,
        earliest: FieldDeadline,
    ) -> Result<(), ViewError> {
        write_reminder(view, key, earliest)?;
        self.write_reminder_after_jump(view, key, earliest)
    }

    /// While the clock is on probation, a reminder in the skipped time does not become due. The
    /// fields that expire after the jump then need a second one.
    fn write_reminder_after_jump(
        &self,
        view: &mut TransactionView,
        key: &Key,
        earliest: FieldDeadline,
    ) -> Result<(), ViewError> {
        let Some(skipped) = view.confirmed_time().skipped() else { return Ok(()) };
        if !earliest.has_passed(skipped.until) {
            return Ok(());
        }

        match self.first_deadline_after(view, skipped.until)? {
            Some(deadline) => write_reminder(view, key, deadline),
            None => Ok(()),
        }
    }
}
