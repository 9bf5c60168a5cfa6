//! Controls how closely the store clock follows the system clock, which can be wrong because of an
//! operator, a program or a dead battery. The *store clock* timestamps writes and decides expiry.
//!
//! Both clocks are reached through `Clock`: `wall` reads the system clock, `now` reads the store
//! clock, and `correct` shifts the store clock by a number of microseconds.
//!
//! The store clock is based on `CLOCK_BOOTTIME`, a monotonic clock that keeps running while the
//! machine is suspended. It is compared with the system clock once per second. If the store clock
//! is behind by at most 15 minutes, it catches up immediately. It follows a larger forward jump
//! once that jump has been steady for 30 seconds. If the store clock is ahead, it runs at half speed
//! until the two clocks agree, so it never stops and a TTL lasts at most twice as long as requested.
//!
//! The store cannot tell whether such a jump is right, and it cannot measure time while it is shut
//! down. After a jump, or after a startup more than 15 minutes past the last write, the system clock
//! is therefore on *probation* for an hour. During probation, entries that expired in the gap are
//! hidden but not deleted. If the system clock is set back during probation or before the next
//! startup, it is assumed to have been wrong. The store clock then moves back too, and the hidden
//! entries whose TTL has not really passed become visible again. This is the only case in which the
//! store clock moves backward.
//!
//! For example, the system clock jumps from 10:00 to 15:00. The store clock follows after 30
//! seconds, while the *confirmed* time keeps counting from 10:00. An earlier entry that expires at
//! 12:00 is now hidden. If the system clock is corrected to 10:20, the store clock rewinds and the
//! entry is visible again. Otherwise, the clock is trusted at about 16:00 and the entry is deleted.
//!
//! This module only decides. `store_clock.rs` makes each [`ClockStep`] durable and applies it.

use std::sync::Arc;

use kvstore_storage::{Clock, Position};
use kvstore_types::{DecodeError, Revision, Timestamp, limits::CLOCK_DOUBT_SECONDS};

use crate::{
    engine::ExpiredEntry,
    limits::{CLOCK_PROBATION_SECONDS, CLOCK_STEADY_SECONDS},
};

/// The metadata key under which the engine stores the [`ClockRecord`].
pub(crate) const CLOCK_METADATA_KEY: &str = "clock";

const MICROS_PER_SECOND: i64 = 1_000_000;
const JUMP_THRESHOLD_MICROS: i64 = CLOCK_DOUBT_SECONDS as i64 * MICROS_PER_SECOND;
const PROBATION_MICROS: i64 = CLOCK_PROBATION_SECONDS as i64 * MICROS_PER_SECOND;
const STEADY_MICROS: i64 = CLOCK_STEADY_SECONDS as i64 * MICROS_PER_SECOND;
/// A jump is steady while its size changes by no more than this.
const DRIFT_MICROS_MAX: u64 = 5_000_000;

/// The clock state that is persisted alongside the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ClockRecord {
    /// A lower bound on the real time, computed without the system clock. It is the time of the
    /// last write before probation began, plus the store's uptime since then. Set only during
    /// probation.
    pub(crate) confirmed: Option<Timestamp>,
    /// The latest timestamp that was assigned before the store clock moved back.
    pub(crate) latest: Timestamp,
}

impl ClockRecord {
    pub(crate) fn encode(self) -> [u8; 16] {
        let mut out = [0; 16];
        let (confirmed, latest) = out.split_at_mut(8);
        let confirmed_time = self.confirmed.unwrap_or(Timestamp::ZERO);
        confirmed.copy_from_slice(&confirmed_time.as_micros().to_le_bytes());
        latest.copy_from_slice(&self.latest.as_micros().to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (confirmed, latest) = bytes.split_first_chunk::<8>().ok_or(DecodeError::Truncated)?;
        let latest = latest.try_into().map_err(|_| DecodeError::OutOfRange)?;

        let confirmed = Timestamp::from_micros(i64::from_le_bytes(*confirmed));
        Ok(Self {
            confirmed: (confirmed != Timestamp::ZERO).then_some(confirmed),
            latest: Timestamp::from_micros(i64::from_le_bytes(latest)),
        })
    }
}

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
    clock: Arc<dyn Clock>,
    probation: Option<ClockProbation>,
    /// See [`ClockRecord::latest`].
    latest: Timestamp,
    /// The store clock's time at the previous check.
    last_checked: Timestamp,
    /// Set while the two clocks are far apart.
    jump: Option<ClockJump>,
}

#[derive(Clone, Copy)]
struct ClockJump {
    /// How far the store clock is ahead of the system clock.
    ahead_micros: i64,
    /// The store clock's time when the difference last changed by more than [`DRIFT_MICROS_MAX`].
    since: Timestamp,
}

