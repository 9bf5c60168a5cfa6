//! A monotonic clock based on `CLOCK_BOOTTIME`. Unlike `Instant`, it includes time during which the
//! machine was suspended, so that a suspend cannot extend a lease.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A point in time, measured since the machine booted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct BootInstant(Duration);

impl BootInstant {
    pub(crate) fn now() -> Self {
        let time = clock_gettime(ClockId::Boottime);
        Self(Duration::new(
            u64::try_from(time.tv_sec).unwrap_or_default(),
            u32::try_from(time.tv_nsec).unwrap_or_default(),
        ))
    }

    /// Returns the duration from this instant to `later`.
    pub(crate) fn until(self, later: Self) -> Duration {
        later.0.saturating_sub(self.0)
    }

    pub(crate) fn after(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time))
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.until(Self::now())
    }
}
