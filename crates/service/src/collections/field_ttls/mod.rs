//! The TTL of a field of a hash, as commands read and set it.

pub(super) mod expiry;
pub(super) mod placement;
pub(super) mod reminders;
pub(super) mod save;

use kvstore_types::Timestamp;

use super::element::deadline::FieldDeadline;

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
