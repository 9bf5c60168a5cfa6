//! The *discipline* controls how the [store clock](super::store_clock) follows the system clock,
//! which can be wrong. The store clock is based on the monotonic `CLOCK_BOOTTIME`, and `check`
//! compares the two clocks once per second:
//!
//! - If the store clock is behind by at most 15 minutes, it catches up immediately.
//! - If it is further behind, it follows once that *jump* has been steady for 30 seconds. The
//!   system clock is then on [probation], as after a long downtime.
//! - If it is ahead, it runs at half speed, so a TTL lasts at most twice as long as requested.
//! - If the system clock is set back during probation, the jump was wrong. This is the only case in
//!   which the store clock moves backward.
//!
//! This module only decides. `store_clock/mod.rs` makes each [`ClockStep`] durable and applies it.

mod jump;
mod log_messages;
mod micros;
mod probation;
mod startup;

use std::sync::Arc;

use kvstore_storage::{Clock, Position, SkippedTime};
use kvstore_types::Timestamp;

use self::{
    jump::ClockJump,
    log_messages::{log_follow, log_rewind},
    micros::{MICROS_PER_SECOND, is_far_ahead, micros_between},
    probation::ClockProbation,
    startup::{ClockStart, set_initial_time},
};
use super::clock_record::ClockRecord;
use crate::tables::layout::ExpiredEntry;

/// A change that must be durable before it takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClockStep {
    /// The store clock follows a forward jump to this time, which starts a probation.
    Follow(Timestamp),
    /// Probation ends, and the system clock is trusted.
    Trust,
    /// The system clock was wrong, so the store clock moves back to this time.
    Rewind(Timestamp),
}

#[derive(Clone)]
pub struct ClockDiscipline {
    /// `wall` reads the system clock, `now` reads the store clock, and `correct` shifts the store
    /// clock by a number of microseconds.
    clock: Arc<dyn Clock>,
    probation: Option<ClockProbation>,
    /// The latest timestamp that was assigned before the store clock moved back.
    latest: Timestamp,
    /// The store clock's time at the previous check.
    last_checked: Timestamp,
    /// Set while the two clocks are far apart.
    jump: Option<ClockJump>,
}

impl ClockDiscipline {
    /// Evaluates the system clock at startup and returns the initial time of the store clock.
    pub(crate) fn start(
        clock: Arc<dyn Clock>,
        last_write: Position,
        saved: ClockRecord,
    ) -> (Self, Timestamp) {
        let ClockStart { time, probation, latest } = set_initial_time(&*clock, last_write, saved);
        (Self { last_checked: clock.now(), clock, probation, latest, jump: None }, time)
    }

    /// Compares the two clocks and makes small corrections. It keeps returning a step until that
    /// step has been taken.
    pub(crate) fn check(&mut self) -> Option<ClockStep> {
        let now = self.clock.now();
        let elapsed = micros_between(self.last_checked, now).max(0);
        let system_time = self.clock.wall();
        // This is positive if the store clock is ahead of the system clock.
        let ahead = micros_between(system_time, now);
        metrics::gauge!("kvstore_clock_ahead_seconds").set(ahead as f64 / MICROS_PER_SECOND as f64);

        if let Some(probation) = &mut self.probation {
            probation.advance(elapsed);
        }

        self.jump = ClockJump::detect(self.jump, ahead, now);
        let step = self.required_step(now, system_time);

        self.correct_drift(ahead, elapsed);
        self.last_checked = self.clock.now();
        step
    }

    /// Returns the step to take when the store clock shows `now`, if any.
    fn required_step(&self, now: Timestamp, system_time: Timestamp) -> Option<ClockStep> {
        if let Some(probation) = self.probation {
            let is_set_back = is_far_ahead(now, system_time);
            if is_set_back {
                return Some(ClockStep::Rewind(system_time.max(probation.confirmed)));
            }
            if probation.is_over() {
                return Some(ClockStep::Trust);
            }
        }

        let jump = self.jump?;
        if system_time > now && jump.is_steady(now) {
            return Some(ClockStep::Follow(system_time));
        }
        None
    }

    /// Slows down a store clock that is ahead. A clock that is behind catches up at once, unless
    /// the difference is a jump.
    fn correct_drift(&self, ahead_micros: i64, elapsed_micros: i64) {
        if ahead_micros > 0 {
            // Taking back half of the elapsed time makes the clock run at half speed. One check
            // takes back at most half a second, even if the check is late.
            let slowdown = ahead_micros.min(elapsed_micros / 2).min(MICROS_PER_SECOND / 2);
            self.clock.correct(-slowdown);
        } else if self.jump.is_none() {
            self.clock.correct(-ahead_micros);
        }
    }

    /// Returns the state after `step`. `last` is the position of the last write.
    pub(crate) fn after(&self, step: ClockStep, last: Position) -> Self {
        let mut next = self.clone();
        match step {
            ClockStep::Follow(to) => {
                // An ongoing probation keeps its confirmed time. A new probation starts from the
                // store's time before the jump.
                let confirmed = self.confirmed(self.clock.now().max(last.stamp));
                let skipped = SkippedTime { after: confirmed, until: to };
                next.probation =
                    Some(ClockProbation::start(skipped, last.revision, self.is_on_probation()));
                next.last_checked = to;
            }
            ClockStep::Trust => next.probation = None,
            ClockStep::Rewind(to) => {
                next.probation = self.probation.and_then(|probation| probation.after_rewind(to));
                next.latest = self.latest.max(last.stamp);
                next.last_checked = to;
            }
        }
        next
    }

    /// Returns the latest time that is known to have really passed, which is `now` except during
    /// probation.
    pub(crate) fn confirmed(&self, now: Timestamp) -> Timestamp {
        match &self.probation {
            Some(probation) => probation.confirmed.min(now),
            None => now,
        }
    }

    pub(crate) fn skipped_time(&self) -> Option<SkippedTime> {
        self.probation.map(|probation| probation.skipped_time())
    }

    /// Returns whether an expired entry may be deleted. The entry must be kept if its expiry
    /// depends on a clock that is still on probation.
    pub(crate) fn may_remove(&self, entry: &ExpiredEntry) -> bool {
        match &self.probation {
            Some(probation) => probation.may_remove(entry),
            None => true,
        }
    }

    /// Returns the state to save for the next startup.
    pub(crate) fn record(&self) -> ClockRecord {
        ClockRecord {
            confirmed: self.probation.as_ref().map(|probation| probation.confirmed),
            latest: self.latest,
        }
    }

    pub(crate) const fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// Returns whether the probation began before the latest jump or startup.
    pub(crate) fn has_continued_probation(&self) -> bool {
        self.probation.is_some_and(|probation| probation.is_continued)
    }
}

impl ClockStep {
    /// Logs that the step was taken when the store clock showed `from`.
    pub(crate) fn log(self, from: Timestamp) {
        match self {
            Self::Follow(to) => log_follow(micros_between(from, to)),
            Self::Trust => {}
            Self::Rewind(to) => log_rewind(micros_between(to, from)),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
