//! Controls how closely the store clock follows the system clock, which can be wrong because of an
//! operator, a program or a dead battery.
//!
//! The store clock is based on `CLOCK_BOOTTIME`, a monotonic clock that keeps running while the
//! machine is suspended. It is compared with the system clock once per second. If the store clock
//! is behind by at most 15 minutes, it catches up immediately. A larger forward jump is logged and
//! takes effect at the next startup. If the store clock is ahead, it runs at half speed until the
//! two clocks agree, so it never stops and a TTL lasts at most twice as long as requested.
//!
//! The store cannot measure time while it is shut down. If the system clock is more than 15 minutes
//! past the last write at startup, the system clock is put on *probation* for an hour. During
//! probation, entries that expired in the gap are hidden but not deleted. If the system clock is
//! set back during probation or before the next startup, it is assumed to have been wrong. The
//! store clock then moves back too, and the hidden entries become visible again. This is the only
//! case in which the store clock moves backward.

use std::sync::Arc;

use kvstore_storage::{Clock, Position};
use kvstore_types::{DecodeError, Revision, Timestamp, limits::CLOCK_DOUBT_SECONDS};

use crate::{engine::ExpiredEntry, limits::CLOCK_PROBATION_SECONDS};

/// The metadata key under which the engine stores the [`ClockRecord`].
pub(crate) const CLOCK_METADATA_KEY: &str = "clock";

const MICROS_PER_SECOND: i64 = 1_000_000;
const JUMP_THRESHOLD_MICROS: i64 = CLOCK_DOUBT_SECONDS as i64 * MICROS_PER_SECOND;
const PROBATION_MICROS: i64 = CLOCK_PROBATION_SECONDS as i64 * MICROS_PER_SECOND;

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
        confirmed
            .copy_from_slice(&self.confirmed.unwrap_or(Timestamp::ZERO).as_micros().to_le_bytes());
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

/// The result of comparing the store clock with the system clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClockVerdict {
    /// The caller has nothing to do.
    NoAction,
    /// Probation has ended, and the system clock is now trusted.
    Trusted,
    /// The system clock was wrong, so the store clock must move back to this time.
    Rewind(Timestamp),
}

pub struct ClockDiscipline {
    clock: Arc<dyn Clock>,
    probation: Option<ClockProbation>,
    /// See [`ClockRecord::latest`].
    latest: Timestamp,
    /// The store clock's time at the previous check.
    last_checked: Timestamp,
    jump_was_logged: bool,
}

struct ClockProbation {
    /// See [`ClockRecord::confirmed`].
    confirmed: Timestamp,
    /// Microseconds until the system clock is trusted.
    remaining_micros: i64,
    /// The last revision before this startup. An entry with a later revision may be deleted during
    /// probation, because the same clock set its expiry time and found it expired.
    startup_revision: Revision,
}

const fn micros_between(from: Timestamp, to: Timestamp) -> i64 {
    to.as_micros().saturating_sub(from.as_micros())
}

const fn add_micros(time: Timestamp, micros: i64) -> Timestamp {
    Timestamp::from_micros(time.as_micros().saturating_add(micros))
}

