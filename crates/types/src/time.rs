//! Defines `Timestamp`, a UTC time in microseconds. Callers supply all timestamps, because this
//! crate never reads a clock.
//!
//! The "store clock" is the time that a store uses to timestamp writes and to expire entries. It is
//! based on the system clock, but normally does not move back when the system clock does.

/// Microseconds since 1970-01-01T00:00:00Z, without leap seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp(i64);

impl Timestamp {
    /// The Unix epoch, which is earlier than the timestamp of any write.
    pub const ZERO: Self = Self(0);

    /// Creates a timestamp from microseconds since the epoch.
    #[must_use]
    pub const fn from_micros(micros: i64) -> Self {
        Self(micros)
    }

    /// Returns the microseconds since the epoch.
    #[must_use]
    pub const fn as_micros(self) -> i64 {
        self.0
    }

    /// Returns the whole seconds since the epoch, which is the precision of an HTTP date.
    #[must_use]
    pub const fn whole_seconds(self) -> i64 {
        self.0.div_euclid(1_000_000)
    }

    /// Adds `seconds`, saturating at the maximum timestamp.
    #[must_use]
    pub const fn plus_seconds(self, seconds: u64) -> Self {
        let micros = seconds.saturating_mul(1_000_000);
        Self(if micros > i64::MAX as u64 { i64::MAX } else { self.0.saturating_add(micros as i64) })
    }

    /// Returns the next distinct timestamp, which is one microsecond later.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}
