//! Detects that the system clock is far from the store clock, and whether that difference is steady
//! enough for the store clock to follow it.

use kvstore_types::Timestamp;

use super::micros::{JUMP_THRESHOLD_MICROS, MICROS_PER_SECOND, micros_between};
use crate::limits::CLOCK_STEADY_SECONDS;

/// A jump must be steady for this long before the store clock follows it.
const STEADY_MICROS: i64 = CLOCK_STEADY_SECONDS as i64 * MICROS_PER_SECOND;
/// A jump is steady while its size changes by no more than this.
const DRIFT_MICROS_MAX: u64 = 5_000_000;

/// A large difference between the two clocks.
#[derive(Clone, Copy)]
pub(super) struct ClockJump {
    /// How far the store clock is ahead of the system clock.
    ahead_micros: i64,
    /// The store clock's time when the difference last changed by more than [`DRIFT_MICROS_MAX`].
    since: Timestamp,
}

impl ClockJump {
    /// Returns the jump, if the clocks are far apart. `previous` is the result of the previous
    /// call, and the store clock shows `now`.
    pub(super) fn detect(
        previous: Option<Self>,
        ahead_micros: i64,
        now: Timestamp,
    ) -> Option<Self> {
        if ahead_micros.saturating_abs() <= JUMP_THRESHOLD_MICROS {
            return None;
        }

        let new_jump = Self { ahead_micros, since: now };
        let Some(previous) = previous else {
            new_jump.log();
            return Some(new_jump);
        };

        let is_same_jump = previous.ahead_micros.abs_diff(ahead_micros) <= DRIFT_MICROS_MAX;
        if is_same_jump { Some(previous) } else { Some(new_jump) }
    }

    /// Returns whether the jump has kept its size for long enough to be followed.
    pub(super) const fn is_steady(self, now: Timestamp) -> bool {
        micros_between(self.since, now) >= STEADY_MICROS
    }

    fn log(self) {
        tracing::error!(
            jump_seconds = -self.ahead_micros / MICROS_PER_SECOND,
            "the system clock jumped. The store clock follows a forward jump after \
             {CLOCK_STEADY_SECONDS} seconds. Check the system clock"
        );
    }
}
