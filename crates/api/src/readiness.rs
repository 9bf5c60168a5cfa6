//! Tracks whether a load balancer is probing `/readyz` and whether the node has reported that it is
//! shutting down.
//!
//! The caller of `HttpApp::mark_not_ready` is responsible for the shutdown deadlines.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// Shutdown does not wait for a load balancer whose last probe is older than this.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(15);

pub(crate) struct ReadinessTracker {
    epoch: Instant,
    /// The time of the last readiness probe in milliseconds since `epoch`, or 0 if there has been
    /// none.
    last_probe_ms: AtomicU64,
    is_shutting_down: AtomicBool,
}

impl ReadinessTracker {
    pub(crate) fn new() -> Self {
        Self {
            epoch: Instant::now(),
            last_probe_ms: AtomicU64::new(0),
            is_shutting_down: AtomicBool::new(false),
        }
    }

    /// Returns the milliseconds since `epoch`, but at least 1 because 0 stands for no probe.
    fn now_ms(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX).max(1)
    }

    /// Records a readiness probe.
    pub(crate) fn record_probe(&self) {
        self.last_probe_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Marks the node as not ready. Returns whether a load balancer probed it recently and
    /// therefore needs time to notice.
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
