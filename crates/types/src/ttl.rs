//! `Ttl`: how long an entry lives.

use crate::{Timestamp, limits::TTL_SECONDS_MAX};

/// A time to live: counted from the stamp of the write, or up to a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ttl(Lifetime);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Millis(u64),
    Until(Timestamp),
}

/// The number is not a time to live.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ttl is a whole number of seconds from 1 to {TTL_SECONDS_MAX}")]
pub struct TtlError;

/// The last deadline, 9999-01-01: RFC 3339 has four digits for the year.
const DEADLINE_MAX: Timestamp = Timestamp::from_micros(253_370_764_800_000_000);
/// Flags of [`Ttl::code`].
const MILLIS: u64 = 1 << 62;
const UNTIL: u64 = 1 << 63;

impl Ttl {
    /// Checks a number of seconds.
    ///
    /// # Errors
    /// It is 0 or above ten years.
    pub fn from_seconds(seconds: u64) -> Result<Self, TtlError> {
        Self::from_millis(seconds.saturating_mul(1_000))
    }

    /// Checks a number of milliseconds. HTTP takes whole seconds alone.
    ///
    /// # Errors
    /// It is 0 or above ten years.
    pub fn from_millis(millis: u64) -> Result<Self, TtlError> {
        if (1..=TTL_SECONDS_MAX * 1_000).contains(&millis) {
            Ok(Self(Lifetime::Millis(millis)))
        } else {
            Err(TtlError)
        }
    }

    /// Up to a deadline, in the year 9999 at the latest. HTTP takes none.
    #[must_use]
    pub fn until(deadline: Timestamp) -> Self {
        Self(Lifetime::Until(deadline.clamp(Timestamp::ZERO, DEADLINE_MAX)))
    }

    /// The seconds, rounded up. A deadline gives more than [`Self::from_seconds`] takes, so it can't pass for a duration.
    #[must_use]
    pub const fn as_seconds(self) -> u64 {
        match self.0 {
            Lifetime::Millis(millis) => millis.div_ceil(1_000),
            Lifetime::Until(_) => u64::MAX,
        }
    }

    /// The expiry of an entry that is written at this stamp. It is always later than the stamp, as restores and checks demand.
    #[must_use]
    pub fn expires_at(self, stamp: Timestamp) -> Timestamp {
        match self.0 {
            Lifetime::Millis(millis) => {
                Timestamp::from_micros(stamp.as_micros().saturating_add_unsigned(millis * 1_000))
            }
            Lifetime::Until(deadline) => deadline.max(stamp.next()),
        }
    }

    /// Whether it is a duration of whole seconds.
    #[must_use]
    pub const fn is_whole_seconds(self) -> bool {
        matches!(self.0, Lifetime::Millis(millis) if millis.is_multiple_of(1_000))
    }

    /// Its form in request hashes and between nodes: whole seconds as they are, all else with a flag. Never 0 or `u64::MAX`.
    #[must_use]
    pub const fn code(self) -> u64 {
        match self.0 {
            Lifetime::Millis(millis) if self.is_whole_seconds() => millis / 1_000,
            Lifetime::Millis(millis) => MILLIS | millis,
            Lifetime::Until(deadline) => UNTIL | deadline.as_micros().unsigned_abs(),
        }
    }

    /// Reads a [`Self::code`].
    ///
    /// # Errors
    /// The number is none.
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
