//! Defines `Ttl`, the lifetime of an entry.

use crate::{Timestamp, limits::TTL_SECONDS_MAX};

/// The lifetime of an entry, either as a duration from the timestamp of the write or as an absolute
/// deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ttl(TtlRepr);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TtlRepr {
    Millis(u64),
    Until(Timestamp),
}

/// The error returned when a TTL is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ttl must be an integer number of seconds from 1 to {TTL_SECONDS_MAX}")]
pub struct TtlError;

/// The latest deadline is 9999-01-01, because RFC 3339 allows only four digits for the year.
const DEADLINE_MAX: Timestamp = Timestamp::from_micros(253_370_764_800_000_000);
/// `MILLIS` and `UNTIL` are the flag bits of [`Ttl::code`].
const MILLIS: u64 = 1 << 62;
const UNTIL: u64 = 1 << 63;

impl Ttl {
    /// Creates a TTL from a number of seconds.
    ///
    /// # Errors
    /// Fails if the duration is 0 or longer than ten years.
    pub fn from_seconds(seconds: u64) -> Result<Self, TtlError> {
        Self::from_millis(seconds.saturating_mul(1_000))
    }

    /// Creates a TTL from a number of milliseconds. The HTTP API only accepts whole seconds.
    ///
    /// # Errors
    /// Fails if the duration is 0 or longer than ten years.
    pub fn from_millis(millis: u64) -> Result<Self, TtlError> {
        if (1..=TTL_SECONDS_MAX * 1_000).contains(&millis) {
            Ok(Self(TtlRepr::Millis(millis)))
        } else {
            Err(TtlError)
        }
    }

    /// Creates a TTL that ends at `deadline`, which is capped at the year 9999.
    #[must_use]
    pub fn until(deadline: Timestamp) -> Self {
        Self(TtlRepr::Until(deadline.clamp(Timestamp::ZERO, DEADLINE_MAX)))
    }

    /// Returns the duration in seconds, rounded up. For a deadline, returns a number that
    /// [`Self::from_seconds`] rejects, so that it cannot be mistaken for a duration.
    #[must_use]
    pub const fn as_seconds(self) -> u64 {
        match self.0 {
            TtlRepr::Millis(millis) => millis.div_ceil(1_000),
            TtlRepr::Until(_) => u64::MAX,
        }
    }

    /// Returns the expiry time of an entry written at `stamp`. The result is always later than
    /// `stamp`, which restores and integrity checks require.
    #[must_use]
    pub fn expires_at(self, stamp: Timestamp) -> Timestamp {
        match self.0 {
            TtlRepr::Millis(millis) => {
                Timestamp::from_micros(stamp.as_micros().saturating_add_unsigned(millis * 1_000))
            }
            TtlRepr::Until(deadline) => deadline.max(stamp.next()),
        }
    }

    /// Returns the deadline, or `None` if the TTL is a duration.
    #[must_use]
    pub const fn deadline(self) -> Option<Timestamp> {
        match self.0 {
            TtlRepr::Millis(_) => None,
            TtlRepr::Until(deadline) => Some(deadline),
        }
    }

    /// Returns whether the TTL is a duration in whole seconds.
    #[must_use]
    pub const fn is_whole_seconds(self) -> bool {
        matches!(self.0, TtlRepr::Millis(millis) if millis.is_multiple_of(1_000))
    }

    /// Encodes the TTL for request hashes and for messages between nodes. Whole seconds are encoded
    /// as a plain number, and all other TTLs have a flag bit. The result is never 0 or `u64::MAX`.
    #[must_use]
    pub const fn code(self) -> u64 {
        match self.0 {
            TtlRepr::Millis(millis) if self.is_whole_seconds() => millis / 1_000,
            TtlRepr::Millis(millis) => MILLIS | millis,
            TtlRepr::Until(deadline) => UNTIL | deadline.as_micros().unsigned_abs(),
        }
    }

    /// Decodes a TTL that was encoded with [`Self::code`].
    ///
    /// # Errors
    /// Fails if the number is not a valid encoding.
    pub fn from_code(code: u64) -> Result<Self, TtlError> {
        match code {
            UNTIL.. => Ok(Self::until(Timestamp::from_micros((code - UNTIL).cast_signed()))),
            MILLIS.. => Self::from_millis(code - MILLIS),
            _ => Self::from_seconds(code),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip_and_flagged_codes_are_not_valid_seconds() {
        assert_eq!(Ttl::from_millis(60_000).map(Ttl::code), Ok(60));
        for ttl in [
            Ttl::from_millis(1_500).unwrap(),
            Ttl::until(Timestamp::ZERO),
            Ttl::until(Timestamp::from_micros(i64::MAX)),
        ] {
            assert_eq!(Ttl::from_code(ttl.code()), Ok(ttl));
            assert_eq!(Ttl::from_seconds(ttl.code()), Err(TtlError), "{ttl:?}");
        }
    }

    #[test]
    fn past_deadline_expires_just_after_write_timestamp() {
        let stamp = Timestamp::from_micros(5_000);
        assert_eq!(Ttl::until(Timestamp::from_micros(7)).expires_at(stamp), stamp.next());
        assert_eq!(Ttl::from_millis(2).unwrap().expires_at(stamp), Timestamp::from_micros(7_000));
    }
}