#[derive(Clone, Copy)]
struct ClockProbation {
    /// See [`ClockRecord::confirmed`].
    confirmed: Timestamp,
    /// Microseconds until the system clock is trusted.
    remaining_micros: i64,
    /// The last revision before the latest jump or startup. An entry with a later revision may be
    /// deleted during probation, because the same clock set its expiry time and found it expired.
    revision_before: Revision,
    /// Whether the clock was already on probation before that jump or startup.
    is_continued: bool,
}

const fn micros_between(from: Timestamp, to: Timestamp) -> i64 {
    to.as_micros().saturating_sub(from.as_micros())
}

const fn add_micros(time: Timestamp, micros: i64) -> Timestamp {
    Timestamp::from_micros(time.as_micros().saturating_add(micros))
}

impl ClockDiscipline {
    /// Evaluates the system clock at startup and returns the initial time of the store clock.
    /// `last` is the position of the last write, and `last.stamp` is the time of that write. The
    /// system clock is in one of four cases:
    ///
    /// - It is far behind the last write, and the previous run ended during probation. The clock
    ///   was wrong, so the store clock moves back, but not before the confirmed time.
    /// - It is behind the last write in any other way. The store clock starts at that write.
    /// - It is far ahead of the confirmed time. The store clock follows, on probation.
    /// - It is near the confirmed time. The store clock follows without probation.
    pub(crate) fn start(
        clock: Arc<dyn Clock>,
        last: Position,
        record: ClockRecord,
    ) -> (Self, Timestamp) {
        let system_time = clock.wall();
        // Outside probation, the time of the last write is the confirmed time.
        let confirmed = record.confirmed.unwrap_or(last.stamp);
        let was_on_probation = record.confirmed.is_some();
        let is_set_back = micros_between(system_time, last.stamp) > JUMP_THRESHOLD_MICROS;
        let was_wrong = was_on_probation && is_set_back;

        // If the clock was wrong, so is the timestamp of the last write.
        let earliest_time = if was_wrong { confirmed } else { last.stamp };
        let time = system_time.max(earliest_time);
        clock.correct(micros_between(clock.now(), time));

        let unverified_micros = micros_between(confirmed, time);
        let has_writes = last.stamp != Timestamp::ZERO;
        let is_on_probation = has_writes && unverified_micros > JUMP_THRESHOLD_MICROS;
        let probation = is_on_probation.then_some(ClockProbation {
            confirmed,
            remaining_micros: PROBATION_MICROS,
            revision_before: last.revision,
            is_continued: was_on_probation,
        });

        let behind_micros = micros_between(system_time, time);
        if was_wrong {
            log_rewind(micros_between(time, last.stamp));
        } else if behind_micros > JUMP_THRESHOLD_MICROS {
            log_clock_behind(behind_micros);
        } else if is_on_probation {
            log_long_downtime(unverified_micros);
        }

        let latest = if was_wrong { record.latest.max(last.stamp) } else { record.latest };
        (Self { last_checked: clock.now(), clock, probation, latest, jump: None }, time)
    }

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
    ///
    /// A rewind must not revive an entry that was both written and expired under the wrong clock.
    /// `may_remove` normally allows deleting such an entry, because its revision is later than
    /// `revision_before`. Each further jump or startup advances `revision_before`, however, so the
    /// entries from earlier in the probation are protected too. A rewind must then recognize those
    /// entries by their timestamps, and delete the expired ones.
    pub(crate) fn has_continued_probation(&self) -> bool {
        self.probation.is_some_and(|probation| probation.is_continued)
    }

    /// Compares the two clocks and makes small corrections. It keeps returning a step until that step
    /// has been taken.
    pub(crate) fn check(&mut self) -> Option<ClockStep> {
        let now = self.clock.now();
        let elapsed = micros_between(self.last_checked, now).max(0);
        let system_time = self.clock.wall();
        let ahead = micros_between(system_time, now);
        metrics::gauge!("kvstore_clock_ahead_seconds").set(ahead as f64 / MICROS_PER_SECOND as f64);

        if let Some(probation) = &mut self.probation {
            probation.confirmed = add_micros(probation.confirmed, elapsed);
            probation.remaining_micros -= elapsed;
        }

        self.track_jump(ahead, now);
        let step = self.due_step(now, system_time);

        self.correct_drift(ahead, elapsed);
        self.last_checked = self.clock.now();
        step
    }

