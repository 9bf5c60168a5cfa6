//! The clock from which a store derives the timestamps of writes. The store may adjust a reading,
//! for example so that `updated_at` always increases, so correctness never depends on the clock's
//! accuracy. The clock is injected so that tests can control time.

use std::{
    sync::atomic::{AtomicI64, Ordering},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use kvstore_types::Timestamp;
use rustix::time::{ClockId, clock_gettime};

/// A source of the current time for a store.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current time, which does not follow jumps of the wall clock.
    fn now(&self) -> Timestamp;

    /// Returns the wall clock time, which may have been set forward or back.
    fn wall(&self) -> Timestamp {
        self.now()
    }

    /// Shifts [`Self::now`] by this many microseconds. Only a clock that runs independently of the
    /// wall clock needs to implement this.
    fn correct(&self, _micros: i64) {}
}

/// A clock that starts at the wall clock time and then advances with the monotonic boot clock,
/// which includes time spent in suspend.
#[derive(Debug)]
pub struct SystemClock {
    /// The difference between this clock and the boot clock, in microseconds.
    offset: AtomicI64,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { offset: AtomicI64::new(wall_micros().saturating_sub(boot_clock_micros())) }
    }
}

/// Returns the microseconds since boot, including time spent in suspend.
fn boot_clock_micros() -> i64 {
    let since_boot = clock_gettime(ClockId::Boottime);
    since_boot.tv_sec.saturating_mul(1_000_000).saturating_add(since_boot.tv_nsec / 1_000)
}

#[expect(
    clippy::disallowed_methods,
    reason = "this is the only function that reads the wall clock"
)]
fn wall_micros() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(
            self.offset.load(Ordering::Acquire).saturating_add(boot_clock_micros()),
        )
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_micros(wall_micros())
    }

    fn correct(&self, micros: i64) {
        self.offset.fetch_add(micros, Ordering::AcqRel);
    }
}

/// A clock for tests that only moves when it is set or advanced.
#[derive(Debug, Default)]
pub struct ManualClock(AtomicI64);

impl ManualClock {
    #[must_use]
    pub const fn at(time: Timestamp) -> Self {
        Self(AtomicI64::new(time.as_micros()))
    }

    /// Sets the time, which may be earlier than the current time.
    pub fn set(&self, time: Timestamp) {
        self.0.store(time.as_micros(), Ordering::SeqCst);
    }

    pub fn advance(&self, by: Duration) {
        self.0.fetch_add(i64::try_from(by.as_micros()).unwrap_or(i64::MAX), Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(self.0.load(Ordering::SeqCst))
    }
}
