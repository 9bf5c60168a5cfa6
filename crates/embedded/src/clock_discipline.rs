//! The clock discipline: how far store time follows the machine's clock, which people, programs and flat batteries set wrong.
//!
//! Store time is counted by the monotonic clock that goes on while the machine sleeps (`CLOCK_BOOTTIME`). Once a second it is compared
//! with the machine's clock. Where it is behind by up to 15 minutes, it follows at once; a larger jump ahead is logged, and followed at
//! the next start. Where it is ahead, it goes at half its pace until both agree: so it never stands still, and a time to live lasts
//! twice as long at most.
//!
//! Nobody counts while the store is off. Where a start finds the clock more than 15 minutes past the last write, the clock is on
//! *trial* for an hour: entries that expired in between are hidden and not removed. If the clock is set back meanwhile, or before the
//! next start, it was wrong: store time goes back with it, and what it had hidden is there again. In no other case does store time go
//! back.

use std::sync::Arc;

use kvstore_storage::{Clock, Position};
use kvstore_types::{DecodeError, Revision, Timestamp, limits::CLOCK_DOUBT_SECONDS};

use crate::{engine::ExpiredEntry, limits::CLOCK_PROBATION_SECONDS};

/// The name under which an engine keeps [`ClockRecord`].
pub(crate) const CLOCK_METADATA_KEY: &str = "clock";

const MICROS: i64 = 1_000_000;
const JUMP_THRESHOLD_MICROS: i64 = CLOCK_DOUBT_SECONDS as i64 * MICROS;
const PROBATION_MICROS: i64 = CLOCK_PROBATION_SECONDS as i64 * MICROS;

/// What is kept beside the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ClockRecord {
    /// While the clock is on trial: the time that store time had certainly reached when the trial began.
    pub(crate) confirmed: Option<Timestamp>,
    /// The latest stamp that was given before store time went back.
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

/// What a look at the clock asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClockVerdict {
    /// Nothing but what was done.
    NoAction,
    /// The clock has held for long enough.
    Trusted,
    /// The clock was wrong: store time has to go back to this.
    Rewind(Timestamp),
}

pub struct ClockDiscipline {
    clock: Arc<dyn Clock>,
    probation: Option<Probation>,
    /// See [`ClockRecord`].
    latest: Timestamp,
    /// What the clock had counted to at the last look.
    last_checked: Timestamp,
    jump_was_logged: bool,
}

struct Probation {
    /// Store time has certainly reached this.
    confirmed: Timestamp,
    /// Microseconds until the clock is trusted.
    remaining_micros: i64,
    /// The last revision before this start: later entries were written by this clock, and end by it.
    startup_revision: Revision,
}

const fn micros_between(from: Timestamp, to: Timestamp) -> i64 {
    to.as_micros().saturating_sub(from.as_micros())
}

const fn add_micros(time: Timestamp, micros: i64) -> Timestamp {
    Timestamp::from_micros(time.as_micros().saturating_add(micros))
}

impl ClockDiscipline {
    /// Judges the clock at a start. Says at which time store time begins: before the last stamp only if a clock that was on trial turned
    /// out to be wrong.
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
        let probation = is_on_probation.then_some(Probation {
            confirmed,
            remaining_micros: PROBATION_MICROS,
            startup_revision: last.revision,
        });
        let latest = if was_wrong { record.latest.max(last.stamp) } else { record.latest };
        if was_wrong {
            log_rewind(micros_between(time, last.stamp));
        } else if micros_between(system_time, time) > JUMP_THRESHOLD_MICROS {
            tracing::warn!(
                seconds = micros_between(system_time, time) / MICROS,
                "the system clock is behind the last write: store time goes on from that write, at half its pace until both agree. Check the clock of this machine"
            );
        } else if is_on_probation {
            tracing::info!(
                seconds = unverified_micros / MICROS,
                "much time has passed since the last write, if the system clock is right: what expired meanwhile is hidden, and removed in an hour"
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

    /// Compares store time with the machine's clock, and corrects it.
    pub(crate) fn check(&mut self) -> ClockVerdict {
        let now = self.clock.now();
        let elapsed = micros_between(self.last_checked, now).max(0);
        let ahead = micros_between(self.clock.wall(), now);
        metrics::gauge!("kvstore_clock_ahead_seconds").set(ahead as f64 / MICROS as f64);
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
                jump_seconds = -ahead / MICROS,
                "the system clock jumped. Set ahead, it is followed at the next start; set back, store time goes at half its pace until both agree. Check the clock of this machine"
            );
        }
        self.jump_was_logged = is_jump;
        if ahead > 0 {
            self.clock.correct(-ahead.min(elapsed / 2).min(MICROS / 2));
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

    /// Takes note that store time goes back, as [`Self::look`] asked. `last` is the last stamp that was given.
    pub(crate) fn rewind(&mut self, to: Timestamp, last: Timestamp) {
        log_rewind(micros_between(to, self.clock.now()));
        self.latest = self.latest.max(last);
        self.last_checked = to;
        self.probation = self
            .probation
            .take()
            .filter(|probation| micros_between(probation.confirmed, to) > JUMP_THRESHOLD_MICROS);
    }

    /// The time that store time has certainly reached: `now`, unless the clock is on trial.
    pub(crate) fn confirmed(&self, now: Timestamp) -> Timestamp {
        self.probation.as_ref().map_or(now, |probation| probation.confirmed.min(now))
    }

    /// Whether an expired entry may be removed: not if it might not have expired by the right clock.
    pub(crate) fn may_remove(&self, entry: &ExpiredEntry) -> bool {
        self.probation.as_ref().is_none_or(|probation| {
            entry.revision > probation.startup_revision || entry.expires_at <= probation.confirmed
        })
    }
}

fn log_rewind(micros: i64) {
    tracing::error!(
        seconds = micros / MICROS,
        "the system clock was ahead, and was set right: store time goes back with it. Entries that it had hidden are there again; those written meanwhile with a time to live end later by as much"
    );
}

#[cfg(test)]
pub(crate) mod tests;
