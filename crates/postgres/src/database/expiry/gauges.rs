//! Publishes the figures of a node's sweepers. A node that routes to Citus workers has one sweeper for
//! each shard.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use kvstore_storage::metrics;
use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct SweepGauges(Mutex<Vec<Weak<Mutex<Figures>>>>);

#[derive(Default, Clone, Copy)]
struct Figures {
    lag: Duration,
    record_bytes: u64,
}

/// One sweeper's part of the gauges, which counts until it is dropped.
pub(super) struct GaugeShare {
    gauges: Arc<SweepGauges>,
    figures: Arc<Mutex<Figures>>,
}

impl GaugeShare {
    pub(super) fn new(gauges: &Arc<SweepGauges>) -> Self {
        let figures = Arc::default();
        let mut all = gauges.0.lock();
        all.retain(|share| share.strong_count() > 0);
        all.push(Arc::downgrade(&figures));
        Self { gauges: Arc::clone(gauges), figures }
    }

    pub(super) fn publish_lag(&self, lag: Duration) {
        self.figures.lock().lag = lag;
        let longest = self.all().iter().map(|figures| figures.lag).max().unwrap_or_default();
        metrics::publish(vec![("reclaim_lag_seconds", longest.as_secs_f64())]);
    }

    #[expect(clippy::cast_precision_loss, reason = "the size is far below 2^53")]
    pub(super) fn publish_record_bytes(&self, bytes: u64) {
        self.figures.lock().record_bytes = bytes;
        let total: u64 = self.all().iter().map(|figures| figures.record_bytes).sum();
        metrics::publish(vec![("idempotency_bytes", total as f64)]);
    }

    fn all(&self) -> Vec<Figures> {
        self.gauges.0.lock().iter().filter_map(Weak::upgrade).map(|share| *share.lock()).collect()
    }
}
