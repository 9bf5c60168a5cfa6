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

use crate::{engine::ExpiredEntry, limits::CLOCK_TRIAL_SECONDS};

/// The name under which an engine keeps [`ClockRecord`].
pub(crate) const SAVED: &str = "clock";

const MICROS: i64 = 1_000_000;
const DOUBT: i64 = CLOCK_DOUBT_SECONDS as i64 * MICROS;
const TRIAL: i64 = CLOCK_TRIAL_SECONDS as i64 * MICROS;

/// What is kept beside the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ClockRecord {
    /// While the clock is on trial: the time that store time had certainly reached when the trial began.
    pub(crate) certain: Option<Timestamp>,
    /// The latest stamp that was given before store time went back.
    pub(crate) latest: Timestamp,
}

impl ClockRecord {
    pub(crate) fn encode(self) -> [u8; 16] {
        let mut out = [0; 16];
        let (certain, latest) = out.split_at_mut(8);
        certain.copy_from_slice(&self.certain.unwrap_or(Timestamp::ZERO).as_micros().to_le_bytes());
        latest.copy_from_slice(&self.latest.as_micros().to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (certain, latest) = bytes.split_first_chunk::<8>().ok_or(DecodeError::Truncated)?;
        let latest = latest.try_into().map_err(|_| DecodeError::OutOfRange)?;
        let certain = Timestamp::from_micros(i64::from_le_bytes(*certain));
        Ok(Self {
            certain: (certain != Timestamp::ZERO).then_some(certain),
            latest: Timestamp::from_micros(i64::from_le_bytes(latest)),
        })
    }
}

/// What a look at the clock asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing but what was done.
    Kept,
    /// The clock has held for long enough.
    Trusted,
    /// The clock was wrong: store time has to go back to this.
    TurnBack(Timestamp),
}

pub struct ClockDiscipline {
    clock: Arc<dyn Clock>,
    trial: Option<Trial>,
    /// See [`ClockRecord`].
    latest: Timestamp,
    /// What the clock had counted to at the last look.
    looked: Timestamp,
    jump_is_told: bool,
}

struct Trial {
    /// Store time has certainly reached this.
    certain: Timestamp,
    /// Microseconds until the clock is trusted.
    left: i64,
    /// The last revision before this start: later entries were written by this clock, and end by it.
    before: Revision,
}

const fn micros_between(from: Timestamp, to: Timestamp) -> i64 {
    to.as_micros().saturating_sub(from.as_micros())
}

const fn moved(time: Timestamp, micros: i64) -> Timestamp {
    Timestamp::from_micros(time.as_micros().saturating_add(micros))
}

impl ClockDiscipline {
    /// Judges the clock at a start. Says at which time store time begins: before the last stamp only if a clock that was on trial turned
    /// out to be wrong.
    pub(crate) fn start(
        clock: Arc<dyn Clock>,
        last: Position,
        saved: ClockRecord,
    ) -> (Self, Timestamp) {
        let (machine, certain) = (clock.wall(), saved.certain.unwrap_or(last.stamp));
        let was_wrong = saved.certain.is_some() && micros_between(machine, last.stamp) > DOUBT;
        let time = machine.max(if was_wrong { certain } else { last.stamp });
        clock.correct(micros_between(clock.now(), time));
        let uncounted = micros_between(certain, time);
        let is_on_trial = last.stamp != Timestamp::ZERO && uncounted > DOUBT;
        let trial = is_on_trial.then_some(Trial { certain, left: TRIAL, before: last.revision });
        let latest = if was_wrong { saved.latest.max(last.stamp) } else { saved.latest };
        if was_wrong {
            report_turn(micros_between(time, last.stamp));
        } else if micros_between(machine, time) > DOUBT {
            tracing::warn!(
                seconds = micros_between(machine, time) / MICROS,
                "the system clock is behind the last write: store time goes on from that write, at half its pace until both agree. Check the clock of this machine"
            );
        } else if is_on_trial {
            tracing::info!(
                seconds = uncounted / MICROS,
                "much time has passed since the last write, if the system clock is right: what expired meanwhile is hidden, and removed in an hour"
            );
        }
        (Self { looked: clock.now(), clock, trial, latest, jump_is_told: false }, time)
    }

    pub(crate) fn saved(&self) -> ClockRecord {
        ClockRecord { certain: self.trial.as_ref().map(|trial| trial.certain), latest: self.latest }
    }

    /// Compares store time with the machine's clock, and corrects it.
    pub(crate) fn look(&mut self) -> Verdict {
        let now = self.clock.now();
        let elapsed = micros_between(self.looked, now).max(0);
        let ahead = micros_between(self.clock.wall(), now);
        metrics::gauge!("kvstore_clock_ahead_seconds").set(ahead as f64 / MICROS as f64);
        let verdict = self.judge_trial(elapsed, moved(now, -ahead), ahead);
        if !matches!(verdict, Verdict::TurnBack(_)) {
            self.correct(ahead, elapsed);
        }
        self.looked = self.clock.now();
        verdict
    }

    fn correct(&mut self, ahead: i64, elapsed: i64) {
        let is_jump = ahead.saturating_abs() > DOUBT;
        if is_jump && !self.jump_is_told {
            tracing::error!(
                jump_seconds = -ahead / MICROS,
                "the system clock jumped. Set ahead, it is followed at the next start; set back, store time goes at half its pace until both agree. Check the clock of this machine"
            );
        }
        self.jump_is_told = is_jump;
        if ahead > 0 {
            self.clock.correct(-ahead.min(elapsed / 2).min(MICROS / 2));
        } else if !is_jump {
            self.clock.correct(-ahead);
        }
    }

    fn judge_trial(&mut self, elapsed: i64, machine: Timestamp, ahead: i64) -> Verdict {
        let Some(trial) = &mut self.trial else { return Verdict::Kept };
        trial.certain = moved(trial.certain, elapsed);
        trial.left -= elapsed;
        if ahead > DOUBT {
            return Verdict::TurnBack(machine.max(trial.certain));
        }
        if trial.left > 0 {
            return Verdict::Kept;
        }
        self.trial = None;
        Verdict::Trusted
    }

    /// Takes note that store time goes back, as [`Self::look`] asked. `last` is the last stamp that was given.
    pub(crate) fn turn_back(&mut self, to: Timestamp, last: Timestamp) {
        report_turn(micros_between(to, self.clock.now()));
        self.latest = self.latest.max(last);
        self.looked = to;
        self.trial = self.trial.take().filter(|trial| micros_between(trial.certain, to) > DOUBT);
    }

    /// The time that store time has certainly reached: `now`, unless the clock is on trial.
    pub(crate) fn certain(&self, now: Timestamp) -> Timestamp {
        self.trial.as_ref().map_or(now, |trial| trial.certain.min(now))
    }

    /// Whether an expired entry may be removed: not if it might not have expired by the right clock.
    pub(crate) fn may_remove(&self, due: &ExpiredEntry) -> bool {
        self.trial
            .as_ref()
            .is_none_or(|trial| due.revision > trial.before || due.expires_at <= trial.certain)
    }
}

fn report_turn(micros: i64) {
    tracing::error!(
        seconds = micros / MICROS,
        "the system clock was ahead, and was set right: store time goes back with it. Entries that it had hidden are there again; those written meanwhile with a time to live end later by as much"
    );
}

#[cfg(test)]
pub(crate) mod tests;