    /// Returns the step to take when the store clock shows `now`, if any.
    fn due_step(&self, now: Timestamp, system_time: Timestamp) -> Option<ClockStep> {
        let ahead = micros_between(system_time, now);
        if let Some(probation) = self.probation {
            let is_set_back = ahead > JUMP_THRESHOLD_MICROS;
            if is_set_back {
                return Some(ClockStep::Rewind(system_time.max(probation.confirmed)));
            }
            if probation.remaining_micros <= 0 {
                return Some(ClockStep::Trust);
            }
        }

        let is_behind = ahead < 0;
        let is_steady =
            self.jump.is_some_and(|jump| micros_between(jump.since, now) >= STEADY_MICROS);
        (is_behind && is_steady).then_some(ClockStep::Follow(system_time))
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

    /// Records whether the two clocks are far apart, and since when their difference is steady.
    fn track_jump(&mut self, ahead_micros: i64, now: Timestamp) {
        let is_jump = ahead_micros.saturating_abs() > JUMP_THRESHOLD_MICROS;
        if !is_jump {
            self.jump = None;
            return;
        }

        if self.jump.is_none() {
            tracing::error!(
                jump_seconds = -ahead_micros / MICROS_PER_SECOND,
                "the system clock jumped. The store clock follows a forward jump after \
                 {CLOCK_STEADY_SECONDS} seconds. Check the system clock"
            );
        }

        let is_same_jump = self
            .jump
            .is_some_and(|jump| jump.ahead_micros.abs_diff(ahead_micros) <= DRIFT_MICROS_MAX);
        if !is_same_jump {
            self.jump = Some(ClockJump { ahead_micros, since: now });
        }
    }

    /// Returns the state after `step`. `last` is the position of the last write.
    pub(crate) fn after(&self, step: ClockStep, last: Position) -> Self {
        let mut next = self.clone();
        match step {
            ClockStep::Follow(to) => {
                next.probation = Some(ClockProbation {
                    // An ongoing probation keeps its confirmed time. A new probation starts from
                    // the store's time before the jump.
                    confirmed: self.confirmed(self.clock.now().max(last.stamp)),
                    remaining_micros: PROBATION_MICROS,
                    revision_before: last.revision,
                    is_continued: self.is_on_probation(),
                });
                next.last_checked = to;
            }
            ClockStep::Trust => next.probation = None,
            ClockStep::Rewind(to) => {
                // Probation continues if the corrected time is still far ahead of the confirmed
                // time.
                next.probation = self.probation.filter(|probation| {
                    micros_between(probation.confirmed, to) > JUMP_THRESHOLD_MICROS
                });
                next.latest = self.latest.max(last.stamp);
                next.last_checked = to;
            }
        }
        next
    }

    /// Returns the latest time that is known to have really passed, which is `now` except during
    /// probation.
    pub(crate) fn confirmed(&self, now: Timestamp) -> Timestamp {
        self.probation.as_ref().map_or(now, |probation| probation.confirmed.min(now))
    }

    /// Returns whether an expired entry may be deleted. The entry must be kept if its expiry
    /// depends on a clock that is still on probation.
    pub(crate) fn may_remove(&self, entry: &ExpiredEntry) -> bool {
        self.probation.as_ref().is_none_or(|probation| {
            let is_written_since_jump = entry.revision > probation.revision_before;
            let has_really_expired = entry.expires_at <= probation.confirmed;
            is_written_since_jump || has_really_expired
        })
    }
}

impl ClockStep {
    /// Logs that the step was taken when the store clock showed `from`.
    pub(crate) fn log(self, from: Timestamp) {
        match self {
            Self::Follow(to) => tracing::warn!(
                seconds = micros_between(from, to) / MICROS_PER_SECOND,
                "the store clock followed a forward jump of the system clock, which shortens all \
                 earlier TTLs. Entries that expired in the jump are hidden, and will be deleted \
                 in an hour unless the clock is set back"
            ),
            Self::Trust => {}
            Self::Rewind(to) => log_rewind(micros_between(to, from)),
        }
    }
}

fn log_clock_behind(micros: i64) {
    tracing::warn!(
        seconds = micros / MICROS_PER_SECOND,
        "the system clock is behind the last write, so the store clock resumes from that write and \
         runs at half speed until the two agree. Check the system clock"
    );
}

fn log_long_downtime(micros: i64) {
    tracing::info!(
        seconds = micros / MICROS_PER_SECOND,
        "according to the system clock, a long time has passed since the last write. Entries that \
         expired since then are hidden and will be deleted in an hour"
    );
}

fn log_rewind(micros: i64) {
    tracing::error!(
        seconds = micros / MICROS_PER_SECOND,
        "the system clock was ahead and has been corrected, so the store clock moved back too. \
         Entries that appeared expired are visible again. TTLs set while the clock was wrong are \
         extended by the size of the error"
    );
}

#[cfg(test)]
pub(crate) mod tests;
