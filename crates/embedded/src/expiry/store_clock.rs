//! The store clock, which decides when entries expire on a node. It is frozen while a commit group
//! is in progress, and it moves backward only if the clock discipline finds that it was wrong.
//!
//! A group is evaluated at its start time but becomes visible only once it is durable. If the clock
//! kept running in between, a reader could see an entry expire and then see that group renew it.
//! Freezing the clock ensures that an entry that a reader sees as expired is also expired for every
//! pending write.
//!
//! Three times are involved. The *system clock* is the wall time, which can jump. The *underlying
//! clock* is monotonic, and the *discipline* (`clock_discipline.rs`) steers it toward the system
//! clock. The *store clock* is the latest time seen so far, either on the underlying clock or as
//! the timestamp of a write.
//!
//! A large correction is a *step*. `Follow` adopts a forward jump of the system clock and starts a
//! *probation*, during which the jump may still turn out to be wrong. `Trust` ends the probation,
//! and `Rewind` moves the store clock back.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicI64, Ordering},
};

use kvstore_storage::{Clock, EngineError};
use kvstore_types::{Projection, Timestamp};

use crate::{
    engine::{Engine, ExpiredEntry, ReadTier, WriteAvailability},
    expiry::clock_discipline::{CLOCK_METADATA_KEY, ClockDiscipline, ClockRecord, ClockStep},
    limits::RECLAIM_PASS_ITEMS_MIN,
};

pub struct StoreClock {
    clock: Arc<dyn Clock>,
    /// The latest observed time in microseconds, shifted left by one bit. The low bit is set while
    /// the clock is frozen. Packing both into one atomic prevents a reader from observing a later
    /// time than a group that is just starting.
    state: AtomicI64,
    /// Set while the system clock is on probation (see `clock_discipline.rs`).
    may_rewind: AtomicBool,
}

/// The bit of `StoreClock::state` that is set while the clock is frozen.
const FROZEN: i64 = 1;

/// Returns the state of a running clock that shows `time`. Multiplying shifts the time left without
/// overflowing. A saturated result is odd, so the mask clears its low bit.
const fn packed(time: Timestamp) -> i64 {
    time.as_micros().saturating_mul(2) & !FROZEN
}

const fn unpacked(state: i64) -> Timestamp {
    Timestamp::from_micros(state >> 1)
}

impl StoreClock {
    /// Starts the store clock from the last write, the saved clock state and the system clock.
    pub(crate) fn start<E: Engine>(
        engine: &E,
        clock: Arc<dyn Clock>,
    ) -> Result<(Self, ClockDiscipline), EngineError> {
        let last = engine.position();
        let saved = match engine.meta(CLOCK_METADATA_KEY)? {
            Some(bytes) => ClockRecord::decode(&bytes)?,
            None => ClockRecord::default(),
        };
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

        let may_rewind = discipline.is_on_probation().into();
        Ok((Self { may_rewind, ..Self::new(clock, stamp) }, discipline))
    }

    /// Creates a clock that continues after the last assigned timestamp.
    pub fn new(clock: Arc<dyn Clock>, last: Timestamp) -> Self {
        Self { clock, state: AtomicI64::new(packed(last.next())), may_rewind: false.into() }
    }

    /// Returns whether the clock could still move back, which would make expired entries visible
    /// again.
    pub(crate) fn may_rewind(&self) -> bool {
        self.may_rewind.load(Ordering::Acquire)
    }

    /// Returns the current time unless the clock could move back from it.
    pub(crate) fn settled_time(&self) -> Option<Timestamp> {
        if self.may_rewind() {
            return None;
        }
        let now = self.now();

        // A probation can end or begin while the clock is being read.
        if self.may_rewind() { None } else { Some(now) }
    }

    /// Returns how far the store clock is ahead of the system clock.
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

        // Set the flag before the time changes, and clear it only afterward, so that `settled_time`
        // never returns a time from which the clock could move back.
        self.may_rewind.fetch_or(next.is_on_probation(), Ordering::AcqRel);
        let time = match step {
            ClockStep::Follow(to) => to.max(now),
            ClockStep::Trust => now,
            ClockStep::Rewind(to) => to,
        };

        // Correct the underlying clock first. Otherwise, a reader could see the rewound state, read
        // the uncorrected clock, and move the time forward again.
        if let ClockStep::Follow(to) | ClockStep::Rewind(to) = step {
            self.clock.correct(to.as_micros().saturating_sub(self.clock.now().as_micros()));
        }
        self.state.store(packed(time), Ordering::Release);
        self.may_rewind.store(next.is_on_probation(), Ordering::Release);

