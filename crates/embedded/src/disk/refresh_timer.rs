//! Decides when a cached measurement is too old, and lets only one of several threads refresh it.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Instant,
};

/// How long a measurement is cached.
const CACHE_MS: u64 = 100;
/// The value of `refreshed_at_ms` before the first measurement.
const NEVER: u64 = 0;

pub(super) struct RefreshTimer {
    started: Instant,
    /// The time of the last refresh, as returned by [`Self::now_ms`], or [`NEVER`].
    pub(super) refreshed_at_ms: AtomicU64,
}

impl RefreshTimer {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), refreshed_at_ms: AtomicU64::new(NEVER) }
    }

    /// Returns `true` if the measurement is too old and the caller is the one who must refresh it.
    pub(super) fn claim_refresh(&self) -> bool {
        let now_ms = self.now_ms();
        let last_ms = self.refreshed_at_ms.load(Ordering::Relaxed);
        let is_fresh = last_ms != NEVER && now_ms.saturating_sub(last_ms) < CACHE_MS;
        if is_fresh {
            return false;
        }

        self.refreshed_at_ms
            .compare_exchange(last_ms, now_ms, Ordering::AcqRel, Ordering::Relaxed)
            .is_ok()
    }

    /// Returns the milliseconds since `started`. They count from 1, so they are never [`NEVER`].
    fn now_ms(&self) -> u64 {
        let elapsed_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        elapsed_ms.saturating_add(1)
    }
}
