//! An optional time that tasks share without a lock. `ConnectionState` uses it to record since when
//! a connection has been idle or stalled.

use std::sync::atomic::{AtomicU64, Ordering};

/// The stored value that stands for no time.
const UNSET: u64 = 0;

/// The time at which a condition started to hold. It is unset while the condition does not hold.
#[derive(Debug)]
pub(crate) struct StartTime(AtomicU64);

impl StartTime {
    pub(crate) const fn unset() -> Self {
        Self(AtomicU64::new(UNSET))
    }

    /// Sets the time. A time of 0 is rounded up, so that it differs from `UNSET`.
    pub(crate) fn set(&self, nanoseconds: u64) {
        self.0.store(nanoseconds.max(UNSET + 1), Ordering::Relaxed);
    }

    pub(crate) fn clear(&self) {
        self.0.store(UNSET, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Option<u64> {
        match self.0.load(Ordering::Relaxed) {
            UNSET => None,
            nanoseconds => Some(nanoseconds),
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.get().is_some()
    }
}
