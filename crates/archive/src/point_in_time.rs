//! The point in time that a user asks to restore, and its comparison with the position (revision
//! and timestamp) of a record.

use std::{fmt, str::FromStr};

use kvstore_storage::Position;
use kvstore_types::{Revision, Timestamp};

use crate::{
    limits::{DAY, REVISIONS_PER_SYNC_MAX},
    restorable_range::format_time,
    time::minus,
};

/// The length of a second, a millisecond and a microsecond, in microseconds.
const UNIX_TIME_UNITS: [i64; 3] = [1_000_000, 1_000, 1];

/// A point in a history, given as a time or a revision. It selects the last record at or before
/// that point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PointInTime {
    Time(Timestamp),
    Revision(Revision),
}

impl PointInTime {
    pub(crate) const fn is_revision(self) -> bool {
        matches!(self, Self::Revision(_))
    }

    /// Returns how far a position is before this point. The result is negative for a later
    /// position.
    pub(crate) fn distance(self, position: Position) -> i128 {
        match self {
            Self::Time(time) => {
                i128::from(time.as_micros()) - i128::from(position.stamp.as_micros())
            }
            Self::Revision(revision) => i128::from(revision.0) - i128::from(position.revision.0),
        }
    }

    /// Returns whether a position is at or before this point.
    pub(crate) fn includes(self, position: Position) -> bool {
        self.distance(position) >= 0
    }

    pub(crate) fn is_after(self, position: Position) -> bool {
        self.distance(position) > 0
    }

    /// Interprets a revision as Unix seconds, milliseconds or microseconds, if that gives a time
    /// within the last year.
    pub(crate) fn as_unix_time(self, now: Timestamp) -> Option<Timestamp> {
        let Self::Revision(Revision(number)) = self else { return None };
        let number = i64::try_from(number).ok()?;

        UNIX_TIME_UNITS
            .into_iter()
            .filter_map(|unit| number.checked_mul(unit))
            .map(Timestamp::from_micros)
            .find(|time| is_recent(*time, now))
    }

    /// Returns whether this point is a revision that exceeds the revision of `position` by more
    /// than `REVISIONS_PER_SYNC_MAX`. Such a jump indicates revisions that the store has skipped.
    pub(crate) fn is_far_after(self, position: Position) -> bool {
        self.is_revision() && self.distance(position) > REVISIONS_PER_SYNC_MAX
    }

    /// Returns whether this point is a revision that may belong to the record that ends with `end`.
    pub(crate) fn is_shortly_before(self, end: Revision) -> bool {
        let distance = self.distance(Position { revision: end, ..Position::default() });
        self.is_revision() && (-REVISIONS_PER_SYNC_MAX..=0).contains(&distance)
    }
}

/// Returns whether a time is less than a year in the past and less than a day in the future.
fn is_recent(time: Timestamp, now: Timestamp) -> bool {
    minus(now, 365 * DAY) < time && minus(time, DAY) < now
}

impl FromStr for PointInTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(revision) = text.parse() {
            return Ok(Self::Revision(Revision(revision)));
        }

        let time: jiff::Timestamp = text.parse().map_err(|_| {
            "expected a revision, or a time with a time zone, such as 2026-12-21T12:00:00Z or \
             2026-12-21T13:00:00+01:00"
        })?;
        Ok(Self::Time(Timestamp::from_micros(time.as_microsecond())))
    }
}

impl fmt::Display for PointInTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(time) => f.write_str(&format_time(*time)),
            Self::Revision(revision) => write!(f, "revision {revision}"),
        }
    }
}
