//! Defines `ConfirmedTime`, which decides whether something may be deleted because it has expired.
//!
//! The store clock ([`Store::time`]) only decides what is visible. After a large forward jump, a
//! single node puts that clock on *probation*, and moves it back if the jump turns out to be wrong.
//! Whatever expired in the jump must then still be there.

use kvstore_types::Timestamp;

use crate::Store;

/// The deadlines that have passed for good. Code above a store that deletes expired data takes this
/// type instead of a [`Timestamp`], and can only get it from the store.
///
/// ```compile_fail,E0451
/// # use kvstore_storage::ConfirmedTime;
/// # use kvstore_types::Timestamp;
/// let forged = ConfirmedTime { now: Timestamp::ZERO, skipped: None };
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfirmedTime {
    now: Timestamp,
    skipped: Option<SkippedTime>,
}

impl dyn Store {
    /// Returns the deadlines that have passed for good. This is cheap.
    #[must_use]
    pub fn confirmed_time(&self) -> ConfirmedTime {
        // A probation can begin or end between these calls. The earlier of the two readings is then
        // the one from before the jump, or from after its correction.
        let first_reading = self.time();
        let skipped = self.skipped_time();
        let second_reading = self.time();

        // A store that has not read its clock yet confirms nothing.
        let now = first_reading.min(second_reading).unwrap_or(Timestamp::ZERO);
        ConfirmedTime { now, skipped }
    }
}

/// The time that the store clock has jumped over, while that jump may still turn out to be wrong.
/// A store uses it to report that its clock is on probation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SkippedTime {
    /// The latest time that has certainly passed. It keeps advancing from the time before the jump.
    pub after: Timestamp,
    /// The time to which the clock has jumped.
    pub until: Timestamp,
}

impl ConfirmedTime {
    /// Returns whether something with this deadline may be deleted.
    #[must_use]
    pub fn has_passed(self, deadline: Timestamp) -> bool {
        deadline <= self.now && !self.is_skipped(deadline)
    }

    /// Returns whether a deadline has passed only in a jump that may be wrong.
    #[must_use]
    pub fn is_skipped(self, deadline: Timestamp) -> bool {
        self.skipped.is_some_and(|skipped| skipped.after < deadline && deadline <= skipped.until)
    }

    /// Returns the skipped time if the clock is on probation.
    #[must_use]
    pub const fn skipped(self) -> Option<SkippedTime> {
        self.skipped
    }

    /// Returns the time up to which every deadline has passed.
    #[must_use]
    pub fn all_passed_until(self) -> Timestamp {
        self.skipped.map_or(self.now, |skipped| skipped.after.min(self.now))
    }

    /// Returns the time after which no deadline has passed.
    #[must_use]
    pub const fn none_passed_after(self) -> Timestamp {
        self.now
    }

    /// Leaves out the deadlines after `time`.
    #[must_use]
    pub fn up_to(self, time: Timestamp) -> Self {
        Self { now: self.now.min(time), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_before_and_after_the_skipped_time_have_passed() {
        let at = Timestamp::from_micros;
        let skipped = Some(SkippedTime { after: at(10), until: at(20) });
        let time = ConfirmedTime { now: at(30), skipped };

        let passed = |time: ConfirmedTime| [10, 11, 20, 21, 30, 31].map(|n| time.has_passed(at(n)));
        assert_eq!(passed(time), [true, false, false, true, true, false]);
        assert_eq!(passed(time.up_to(at(21))), [true, false, false, true, false, false]);
        assert_eq!(time.all_passed_until(), at(10));
        assert_eq!(time.up_to(at(5)).all_passed_until(), at(5));
    }
}
