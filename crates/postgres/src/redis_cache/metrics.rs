//! Metric handles of the cache, which are looked up only once. [The protocol](super) describes the
//! fence and its epoch.

use metrics::{Counter, Gauge, counter, gauge};

/// The state of the cache. The discriminants are the values of the gauge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CacheState {
    /// Redis is unavailable, so all reads go to the backing store.
    Off = 0,
    /// Redis is available but the fence is closed, so all reads go to the backing store.
    FenceClosed = 1,
    /// Reads are served from the cache.
    On = 2,
}

impl CacheState {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::FenceClosed => "closed",
            Self::On => "on",
        }
    }
}

#[derive(Clone)]
pub(super) struct CacheMetrics {
    pub(super) hits: Counter,
    pub(super) misses: Counter,
    pub(super) bypassed: Counter,
    /// Entries that were added to Redis after a read of the backing store.
    pub(super) fills: Counter,
    pub(super) fills_rejected: Counter,
    pub(super) errors: Counter,
    /// Hits that were compared with the backing store.
    pub(super) audited_hits: Counter,
    /// Audited hits that differed from the backing store, which indicates a bug.
    pub(super) mismatches: Counter,
    /// The number of times that this node has closed the fence.
    pub(super) closings: Counter,
    epoch: Gauge,
    state: Gauge,
}

impl Default for CacheMetrics {
    fn default() -> Self {
        Self {
            hits: counter!("kvstore_cache_hits_total"),
            misses: counter!("kvstore_cache_misses_total"),
            bypassed: counter!("kvstore_cache_bypassed_total"),
            fills: counter!("kvstore_cache_fills_total"),
            fills_rejected: counter!("kvstore_cache_fills_refused_total"),
            errors: counter!("kvstore_cache_errors_total"),
            audited_hits: counter!("kvstore_cache_compared_total"),
            mismatches: counter!("kvstore_cache_mismatches_total"),
            closings: counter!("kvstore_cache_closings_total"),
            epoch: gauge!("kvstore_cache_epoch"),
            state: gauge!("kvstore_cache_state"),
        }
    }
}

impl CacheMetrics {
    /// Returns no-op metrics for a node without a cache.
    pub(super) fn none() -> Self {
        Self {
            hits: Counter::noop(),
            misses: Counter::noop(),
            bypassed: Counter::noop(),
            fills: Counter::noop(),
            fills_rejected: Counter::noop(),
            errors: Counter::noop(),
            audited_hits: Counter::noop(),
            mismatches: Counter::noop(),
            closings: Counter::noop(),
            epoch: Gauge::noop(),
            state: Gauge::noop(),
        }
    }

    pub(super) fn set_state(&self, state: CacheState) {
        self.state.set(f64::from(state as u8));
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "the epoch only increases by two per outage, so it stays small"
    )]
    pub(super) fn set_epoch(&self, epoch: u64) {
        self.epoch.set(epoch as f64);
    }
}