impl ClockDiscipline {
    /// Evaluates the system clock at startup and returns the initial time of the store clock. The
    /// store clock normally starts no earlier than the last write. It starts earlier only if the
    /// previous run ended during probation and the system clock has since been set back.
    pub(crate) fn start(
        clock: Arc<dyn Clock>,
        last: Position,
        record: ClockRecord,
    ) -> (Self, Timestamp) {
        let (system_time, confirmed) = (clock.wall(), record.confirmed.unwrap_or(last.stamp));
        let was_wrong = record.confirmed.is_some()
            && micros_between(system_time, last.stamp) > JUMP_THRESHOLD_MICROS;
        let time = system_time.max(if was_wrong { confirmed } else { last.stamp });
        clock.correct(micros_between(clock.now(), time));
        let unverified_micros = micros_between(confirmed, time);
        let is_on_probation =
            last.stamp != Timestamp::ZERO && unverified_micros > JUMP_THRESHOLD_MICROS;
        let probation = is_on_probation.then_some(ClockProbation {
            confirmed,
            remaining_micros: PROBATION_MICROS,
            startup_revision: last.revision,
        });
        let latest = if was_wrong { record.latest.max(last.stamp) } else { record.latest };
        if was_wrong {
            log_rewind(micros_between(time, last.stamp));
        } else if micros_between(system_time, time) > JUMP_THRESHOLD_MICROS {
            tracing::warn!(
                seconds = micros_between(system_time, time) / MICROS_PER_SECOND,
                "the system clock is behind the last write, so the store clock resumes from that \
                 write and runs at half speed until the two agree. Check the system clock"
            );
        } else if is_on_probation {
            tracing::info!(
                seconds = unverified_micros / MICROS_PER_SECOND,
                "according to the system clock, a long time has passed since the last write. \
                 Entries that expired since then are hidden and will be deleted in an hour"
            );
        }
        (Self { last_checked: clock.now(), clock, probation, latest, jump_was_logged: false }, time)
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

    /// Compares the store clock with the system clock and adjusts the store clock.
    pub(crate) fn check(&mut self) -> ClockVerdict {
        let now = self.clock.now();
        let elapsed = micros_between(self.last_checked, now).max(0);
        let ahead = micros_between(self.clock.wall(), now);
        metrics::gauge!("kvstore_clock_ahead_seconds").set(ahead as f64 / MICROS_PER_SECOND as f64);
        let verdict = self.update_probation(elapsed, add_micros(now, -ahead), ahead);
        if !matches!(verdict, ClockVerdict::Rewind(_)) {
            self.correct(ahead, elapsed);
        }
        self.last_checked = self.clock.now();
        verdict
    }

    fn correct(&mut self, ahead: i64, elapsed: i64) {
        let is_jump = ahead.saturating_abs() > JUMP_THRESHOLD_MICROS;
        if is_jump && !self.jump_was_logged {
            tracing::error!(
                jump_seconds = -ahead / MICROS_PER_SECOND,
                "the system clock jumped. A forward jump takes effect at the next startup. After \
                 a backward jump, the store clock runs at half speed until the two agree. Check \
                 the system clock"
            );
        }
        self.jump_was_logged = is_jump;
        if ahead > 0 {
            self.clock.correct(-ahead.min(elapsed / 2).min(MICROS_PER_SECOND / 2));
        } else if !is_jump {
            self.clock.correct(-ahead);
        }
    }

    fn update_probation(
        &mut self,
        elapsed: i64,
        system_time: Timestamp,
        ahead: i64,
    ) -> ClockVerdict {
        let Some(probation) = &mut self.probation else { return ClockVerdict::NoAction };
        probation.confirmed = add_micros(probation.confirmed, elapsed);
        probation.remaining_micros -= elapsed;
        if ahead > JUMP_THRESHOLD_MICROS {
            return ClockVerdict::Rewind(system_time.max(probation.confirmed));
        }
        if probation.remaining_micros > 0 {
            return ClockVerdict::NoAction;
        }
        self.probation = None;
        ClockVerdict::Trusted
    }

    /// Records that the store clock moves back, as requested by [`Self::check`]. `last` is the most
    /// recently assigned timestamp.
    pub(crate) fn rewind(&mut self, to: Timestamp, last: Timestamp) {
        log_rewind(micros_between(to, self.clock.now()));
        self.latest = self.latest.max(last);
        self.last_checked = to;
        self.probation = self
            .probation
            .take()
            .filter(|probation| micros_between(probation.confirmed, to) > JUMP_THRESHOLD_MICROS);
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
            entry.revision > probation.startup_revision || entry.expires_at <= probation.confirmed
        })
    }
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
