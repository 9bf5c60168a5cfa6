//! The TTLs of the fields of a hash, from `HEXPIRE` to the deletion of the field.
//!
//! A field's [`FieldDeadline`] is stored in its sort key, so the expired fields are one range of
//! ranks:
//!
//! ```text
//! fields without a TTL | expired fields | fields that expire later
//! in insertion order   | in the order of their deadlines, from `FIRST_EXPIRING_KEY` on
//! ```
//!
//! A field with a TTL passes through these steps:
//!
//! 1. `HEXPIRE` calls `Collection::set_field_ttl` in `collection/fields.rs`. [`placement`] moves the
//!    field to the rank of its new deadline.
//! 2. The command saves the hash. Unless an earlier reminder exists, [`reminders`] writes one that
//!    is due no later than the deadline.
//! 3. The deadline passes. The field is still stored, but [`expiry`] makes every command treat it
//!    as missing.
//! 4. A background task of the service lists the due reminders (`collections/reclamation/` in that
//!    crate).
//! 5. One transaction for each reminder deletes the hash's expired fields and the reminder, and
//!    writes the reminder for the next deadline. If too many fields have expired for one
//!    transaction, the hash keeps its reminder for a further one.
//!
//! In all steps, only [`HashReminder`](reminders::HashReminder) changes what the head records about
//! reminders, and only [`RankedElements`](super::ranked_elements::RankedElements) changes the
//! fields.

pub(crate) mod expiry;
pub(crate) mod new_deadlines;
pub(super) mod placement;
pub(super) mod reminders;

use kvstore_types::Timestamp;

use crate::formats::element::deadline::FieldDeadline;

/// Whether and when a hash's field expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldExpiry {
    /// The field does not exist or has expired.
    NoField,
    Never,
    At(FieldDeadline),
}

/// The TTL that a write gives to a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldTtl {
    /// The field keeps its TTL. A new field has none.
    Keep,
    Persist,
    /// If this deadline has passed, the field is removed.
    Until(FieldDeadline),
}

impl FieldExpiry {
    /// Interprets the sort key of a field, which is `None` if the field is not stored.
    pub(super) fn of_sort_key(sort_key: Option<u128>, now: Timestamp) -> Self {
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
