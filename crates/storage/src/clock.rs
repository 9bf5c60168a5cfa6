//! The clock that proposes stamps. It is injected, so that tests own time; safety never rests on it.

use std::{
    sync::atomic::{AtomicI64, Ordering},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use kvstore_types::Timestamp;
use rustix::time::{ClockId, clock_gettime};

/// Gives proposal times.
pub trait Clock: Send + Sync + 'static {
    /// The time now, counted without jumps.
    fn now(&self) -> Timestamp;

    /// What the machine's clock shows, which may have been set ahead or back.
    fn wall(&self) -> Timestamp {
        self.now()
    }

    /// Moves what [`Self::now`] counts by so many microseconds, where it counts by itself.
    fn correct(&self, _micros: i64) {}
}

/// The machine's clock as it was at the start, carried on by the monotonic clock that counts sleep too.
#[derive(Debug)]
pub struct SystemClock {
    /// What is added to the monotonic clock's microseconds.
    offset: AtomicI64,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { offset: AtomicI64::new(wall_micros().saturating_sub(boot_clock_micros())) }
    }
}

/// Microseconds since the machine was started, sleep included.
fn boot_clock_micros() -> i64 {
    let since_boot = clock_gettime(ClockId::Boottime);
    since_boot.tv_sec.saturating_mul(1_000_000).saturating_add(since_boot.tv_nsec / 1_000)
}

#[expect(clippy::disallowed_methods, reason = "the one place where the wall clock is read")]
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

/// A clock that stands until it is moved: for tests.
#[derive(Debug, Default)]
pub struct ManualClock(AtomicI64);

impl ManualClock {
    #[must_use]
    pub const fn at(time: Timestamp) -> Self {
        Self(AtomicI64::new(time.as_micros()))
    }

    /// Sets the time, also back.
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
