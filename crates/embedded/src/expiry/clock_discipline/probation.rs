//! *Probation* is the hour after a large forward jump of the system clock, during which the jump
//! may still turn out to be wrong. Entries that expired only because of the jump are hidden, but
//! not deleted yet. The *confirmed* time is the latest time that is known to have really passed.
//!
//! For example, the system clock jumps from 10:00 to 15:00, while the confirmed time keeps counting
//! from 10:00. An earlier entry that expires at 12:00 is now hidden. If the system clock is
//! corrected to 10:20, the entry is visible again. Otherwise, probation ends at about 16:00 and the
//! entry is deleted.

use kvstore_storage::SkippedTime;
use kvstore_types::{Revision, Timestamp};

use super::micros::{MICROS_PER_SECOND, add_micros, is_far_ahead};
use crate::{limits::CLOCK_PROBATION_SECONDS, tables::layout::ExpiredEntry};

const PROBATION_MICROS: i64 = CLOCK_PROBATION_SECONDS as i64 * MICROS_PER_SECOND;

#[derive(Clone, Copy)]
pub(super) struct ClockProbation {
    /// A lower bound on the real time, which advances without the system clock.
    pub(super) confirmed: Timestamp,
    /// The time of the store clock after the latest jump or startup.
    jumped_to: Timestamp,
    /// Microseconds until the system clock is trusted.
    remaining_micros: i64,
    /// The last revision before the latest jump or startup.
    revision_before: Revision,
    /// Whether the clock was already on probation before that jump or startup.
    pub(super) is_continued: bool,
}

impl ClockProbation {
    /// Starts the hour after a jump or a startup.
    pub(super) const fn start(
        skipped: SkippedTime,
        revision_before: Revision,
        is_continued: bool,
    ) -> Self {
        Self {
            confirmed: skipped.after,
            jumped_to: skipped.until,
            remaining_micros: PROBATION_MICROS,
            revision_before,
            is_continued,
        }
    }

    /// Probation continues if the corrected time is still far ahead of the confirmed time.
    pub(super) fn after_rewind(self, to: Timestamp) -> Option<Self> {
        let jumped_to = self.jumped_to.min(to);
        is_far_ahead(to, self.confirmed).then_some(Self { jumped_to, ..self })
    }

    /// The skipped time is empty once the confirmed time has reached the end of a short jump.
    pub(super) fn skipped_time(&self) -> SkippedTime {
        SkippedTime { after: self.confirmed, until: self.jumped_to.max(self.confirmed) }
    }

    /// Accounts for time that has really passed.
    pub(super) const fn advance(&mut self, elapsed_micros: i64) {
        self.confirmed = add_micros(self.confirmed, elapsed_micros);
        self.remaining_micros -= elapsed_micros;
    }

    pub(super) const fn is_over(&self) -> bool {
        self.remaining_micros <= 0
    }

    /// Returns whether an expired entry may be deleted although the clock could be wrong.
    pub(super) fn may_remove(&self, entry: &ExpiredEntry) -> bool {
        // For such an entry, the same clock has set the expiry time and found it expired.
        let is_written_since_jump = entry.revision > self.revision_before;
        let has_really_expired = entry.expires_at <= self.confirmed;
        is_written_since_jump || has_really_expired
    }
}
