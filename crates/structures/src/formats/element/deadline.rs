//! The *deadline* of a hash's field is the time at which its TTL ends. It is stored in the field's
//! sort key.
//!
//! The sort key of a field without a TTL is an insertion counter. That of a field with a TTL has
//! bit 63 set, followed by 48 bits for the deadline and 15 bits of a hash of the field's name. The
//! fields without a TTL therefore come first, and the others follow in order of expiry, so the
//! expired fields are one range of ranks. No second index is needed to find or count them.

use std::fmt;

use kvstore_types::Timestamp;

/// The lowest sort key of a field with a TTL.
pub(crate) const FIRST_EXPIRING_KEY: u128 = 1 << 63;
/// These bits give most fields with the same deadline different sort keys.
const HASH_BITS: u32 = 15;

/// The time at which a hash's field expires, in whole milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldDeadline(u64);

impl FieldDeadline {
    /// The latest deadline that Redis accepts, in milliseconds since the Unix epoch.
    pub const MILLIS_MAX: u64 = (1 << 46) - 1;

    /// Returns `None` if the time is after [`Self::MILLIS_MAX`].
    #[must_use]
    pub const fn from_millis(millis: u64) -> Option<Self> {
        if millis <= Self::MILLIS_MAX { Some(Self(millis)) } else { None }
    }

    /// Returns the milliseconds since the Unix epoch.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    pub const fn as_timestamp(self) -> Timestamp {
        Timestamp::from_micros(self.0.cast_signed() * 1_000)
    }

    /// Returns whether a field with this deadline has expired.
    #[must_use]
    pub fn has_passed(self, now: Timestamp) -> bool {
        self <= Self::at(now)
    }

    /// Returns the latest deadline that has passed at this time.
    pub fn at(now: Timestamp) -> Self {
        let millis = u64::try_from(now.as_micros() / 1_000).unwrap_or(0);
        Self(millis.min(Self::MILLIS_MAX))
    }

    /// Parses the decimal milliseconds that follow a value in the JSON form of a field.
    pub(crate) fn parse(digits: &[u8]) -> Option<Self> {
        if digits.is_empty() {
            return None;
        }

        let mut millis = 0_u64;
        for digit in digits {
            let digit = char::from(*digit).to_digit(10)?;
            millis = millis.checked_mul(10)?.checked_add(digit.into())?;
        }
        Self::from_millis(millis)
    }

    /// Returns the deadline in a hash's sort key, or `None` if the field has no TTL.
    pub(crate) const fn of_sort_key(sort_key: u128) -> Option<Self> {
        match sort_key.checked_sub(FIRST_EXPIRING_KEY) {
            Some(bits) => Some(Self((bits >> HASH_BITS) as u64)),
            None => None,
        }
    }

    /// Returns the lowest sort key with this deadline. A hash that is stored in one entry uses only
    /// these keys, without the hash bits.
    pub(crate) const fn first_sort_key(self) -> u128 {
        FIRST_EXPIRING_KEY + ((self.0 as u128) << HASH_BITS)
    }

    /// Returns the lowest sort key with a later deadline.
    pub(crate) const fn end_sort_key(self) -> u128 {
        self.first_sort_key() + (1 << HASH_BITS)
    }

    /// Returns the sort key of a field in a tree.
    pub(crate) const fn sort_key(self, field_hash: u128) -> u128 {
        self.first_sort_key() + (field_hash >> (u128::BITS - HASH_BITS))
    }
}

impl fmt::Display for FieldDeadline {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_keys_keep_the_deadline_and_fit_into_a_cell() {
        for millis in [0, 1, 1_800_000_000_000, FieldDeadline::MILLIS_MAX] {
            let deadline = FieldDeadline::from_millis(millis).unwrap();
            for field_hash in [0, u128::MAX] {
                let sort_key = deadline.sort_key(field_hash);
                assert_eq!(FieldDeadline::of_sort_key(sort_key), Some(deadline));
                assert!((deadline.first_sort_key()..deadline.end_sort_key()).contains(&sort_key));
            }
            assert!(u64::try_from(deadline.end_sort_key()).is_ok());
        }
        assert_eq!(FieldDeadline::of_sort_key(FIRST_EXPIRING_KEY - 1), None);
    }

    #[test]
    fn only_decimal_milliseconds_in_range_are_parsed() {
        assert_eq!(FieldDeadline::parse(b"1500"), FieldDeadline::from_millis(1_500));
        for text in ["", "-1", "+1", "1.5", " 1", "70368744177664", "99999999999999999999999"] {
            assert_eq!(FieldDeadline::parse(text.as_bytes()), None, "{text:?}");
        }
    }
}
