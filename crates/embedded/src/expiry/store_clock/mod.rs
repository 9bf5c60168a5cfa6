//! The store clock, which decides when entries expire on a node. It is frozen while a commit group
//! is in progress, and it moves backward only if the clock discipline finds that it was wrong.
//!
//! A group is evaluated at its start time but becomes visible only once it is durable. If the clock
//! kept running in between, a reader could see an entry expire and then see that group renew it.
//! Freezing the clock ensures that an entry that a reader sees as expired is also expired for every
//! pending write.
//!
//! Three times are involved. The *system clock* is the wall time, which can jump. The *underlying
//! clock* is monotonic, and the [discipline](super::clock_discipline) steers it toward the system
//! clock. The *store clock* is the latest time seen so far, either on the underlying clock or as
//! the timestamp of a write.
//!
//! A large correction is a *step*. `Follow` adopts a forward jump of the system clock and starts a
//! probation (`clock_discipline/probation.rs`). `Trust` ends the probation, and `Rewind` moves the
//! store clock back.

use std::sync::Arc;

use kvstore_storage::{Clock, EngineError, SkippedTime};
use kvstore_types::Timestamp;
use parking_lot::RwLock;

use crate::{
    disk::free_space::WriteAvailability,
    engine::Engine,
    expiry::{
        clock_discipline::{ClockDiscipline, ClockStep},
        clock_persistence::{has_expired_entry, load_clock_state, save_at_startup, save_step},
        freezable_time::FreezableTime,
    },
};

pub struct StoreClock {
    clock: Arc<dyn Clock>,
    time: FreezableTime,
    /// Set while the system clock is on probation (see `clock_discipline/mod.rs`).
    skipped: RwLock<Option<SkippedTime>>,
}

impl StoreClock {
    /// Starts the store clock from the last write, the saved clock state and the system clock.
    pub(crate) fn start<E: Engine>(
        engine: &E,
        clock: Arc<dyn Clock>,
    ) -> Result<(Self, ClockDiscipline), EngineError> {
        let last = engine.position();
        let saved = load_clock_state(engine)?;
        let (discipline, initial_time) = ClockDiscipline::start(Arc::clone(&clock), last, saved);
        // The store clock resumes after `stamp`. This is the timestamp of the last write, unless
        // the discipline starts at an earlier time because it has found that timestamp to be wrong.
        let stamp = last.stamp.min(initial_time);

        let has_changed = discipline.record() != saved;
        if has_changed && engine.write_availability() != WriteAvailability::Corrupt {
            match save_at_startup(engine, &discipline, last.stamp, stamp) {
                // This is not fatal, because the next startup computes the state again.
                Err(EngineError::NoSpace(reason)) => {
                    tracing::warn!(reason, "could not persist the clock state")
                }
                result => result?,
            }
        }

        let skipped = RwLock::new(discipline.skipped_time());
        Ok((Self { skipped, ..Self::new(clock, stamp) }, discipline))
    }

    /// Creates a clock that continues after the last assigned timestamp.
    pub fn new(clock: Arc<dyn Clock>, last: Timestamp) -> Self {
        Self { clock, time: FreezableTime::new(last.next()), skipped: RwLock::new(None) }
    }

    /// Returns the time at which a read evaluates expiry.
    pub fn now(&self) -> Timestamp {
        self.time.catch_up(&*self.clock)
    }

    /// Freezes the clock until [`Self::end_group`] and returns the time at which to evaluate the
    /// group. Groups never overlap, because only one thread writes.
    pub(crate) fn begin_group(&self) -> Timestamp {
        self.time.catch_up(&*self.clock);
        self.time.freeze()
    }

    /// Unfreezes the clock once the group is visible. `last` is the most recently assigned
    /// timestamp.
    pub(crate) fn end_group(&self, last: Timestamp) {
        // A rejected batch is evaluated at the next timestamp but does not consume it. If the group
        // ended with such a batch, a client has seen the state at `last.next()`, so later reads
        // must not use an earlier time.
        self.time.unfreeze(last.next());
    }

    /// Advances the clock to a timestamp that was assigned outside a group. Timestamps can run
    /// ahead of the underlying clock, and reads must not fall behind writes.
    #[inline]
    pub fn advance_to(&self, stamp: Timestamp) {
        self.time.advance_to(stamp);
    }

    /// Returns the time of the underlying clock, regardless of assigned timestamps.
    pub fn underlying_time(&self) -> Timestamp {
        self.clock.now()
    }

    /// Returns the time that the clock has jumped over, if it could still move back.
    pub(crate) fn skipped_time(&self) -> Option<SkippedTime> {
        *self.skipped.read()
    }

    /// Publishes the skipped time of `discipline`, which shrinks as real time passes.
    pub(crate) fn update_skipped_time(&self, discipline: &ClockDiscipline) {
        *self.skipped.write() = discipline.skipped_time();
    }

    /// Returns how far the underlying clock is ahead of the system clock.
    pub(crate) fn ahead_micros(&self) -> i64 {
        self.clock.now().as_micros().saturating_sub(self.clock.wall().as_micros())
    }

    /// Makes a step durable, applies it, and returns the resulting discipline. After an error, the
    /// clock is unchanged. Must run on the committer thread, between groups.
    pub(crate) fn take_step(
        &self,
        engine: &impl Engine,
        discipline: &ClockDiscipline,
        step: ClockStep,
    ) -> Result<ClockDiscipline, EngineError> {
        // Freeze the clock while the step is saved, as for a commit group.
        let now = self.begin_group();
        let next = match save_step(engine, discipline, step, now) {
            Ok(next) => next,
            Err(error) => {
                self.end_group(now);
                return Err(error);
            }
        };

        // The lock keeps anyone from seeing the new time together with the old skipped time.
        let mut skipped = self.skipped.write();
        self.resume_after_step(step, now);
        *skipped = next.skipped_time();
        drop(skipped);

        step.log(now);
        Ok(next)
    }

    /// Unfreezes the clock, which shows `now`, at the time to which `step` leads.
    fn resume_after_step(&self, step: ClockStep, now: Timestamp) {
        // Correct the underlying clock first. Otherwise, a reader could see the rewound time, read
        // the uncorrected clock, and move the time forward again.
        if let ClockStep::Follow(to) | ClockStep::Rewind(to) = step {
            self.clock.correct(to.as_micros().saturating_sub(self.clock.now().as_micros()));
        }

        self.time.reset(match step {
            ClockStep::Follow(to) => to.max(now),
            ClockStep::Trust => now,
            ClockStep::Rewind(to) => to,
        });
    }

    /// Saves the time if an entry has expired since the last write. Otherwise, that entry would
    /// reappear after a startup with a clock that is behind. The committer must have stopped.
    pub(crate) fn save_before_shutdown(&self, engine: &impl Engine) -> Result<(), EngineError> {
        let now = self.now();
        if !has_expired_entry(engine, now)? {
            return Ok(());
        }

        // The next startup resumes one microsecond after the saved timestamp.
        let stamp = Timestamp::from_micros(now.as_micros() - 1);
        engine.set_stamp(stamp.max(engine.position().stamp), &[])
    }
}

#[cfg(test)]
mod tests;
