//! Graceful departure from a load balancer: whether one probes `/readyz`, and whether it is told that the node leaves.
//!
//! It knows no time limits of a stop; the caller of `App::leave` has them.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// A load balancer that probes less often than this is not waited for.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(15);

pub(crate) struct Leaving {
    epoch: Instant,
    /// The time of the last readiness probe, in milliseconds since the epoch; 0 before the first.
    probed_ms: AtomicU64,
    has_begun: AtomicBool,
}

impl Leaving {
    pub(crate) fn new() -> Self {
        Self {
            epoch: Instant::now(),
            probed_ms: AtomicU64::new(0),
            has_begun: AtomicBool::new(false),
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX).max(1)
    }

    /// Notes a readiness probe.
    pub(crate) fn probed(&self) {
        self.probed_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// From now on the node is not ready. Returns whether somebody probes it, and needs time to notice.
    pub(crate) fn begin(&self) -> bool {
        self.has_begun.store(true, Ordering::Relaxed);
        let probed = self.probed_ms.load(Ordering::Relaxed);
        probed != 0 && u128::from(self.now_ms() - probed) < PROBE_INTERVAL_MAX.as_millis()
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }
}
