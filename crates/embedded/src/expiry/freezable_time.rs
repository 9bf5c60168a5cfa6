//! The time that the store clock shows. Readers move it forward, and the committer freezes it while
//! a commit group is in progress.
//!
//! The time and the frozen flag share one atomic, so that a reader cannot observe a later time than
//! a group that is just starting.

use std::sync::atomic::{AtomicI64, Ordering};

use kvstore_storage::Clock;
use kvstore_types::Timestamp;

/// The bit of the state that is set while the time is frozen.
const FROZEN: i64 = 1;

pub(super) struct FreezableTime {
    /// The time in microseconds, shifted left by one bit to make room for [`FROZEN`].
    state: AtomicI64,
}

impl FreezableTime {
    pub(super) const fn new(time: Timestamp) -> Self {
        Self { state: AtomicI64::new(packed(time)) }
    }

    /// Returns the time. Unless it is frozen, it first moves forward to the time of `clock`.
    #[inline]
    pub(super) fn catch_up(&self, clock: &dyn Clock) -> Timestamp {
        loop {
            let state = self.state.load(Ordering::Acquire);
            if state & FROZEN != 0 {
                return unpacked(state);
            }

            // Read the clock on each attempt, because it may have been moved back.
            let now = packed(clock.now());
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

    /// Freezes the time and returns it.
    pub(super) fn freeze(&self) -> Timestamp {
        unpacked(self.state.fetch_or(FROZEN, Ordering::AcqRel))
    }

    /// Unfreezes the time, and moves it forward to `earliest` if it is behind that.
    pub(super) fn unfreeze(&self, earliest: Timestamp) {
        let unfrozen = self.state.load(Ordering::Relaxed) & !FROZEN;
        self.state.store(unfrozen.max(packed(earliest)), Ordering::Release);
    }

    /// Unfreezes the time and sets it to `time`, even if that moves it back.
    pub(super) fn reset(&self, time: Timestamp) {
        self.state.store(packed(time), Ordering::Release);
    }

    /// Moves the time forward to `time` if it is behind that.
    #[inline]
    pub(super) fn advance_to(&self, time: Timestamp) {
        self.state.fetch_max(packed(time), Ordering::AcqRel);
    }
}

/// Returns the state of a running clock that shows `time`. Multiplying shifts the time left without
/// overflowing. A saturated result is odd, so the mask clears its low bit.
const fn packed(time: Timestamp) -> i64 {
    time.as_micros().saturating_mul(2) & !FROZEN
}

const fn unpacked(state: i64) -> Timestamp {
    Timestamp::from_micros(state >> 1)
}
