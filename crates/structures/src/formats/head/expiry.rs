//! Tells from the head of a hash, without a further read, which of its fields have expired.

use bytes::Bytes;
use kvstore_types::{CollectionKind, MediaType, Timestamp};

use super::{CollectionHead, HeadBody, ReminderState};
use crate::TransactionValue;

/// The stored fields that have expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeadExpiry {
    /// This also applies to a value that is not the valid head of a hash.
    NoField,
    SomeFields,
    AllFields,
    /// The hash is paged and its reminder is due, so only its tree can tell.
    Unknown,
}

impl HeadExpiry {
    pub(crate) fn of_value(value: &TransactionValue, now: Timestamp) -> Self {
        Self::of(value.media_type.as_ref(), &value.bytes, now)
    }

    pub fn of(media_type: Option<&MediaType>, bytes: &Bytes, now: Timestamp) -> Self {
        let kind = CollectionKind::Hash;
        if CollectionKind::of(media_type) != Some(kind) {
            return Self::NoField;
        }
        let Ok(head) = CollectionHead::decode(kind, bytes) else { return Self::NoField };
        if !matches!(head.reminder, ReminderState::Written(time) if time.has_passed(now)) {
            return Self::NoField;
        }

        let HeadBody::Inline(fields) = &head.body else { return Self::Unknown };
        let decoded = (0..fields.len()).filter_map(|index| fields.get(kind, index));
        match decoded.filter(|field| field.has_expired(now)).count() {
            0 => Self::NoField,
            count if count == fields.len() => Self::AllFields,
            _ => Self::SomeFields,
        }
    }

    pub const fn may_cover_all_fields(self) -> bool {
        matches!(self, Self::AllFields | Self::Unknown)
    }
}
