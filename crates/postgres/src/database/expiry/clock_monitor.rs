//! Detects and logs jumps of the database's clock. The store clock, which decides expiry, follows a
//! jump regardless, because the statements of all nodes read the database's clock. However, it
//! never moves back past the saved time (`store_clock.rs`).

use std::time::Instant;

use kvstore_types::{Timestamp, limits::CLOCK_JUMP_SECONDS_MAX};

/// How far the clock may be behind the saved time without a warning. The clocks of a primary and
/// its standby can differ by this much after a failover.
const BEHIND_MICROS_MAX: i64 = 1_000_000;
const MICROS_PER_SECOND: i64 = 1_000_000;

#[derive(Default)]
pub(super) struct ClockMonitor {
    /// The previous reading and the time at which it was taken.
    previous: Option<(Instant, i64)>,
    /// Whether the store clock is slowed until the database's clock catches up.
    is_behind: bool,
}

impl ClockMonitor {
    /// Compares a reading of the database's clock, in microseconds, with the previous reading and
    /// with the saved time. A failover to a server with a different clock is indistinguishable from
    /// a jump.
    pub(super) fn observe(&mut self, database_micros: i64, saved: Timestamp) {
        let behind = saved.as_micros().saturating_sub(database_micros);
        let has_fallen_behind = self.just_fell_behind(behind);
        if has_fallen_behind {
            let seconds_rounded_up = behind / MICROS_PER_SECOND + 1;
            tracing::warn!(
                seconds = seconds_rounded_up,
                "the database's clock has been set back; TTLs last longer until it has caught up \
                 with the store clock"
            );
        }

        if let Some(jump) = self.jump(Instant::now(), database_micros) {
            tracing::error!(
                jump_seconds = jump / MICROS_PER_SECOND,
                "the database's clock jumped, and expiry follows that clock; check the clock of \
                 the database server"
            );
        }
    }

    /// Updates `is_behind` and returns whether the clock has just fallen behind.
    fn just_fell_behind(&mut self, behind: i64) -> bool {
        let was_behind = self.is_behind;
        // Once the clock is behind, it must catch up completely before it can cause another
        // warning.
        let tolerance = if was_behind { 0 } else { BEHIND_MICROS_MAX };
        self.is_behind = behind > tolerance;
        self.is_behind && !was_behind
    }

    /// Returns how many microseconds the database's clock has moved relative to this machine's
    /// monotonic clock, if that exceeds the limit.
    fn jump(&mut self, read_at: Instant, database_micros: i64) -> Option<i64> {
        let (previous_read_at, previous_micros) =
            self.previous.replace((read_at, database_micros))?;
        let elapsed = read_at.saturating_duration_since(previous_read_at);
        let elapsed_micros = i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX);

        let advanced_micros = database_micros.saturating_sub(previous_micros);
        let jump = advanced_micros.saturating_sub(elapsed_micros);
        let jump_max = CLOCK_JUMP_SECONDS_MAX * MICROS_PER_SECOND.unsigned_abs();
        (jump.unsigned_abs() > jump_max).then_some(jump)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR: i64 = 3_600_000_000;

    #[test]
    fn jumps_are_reported_once_and_infrequent_readings_are_not_jumps() {
        let (mut monitor, start) = (ClockMonitor::default(), Instant::now());
        let after = |seconds: u64| start + Duration::from_secs(seconds);
        assert_eq!(monitor.jump(start, 5 * HOUR), None, "there is no previous reading");
        assert_eq!(monitor.jump(after(7_200), 7 * HOUR), None, "both clocks advanced by two hours");
        assert_eq!(monitor.jump(after(7_201), 9 * HOUR + 1_000_000), Some(2 * HOUR), "ahead");
        assert_eq!(
            monitor.jump(after(7_202), 9 * HOUR + 2_000_000),
            None,
            "the jump was already reported"
        );
        assert_eq!(monitor.jump(after(7_203), 3_000_000), Some(-9 * HOUR), "back");
        assert_eq!(
            monitor.jump(after(7_204), HOUR + 4_000_000),
            None,
            "exactly one hour is within the limit"
        );
    }
    #[test]
    fn clock_behind_saved_time_is_reported_once() {
        let mut monitor = ClockMonitor::default();
        let reported = [0, 900_000, 30_000_000, 2_000_000, 500_000, 0, 500_000]
            .map(|behind| monitor.just_fell_behind(behind));
        assert_eq!(reported, [false, false, true, false, false, false, false]);
    }
}
