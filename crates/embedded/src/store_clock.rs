//! `StoreClock`: the clock that expiry follows on one node. It stands while a commit group is under
//! way, and goes back only where the clock discipline finds that it was wrong.
//!
//! A group is evaluated at the time at which it begins, and is seen once it is on disk. If time
//! went on for readers meanwhile, one of them could be told that an entry has expired, and see it
//! renewed by that group afterwards. As time stands, what a reader finds expired is expired for
//! every write whose outcome is open.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use kvstore_storage::{Clock, EngineError};
use kvstore_types::Timestamp;

use crate::{
    clock_discipline::{CLOCK_METADATA_KEY, ClockDiscipline, ClockRecord},
    engine::{Engine, WriteAvailability},
};

pub struct StoreClock {
    clock: Arc<dyn Clock>,
    /// The greatest time seen, in microseconds, times two; odd while it stands. One word, so that no reader can take a later time than
    /// the group that is just beginning.
    state: AtomicI64,
}

const FROZEN: i64 = 1;

const fn packed(time: Timestamp) -> i64 {
    time.as_micros().saturating_mul(2) & !FROZEN
}

const fn unpacked(state: i64) -> Timestamp {
    Timestamp::from_micros(state >> 1)
}

impl StoreClock {
    /// Begins where the last write and the clock say.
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
                // It is found out anew by the next start.
                Err(EngineError::NoSpace(reason)) => {
                    tracing::warn!(reason, "what is known of the system clock can't be kept")
                }
                result => result?,
            }
        }
        Ok((Self::new(clock, stamp), discipline))
    }

    /// Goes on from the last stamp that was given.
    pub fn new(clock: Arc<dyn Clock>, last: Timestamp) -> Self {
        Self { clock, state: AtomicI64::new(packed(last.next())) }
    }

    /// Goes back to the right time, in turn with the groups.
    pub(crate) fn rewind(&self, to: Timestamp) {
        // The clock first: whoever sees the time that was set must not take a later one from it.
        self.clock.correct(to.as_micros().saturating_sub(self.clock.now().as_micros()));
        self.state.store(packed(to), Ordering::Release);
    }

    /// The time for a read.
    pub fn now(&self) -> Timestamp {
        loop {
            let state = self.state.load(Ordering::Acquire);
            if state & FROZEN != 0 {
                return unpacked(state);
            }
            // Read again at each attempt: time may have been turned back in between.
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

    /// The time at which a group is evaluated. It stands until [`Self::end_group`]. One thread writes, so groups do not overlap.
    pub(crate) fn begin_group(&self) -> Timestamp {
        self.now();
        unpacked(self.state.fetch_or(FROZEN, Ordering::AcqRel))
    }

    /// Lets time go on, now that the group can be seen. `last` is the last stamp that was given.
    pub(crate) fn end_group(&self, last: Timestamp) {
        // A condition that failed after the last change was decided at the next stamp, which nobody has.
        let resume_at = packed(last.next()).max(self.state.load(Ordering::Relaxed) & !FROZEN);
        self.state.store(resume_at, Ordering::Release);
    }

    /// What the clock says, whatever stamps were given.
    pub fn clock(&self) -> Timestamp {
        self.clock.now()
    }

    /// Takes note of a stamp that was given outside of a group: stamps run ahead of a clock that stands, and reads must not fall behind writes.
    #[inline]
    pub fn advance_to(&self, stamp: Timestamp) {
        self.state.fetch_max(packed(stamp), Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests;
