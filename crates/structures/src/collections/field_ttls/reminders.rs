//! Writes the reminders that tell the service's reclamation task when to look at
//! a hash.
//!
//! A *reminder* is a part whose key starts with a time, and whose value is the key of a hash. Every
//! hash with field TTLs has a reminder that is due no later than its earliest deadline. A reminder
//! for a hash that has changed or no longer exists is harmless, so commands never delete one.
//!
//! The head records the deadline for which it last wrote a reminder. A command that sets a later
//! deadline, as most do, therefore writes nothing but the hash. If a reminder turns out to be too
//! early, the task replaces it without changing the head, so no client notices.

use bytes::Bytes;
use kvstore_types::{Key, Timestamp};

use super::expiry::ExpiryLookup;
use crate::{
    TransactionView, ViewError,
    collections::ranked_elements::RankedElements,
    formats::{element::deadline::FieldDeadline, head::ReminderState},
    hidden::part_keys::{hash, reminder_key},
    limits::{REMINDER_HORIZON_MINUTES, REMINDER_TRUSTED_MS_MIN},
};

const MINUTE_MS: u64 = 60_000;

/// The state of the reminders of an open collection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HashReminder {
    state: ReminderState,
    /// Whether the head must be saved even if no field has changed.
    must_be_saved: bool,
}

impl HashReminder {
    pub(crate) const fn new(state: ReminderState) -> Self {
        Self { state, must_be_saved: false }
    }

    pub(crate) const fn state(self) -> ReminderState {
        self.state
    }

    pub(crate) const fn must_be_saved(self) -> bool {
        self.must_be_saved
    }

    /// Returns whether the collection is a hash that has field TTLs, or has recently had any.
    pub(crate) const fn is_used(self) -> bool {
        !matches!(self.state, ReminderState::Unused)
    }

    pub(super) fn may_have_expired_fields(self, now: Timestamp) -> bool {
        match self.state {
            ReminderState::Unused => false,
            ReminderState::Missing => true,
            ReminderState::Written(written) => written.has_passed(now),
        }
    }

    /// Makes the next save write a new reminder, unless the existing one is due by this deadline.
    pub(super) fn require_by(&mut self, deadline: FieldDeadline) {
        let is_covered =
            matches!(self.state, ReminderState::Written(written) if written <= deadline);
        if !is_covered {
            self.state = ReminderState::Missing;
        }
    }

    /// Makes sure that a hash that is being saved has a reminder if it needs one.
    ///
    /// A hash without field TTLs keeps its state until its reminder is due. `HSET` followed by
    /// `HEXPIRE` would otherwise convert the hash twice and leave another reminder behind each time.
    pub(crate) fn prepare_save(
        &mut self,
        view: &mut TransactionView,
        fields: &RankedElements,
    ) -> Result<(), ViewError> {
        // A pending reminder is due no later than any field, so no other reminder is needed.
        if self.pending(view.now()).is_some() {
            return Ok(());
        }

        let Some(earliest) = ExpiryLookup::new(fields, *self).earliest_deadline(view)? else {
            self.state = ReminderState::Unused;
            return Ok(());
        };

        // If the written reminder is for the earliest deadline and that deadline has passed, the
        // background task has not removed the field yet. That reminder therefore still exists.
        let has_due_reminder =
            self.state == ReminderState::Written(earliest) && earliest.has_passed(view.now());
        if has_due_reminder {
            return self.write_reminder_after_jump(view, fields, fields.key(), earliest);
        }

        self.state = ReminderState::Written(earliest);
        self.write_reminders(view, fields, fields.key(), earliest)
    }

    /// Writes the next reminders of a hash whose reminder was due, although no field had to be
    /// deleted.
    pub(crate) fn renew(
        &mut self,
        view: &mut TransactionView,
        fields: &RankedElements,
    ) -> Result<(), ViewError> {
        let Some(earliest) = ExpiryLookup::new(fields, *self).earliest_deadline(view)? else {
            // `Missing` makes `prepare_save` look for a deadline. It finds none, so saving returns
            // the hash to the form that it had without field TTLs.
            self.state = ReminderState::Missing;
            self.must_be_saved = true;
            return Ok(());
        };

        // Commands rely on the reminder time in the head while it is in the future, and write no
        // reminder for later deadlines. A reminder must therefore exist for that time, even if no
        // field expires then. A skipped time is in the future again if the clock moves back.
        let next = match self.state {
            ReminderState::Written(time)
                if view.confirmed_time().is_skipped(time.as_timestamp()) =>
            {
                time
            }
            _ => self.pending(view.now()).unwrap_or(earliest),
        };
        self.write_reminders(view, fields, fields.key(), next)
    }

