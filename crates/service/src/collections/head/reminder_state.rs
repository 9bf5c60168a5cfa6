//! The record that the head of a hash keeps of its [reminders](crate::collections::field_ttls::reminders).

use kvstore_types::Timestamp;

use crate::{collections::element::deadline::FieldDeadline, limits::REMINDER_TRUSTED_MS_MIN};

/// The state of a collection's reminders, as far as its head knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::collections) enum ReminderState {
    /// The collection is not a hash with field TTLs.
    Unused,
    /// A reminder must be written when the hash is saved. This state is never stored.
    Missing,
    /// A reminder has been written for this time. No field has an earlier deadline.
    Written(FieldDeadline),
}

impl ReminderState {
    /// Records that a field gets this deadline.
    pub(in crate::collections) fn admit(&mut self, deadline: FieldDeadline) {
        let is_covered = matches!(*self, Self::Written(written) if written <= deadline);
        if !is_covered {
            *self = Self::Missing;
        }
    }

    pub(in crate::collections) fn may_have_expired_fields(self, now: Timestamp) -> bool {
        match self {
            Self::Unused => false,
            Self::Missing => true,
            Self::Written(written) => written.has_passed(now),
        }
    }

    /// Returns the time of a reminder that is still far enough away for a command to rely on it.
    /// One that is nearly due may already have been handled by a node whose clock is ahead.
    pub(in crate::collections) fn pending(self, now: Timestamp) -> Option<FieldDeadline> {
        let Self::Written(written) = self else { return None };
        let trusted_from = FieldDeadline::at(now).as_millis() + REMINDER_TRUSTED_MS_MIN;
        (written.as_millis() >= trusted_from).then_some(written)
    }
}
