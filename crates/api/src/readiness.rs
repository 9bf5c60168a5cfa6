//! Graceful departure from a load balancer: whether one probes `/readyz`, and whether it is told that the node leaves.
//!
//! It knows no time limits of a stop; the caller of `App::leave` has them.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// A load balancer that probes less often than this is not waited for.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(15);

pub(crate) struct Readiness {
    epoch: Instant,
    /// The time of the last readiness probe, in milliseconds since the epoch; 0 before the first.
    last_probe_ms: AtomicU64,
    is_shutting_down: AtomicBool,
}

impl Readiness {
    pub(crate) fn new() -> Self {
        Self {
            epoch: Instant::now(),
            last_probe_ms: AtomicU64::new(0),
            is_shutting_down: AtomicBool::new(false),
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX).max(1)
    }

    /// Notes a readiness probe.
    pub(crate) fn record_probe(&self) {
        self.last_probe_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// From now on the node is not ready. Returns whether somebody probes it, and needs time to notice.
    pub(crate) fn mark_not_ready(&self) -> bool {
        self.is_shutting_down.store(true, Ordering::Relaxed);
        let last_probe_ms = self.last_probe_ms.load(Ordering::Relaxed);
        last_probe_ms != 0
            && u128::from(self.now_ms() - last_probe_ms) < PROBE_INTERVAL_MAX.as_millis()
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.load(Ordering::Relaxed)
    }
}