    /// Writes the reminders for the earliest deadline, without recording them in the head.
    pub(crate) fn write_without_recording(
        self,
        view: &mut TransactionView,
        fields: &RankedElements,
    ) -> Result<(), ViewError> {
        match ExpiryLookup::new(fields, self).earliest_deadline(view)? {
            Some(earliest) => self.write_reminders(view, fields, fields.key(), earliest),
            None => Ok(()),
        }
    }

    /// Writes the reminders of a hash that moves to the key `to`.
    pub(crate) fn transfer_to(
        self,
        view: &mut TransactionView,
        fields: &RankedElements,
        to: &Key,
    ) -> Result<(), ViewError> {
        let ReminderState::Written(time) = self.state else { return Ok(()) };
        self.write_reminders(view, fields, to, time)
    }

    /// Returns the time of a reminder that is still far enough away for a command to rely on it.
    /// One that is nearly due may already have been handled by a node whose clock is ahead.
    fn pending(self, now: Timestamp) -> Option<FieldDeadline> {
        let ReminderState::Written(written) = self.state else { return None };
        let trusted_from = FieldDeadline::at(now).as_millis() + REMINDER_TRUSTED_MS_MIN;
        (written.as_millis() >= trusted_from).then_some(written)
    }

    /// Writes the reminders that this hash needs under `key`. No field has a deadline before
    /// `earliest`.
    fn write_reminders(
        self,
        view: &mut TransactionView,
        fields: &RankedElements,
        key: &Key,
        earliest: FieldDeadline,
    ) -> Result<(), ViewError> {
        write_reminder(view, key, earliest)?;
        self.write_reminder_after_jump(view, fields, key, earliest)
    }

    /// While the clock is on probation, a reminder in the skipped time does not become due. The
    /// fields that expire after the jump then need a second one.
    fn write_reminder_after_jump(
        self,
        view: &mut TransactionView,
        fields: &RankedElements,
        key: &Key,
        earliest: FieldDeadline,
    ) -> Result<(), ViewError> {
        let Some(skipped) = view.confirmed_time().skipped() else { return Ok(()) };
        if !earliest.has_passed(skipped.until) {
            return Ok(());
        }

        match ExpiryLookup::new(fields, self).first_deadline_after(view, skipped.until)? {
            Some(deadline) => write_reminder(view, key, deadline),
            None => Ok(()),
        }
    }
}

/// Writes a reminder that is due no later than `deadline`, or at once if that has passed for good.
fn write_reminder(
    view: &mut TransactionView,
    key: &Key,
    deadline: FieldDeadline,
) -> Result<(), ViewError> {
    // A deadline from before the end of a jump is scheduled as if the clock had not jumped, so that
    // its reminder is not late if the clock moves back.
    let now = match view.confirmed_time().skipped() {
        Some(skipped) if deadline.has_passed(skipped.until) => skipped.after,
        _ => view.now(),
    };

    let key_hash = hash(key.as_bytes());
    let now_ms = FieldDeadline::at(now).as_millis();
    let due_ms = deadline.as_millis().clamp(now_ms, next_renewal_ms(key_hash, now_ms));
    view.put_part(&reminder_key(due_ms, key_hash), Bytes::copy_from_slice(key.as_bytes()))
}

/// Returns the latest time at which a new reminder for a key may be due. Without this limit, the
/// reminder of a deleted hash could stay for years.
///
/// Each key has fixed times, so that its distant reminders overwrite each other. They are whole
/// minutes, so that the renewals of many keys share their commits. The times repeat every
/// `REMINDER_HORIZON_MINUTES`, and the key's hash shifts them within that cycle.
const fn next_renewal_ms(key_hash: u128, now_ms: u64) -> u64 {
    let phase = key_hash as u64 % REMINDER_HORIZON_MINUTES;
    let minute = now_ms / MINUTE_MS;
    let minute_of_cycle = (minute + phase) % REMINDER_HORIZON_MINUTES;
    let minutes_left = REMINDER_HORIZON_MINUTES - minute_of_cycle;
    (minute + minutes_left) * MINUTE_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_in_the_future_within_the_horizon_and_stable_until_then() {
        for key_hash in [0, 1, 359, 360, u128::MAX] {
            for now_ms in (0..2 * REMINDER_HORIZON_MINUTES * MINUTE_MS).step_by(59_999) {
                let renewal = next_renewal_ms(key_hash, now_ms);
                assert!(renewal > now_ms);
                assert!(renewal <= now_ms + REMINDER_HORIZON_MINUTES * MINUTE_MS);
                assert_eq!(next_renewal_ms(key_hash, renewal - 1), renewal);
            }
        }
    }
}
