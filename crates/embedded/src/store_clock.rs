//! The store clock, which decides when entries expire on a node. It is frozen while a commit group
//! is in progress, and it moves backward only if the clock discipline finds that it was wrong.
//!
//! A group is evaluated at its start time but becomes visible only once it is durable. If the clock
//! kept running in between, a reader could see an entry expire and then see that group renew it.
//! Freezing the clock ensures that an entry that a reader sees as expired is also expired for every
//! pending write.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicI64, Ordering},
};

use kvstore_storage::{Clock, EngineError};
use kvstore_types::Timestamp;

use crate::{
    clock_discipline::{CLOCK_METADATA_KEY, ClockDiscipline, ClockRecord},
    engine::{Engine, WriteAvailability},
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

const FROZEN: i64 = 1;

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
        let saved = engine
            .meta(CLOCK_METADATA_KEY)?
            .map(|bytes| ClockRecord::decode(&bytes))
            .transpose()?
            .unwrap_or_default();
        let (discipline, initial_time) = ClockDiscipline::start(Arc::clone(&clock), last, saved);
        let stamp = last.stamp.min(initial_time);
        if discipline.record() != saved && engine.write_availability() != WriteAvailability::Corrupt
        {
            match engine.set_stamp(stamp, &[(CLOCK_METADATA_KEY, &discipline.record().encode())]) {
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
    /// again. Once this is false, it stays false.
    pub(crate) fn may_rewind(&self) -> bool {
        self.may_rewind.load(Ordering::Acquire)
    }

    pub(crate) fn end_probation(&self) {
        self.may_rewind.store(false, Ordering::Release);
    }

    /// Moves the clock back to the correct time. Must run on the committer thread, between groups.
    pub(crate) fn rewind(&self, to: Timestamp) {
        // Correct the underlying clock first. Otherwise, a reader could see the rewound state, read
        // the uncorrected clock, and move the time forward again.
        self.clock.correct(to.as_micros().saturating_sub(self.clock.now().as_micros()));
        self.state.store(packed(to), Ordering::Release);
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
            if self
                .state
                .compare_exchange_weak(state, now, Ordering::AcqRel, Ordering::Relaxed)
                .is_ok()
            {
                return unpacked(now);
            }
        }
    }

    /// Freezes the clock until [`Self::end_group`] and returns the time at which to evaluate the
    /// group. Groups never overlap, because only one thread writes.
    pub(crate) fn begin_group(&self) -> Timestamp {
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

#[cfg(test)]
mod tests;
