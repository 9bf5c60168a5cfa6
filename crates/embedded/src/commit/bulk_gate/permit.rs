//! The permit that a bulk write holds from the [gate](super) until its commit has ended.
//!
//! Writes that wait in a lane time out only if the lane makes no progress, so the holder of a
//! permit reports its progress. The holder also waits while the engine is behind on flushes or
//! compactions, because the committer would otherwise have to sleep, which would delay all writes.

use std::{pin::pin, sync::Arc, time::Duration};

use kvstore_storage::WriteSize;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::semaphore::{BulkSemaphore, BulkShare};
use crate::tables::write_pressure::WritePressure;

/// How often a write checks a full buffer, because RocksDB provides no notification.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A prefetch counts as progress each time that it has run for this long.
const SLOW_READ_TIME: Duration = Duration::from_millis(500);

/// The permits for one size class.
pub(super) struct BulkLane {
    pub(crate) permits: BulkSemaphore,
    pub(super) last_progress: Mutex<Instant>,
    /// While the write rate is limited, the earliest time at which the next write may start.
    next_start: Mutex<Instant>,
    throttled: metrics::Counter,
}

impl BulkLane {
    pub(crate) fn new() -> Self {
        Self {
            permits: BulkSemaphore::default(),
            last_progress: Mutex::new(Instant::now()),
            next_start: Mutex::new(Instant::now()),
            throttled: metrics::counter!("kvstore_engine_throttled_writes_total"),
        }
    }
}

/// The right of one bulk write to proceed.
pub(crate) struct BulkPermit {
    pub(super) lane: Arc<BulkLane>,
    /// The part of the lane that this write occupies until the permit is dropped.
    pub(super) _share: BulkShare,
    pub(crate) size: WriteSize,
    /// The estimated work of the commit, in bytes. It includes an overhead for each item.
    pub(super) cost: u64,
    /// The size of the batch, which counts toward a limited write rate.
    pub(crate) bytes: u64,
    /// Throttling ends at this time, so that it cannot make the writes behind this one time out.
    pub(super) throttled_until: Instant,
    /// How long the write may still wait for the committer.
    pub(crate) queue_wait: Duration,
}

impl BulkPermit {
    /// Waits until the engine can absorb the write. `pressure` receives the cost of the write, and
    /// returns whether the engine has capacity for that many bytes.
    pub(crate) async fn throttle(&self, pressure: impl Fn(u64) -> WritePressure) {
        // Only the metric needs to know whether the write had to wait.
        let mut is_throttled = false;
        let mut current = pressure(self.cost);
        while current == WritePressure::Full && Instant::now() < self.throttled_until {
            is_throttled = true;
            sleep(POLL_INTERVAL).await;
            current = pressure(self.cost);
        }

        if let WritePressure::Limited(rate) = current {
            let start = self.take_time_slot(self.time_at_rate(rate));
            if start > Instant::now() {
                is_throttled = true;
                sleep_until(start).await;
            }
        }

        self.lane.throttled.increment(is_throttled.into());
    }

    /// Waits for the prefetch, which has its own time limit. A slow prefetch counts as progress, so
    /// that the writes behind it do not time out.
    pub(crate) async fn await_prefetch<T>(&self, prefetch: impl Future<Output = T>) -> T {
        let mut prefetch = pin!(prefetch);
        loop {
            match timeout(SLOW_READ_TIME, &mut prefetch).await {
                Ok(result) => return result,
                Err(_) => *self.lane.last_progress.lock() = Instant::now(),
            }
        }
    }

    /// Releases the permit after its write has been committed, and records that as progress.
    pub(crate) fn finish(self) {
        *self.lane.last_progress.lock() = Instant::now();
    }

    /// Returns the time that this write takes at a limited write rate.
    fn time_at_rate(&self, bytes_per_second: u64) -> Duration {
        Duration::from_micros(self.bytes * 1_000_000 / bytes_per_second.max(1))
    }

    /// Returns when this write may start, and delays the next write until `duration` after that.
    pub(super) fn take_time_slot(&self, duration: Duration) -> Instant {
        let mut next_start = self.lane.next_start.lock();
        let latest_start = self.throttled_until;
        let start = (*next_start).min(latest_start).max(Instant::now());
        *next_start = start + duration;
        start
    }
}