        step.log(now);
        Ok(next)
    }

    /// Saves the time if an entry has expired since the last write. Otherwise, that entry would
    /// reappear after a startup with a clock that is behind. The committer must have stopped.
    pub(crate) fn save_before_shutdown(&self, engine: &impl Engine) -> Result<(), EngineError> {
        let now = self.now();
        let limit = 1;
        let oldest_expired = engine.expired_entries(None, now, limit)?;
        if oldest_expired.is_empty() {
            return Ok(());
        }

        // The next startup resumes one microsecond after the saved timestamp.
        let stamp = Timestamp::from_micros(now.as_micros() - 1);
        engine.set_stamp(stamp.max(engine.position().stamp), &[])
    }

    /// Returns the time at which a read evaluates expiry.
    pub fn now(&self) -> Timestamp {
        loop {
            let state = self.state.load(Ordering::Acquire);
            if state & FROZEN != 0 {
                return unpacked(state);
            }

            // Read the clock on each attempt, because it may have been moved back.
            let now = packed(self.clock.now());
            if state >= now {
                return unpacked(state);
            }

            let advanced =
                self.state.compare_exchange_weak(state, now, Ordering::AcqRel, Ordering::Relaxed);
            if advanced.is_ok() {
                return unpacked(now);
            }
        }
    }

    /// Freezes the clock until [`Self::end_group`] and returns the time at which to evaluate the
    /// group. Groups never overlap, because only one thread writes.
    pub(crate) fn begin_group(&self) -> Timestamp {
        // Reading the time brings `state` up to date before it is frozen.
        self.now();
        unpacked(self.state.fetch_or(FROZEN, Ordering::AcqRel))
    }

    /// Unfreezes the clock once the group is visible. `last` is the most recently assigned
    /// timestamp.
    pub(crate) fn end_group(&self, last: Timestamp) {
        // A rejected batch is evaluated at the next timestamp but does not consume it. If the group
        // ended with such a batch, a client has seen the state at `last.next()`, so later reads
        // must not use an earlier time.
        let resume_at = packed(last.next()).max(self.state.load(Ordering::Relaxed) & !FROZEN);
        self.state.store(resume_at, Ordering::Release);
    }

    /// Returns the time of the underlying clock, regardless of assigned timestamps.
    pub fn underlying_time(&self) -> Timestamp {
        self.clock.now()
    }

    /// Advances the clock to a timestamp that was assigned outside a group. Timestamps can run
    /// ahead of the underlying clock, and reads must not fall behind writes.
    #[inline]
    pub fn advance_to(&self, stamp: Timestamp) {
        self.state.fetch_max(packed(stamp), Ordering::AcqRel);
    }
}

/// Saves the clock state with `stamp` as the time of the last write. If `stamp` is earlier than
/// `last_stamp`, the clock moves back.
fn save_at_startup(
    engine: &impl Engine,
    discipline: &ClockDiscipline,
    last_stamp: Timestamp,
    stamp: Timestamp,
) -> Result<(), EngineError> {
    if stamp < last_stamp {
        delete_expired(engine, last_stamp, |entry| is_written_after(engine, entry, stamp))?;
    }
    save(engine, stamp, discipline)
}

fn save_step(
    engine: &impl Engine,
    discipline: &ClockDiscipline,
    step: ClockStep,
    now: Timestamp,
) -> Result<ClockDiscipline, EngineError> {
    if let ClockStep::Rewind(to) = step {
        delete_expired(engine, now, |entry| {
            // Delete the expired entries that were written under the wrong clock. `may_remove`
            // selects those written since the latest jump, and those that have really expired. A
            // *continued* probation began before the latest jump or startup, so older entries can
            // come from the wrong clock too. Their timestamps reveal that, because they are later
            // than `to`.
            discipline.may_remove(entry)
                || (discipline.has_continued_probation() && is_written_after(engine, entry, to))
        })?;
    }

    let last = engine.position();
    let next = discipline.after(step, last);
    let stamp = match step {
        // A later startup recognizes a corrected clock by comparing it with this timestamp.
        ClockStep::Follow(to) => to.max(last.stamp),
        ClockStep::Trust => last.stamp,
        ClockStep::Rewind(to) => to.min(last.stamp),
    };
    save(engine, stamp, &next)?;
    Ok(next)
}

fn save(
    engine: &impl Engine,
    stamp: Timestamp,
    discipline: &ClockDiscipline,
) -> Result<(), EngineError> {
    engine.set_stamp(stamp, &[(CLOCK_METADATA_KEY, &discipline.record().encode())])
}

/// Deletes the selected entries among those that have expired at `now`. This precedes a rewind,
/// because a lock that was taken and expired under the wrong clock would otherwise reappear.
fn delete_expired(
    engine: &impl Engine,
    now: Timestamp,
    is_selected: impl Fn(&ExpiredEntry) -> bool,
) -> Result<(), EngineError> {
    let mut last = None;
    loop {
        let mut expired = engine.expired_entries(last.as_ref(), now, RECLAIM_PASS_ITEMS_MIN)?;
        last = expired.last().cloned();
        if last.is_none() {
            return Ok(());
        }

        expired.retain(&is_selected);
        // A confirmed time of zero makes no idempotency record count as expired.
        let confirmed = Timestamp::ZERO;
        engine.reclaim(&expired, confirmed, now)?;
    }
}

/// Returns whether an expired entry was last written after `time`. An unreadable entry counts as
/// older, because it cannot become visible anyway.
fn is_written_after(engine: &impl Engine, entry: &ExpiredEntry, time: Timestamp) -> bool {
    // Reading at time zero finds the entry although it has expired.
    let stored = engine.get(&entry.key, Projection::Header, Timestamp::ZERO, ReadTier::Disk);
    matches!(stored, Ok(Some(stored)) if stored.header.updated_at > time)
}

#[cfg(test)]
mod tests;
