//! Bounds the bulk work in progress, so that a small write waits for about one large batch at most.
//! Small writes skip the gate.
//!
//! A bulk write takes one permit, in the order of its [`BulkRank`], and keeps it until its
//! commit has ended. It has its body and its key locks by then. A holder therefore waits only for
//! reads and for the committer, which rules out a deadlock. Applying a Raft entry needs no permit.
//!
//! While background work is behind, a holder also waits for the engine. That keeps the engine below
//! the limits at which the committer sleeps, which would delay all writes.
//!
//! Medium and large writes wait in separate *lanes*. Each lane admits writes until their total cost
//! would fill one commit group. A bulk write uses the gate as follows:
//!
//! 1. `enter` waits for the permit. The wait fails once the lane has made no progress for
//!    `queue_wait`, or after `BULK_QUEUE_WAITS_MAX` times that duration in total.
//! 2. `during` wraps the *prefetch*, which reads the current state of the write's keys. A batch
//!    with patches enters the gate again after its prefetch.
//! 3. `throttle` waits while the engine is behind on flushes or compactions.
//! 4. The committer calls `finish` after the commit, which counts as progress of the lane.

use std::{pin::pin, sync::Arc, time::Duration};

use kvstore_storage::{
    BulkRank, RejectionReason, StoreError, WriteSize, metrics::CommitterMetrics,
};
use kvstore_types::WriteBatch;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::bulk_semaphore::{BulkSemaphore, BulkShare};
use crate::{engine::write_pressure::WritePressure, limits::BULK_QUEUE_WAITS_MAX};

/// How often a write checks a full buffer, because RocksDB provides no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A prefetch counts as progress each time that it has run for this long.
const SLOW_READ_TIME: Duration = Duration::from_millis(500);

pub(crate) struct BulkGate {
    medium: Arc<BulkLane>,
    large: Arc<BulkLane>,
    queue_wait: Duration,
    metrics: CommitterMetrics,
}

/// The permits for one size class.
struct BulkLane {
    permits: BulkSemaphore,
    last_progress: Mutex<Instant>,
    /// While the write rate is limited, the earliest time at which the next write may start.
    next_start: Mutex<Instant>,
    throttled: metrics::Counter,
}

impl BulkLane {
    fn new() -> Self {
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
    lane: Arc<BulkLane>,
    _share: BulkShare,
    pub(super) size: WriteSize,
    /// The estimated work of the commit, in bytes. It includes an overhead for each item.
    cost: u64,
    /// The size of the batch, which counts toward a limited write rate.
    bytes: u64,
    /// Throttling ends at this time, so that it cannot make the writes behind this one time out.
    throttled_until: Instant,
    /// How long the write may still wait for the committer.
    pub(super) queue_wait: Duration,
}

impl BulkGate {
    pub(crate) fn new(queue_wait: Duration) -> Self {
        Self {
            medium: Arc::new(BulkLane::new()),
            large: Arc::new(BulkLane::new()),
            queue_wait,
            metrics: CommitterMetrics::default(),
        }
    }

    /// Waits for the permit of a batch that weighs `bytes`. A small write needs none.
    #[inline]
    pub(crate) async fn enter(
        &self,
        batch: &WriteBatch,
        bytes: usize,
    ) -> Result<Option<Box<BulkPermit>>, StoreError> {
        match WriteSize::of(batch, bytes) {
            WriteSize::Small => Ok(None),
            size => Box::pin(self.acquire(size, batch, bytes)).await.map(Some),
        }
    }

    /// The time limit starts again whenever an earlier write of the lane makes progress, so that
    /// waiting for a turn fails quickly only if the committer is stalled.
    fn deadline(&self, arrival: Instant, last_progress: Instant) -> Instant {
        let total_limit = arrival + self.queue_wait * BULK_QUEUE_WAITS_MAX;
        let stalled_since = arrival.max(last_progress);
        total_limit.min(stalled_since + self.queue_wait)
    }

    async fn acquire(
        &self,
        size: WriteSize,
        batch: &WriteBatch,
        bytes: usize,
    ) -> Result<Box<BulkPermit>, StoreError> {
        let lane = if size == WriteSize::Large { &self.large } else { &self.medium };
        let arrival = Instant::now();
        let _waiting = self.metrics.track_queued();
        let deadline = || self.deadline(arrival, *lane.last_progress.lock());

        let cost = WriteSize::cost(batch, bytes);
        let mut acquiring = lane.permits.request(BulkRank::new(batch, bytes), cost);
        let share = loop {
            if let Ok(granted) = timeout_at(deadline(), &mut acquiring).await {
                break granted.map_err(|_| RejectionReason::WriteQueueTimeout)?;
            }

            // Progress in the lane may have extended the deadline during the wait.
            if Instant::now() >= deadline() {
                return Err(RejectionReason::WriteQueueTimeout.into());
            }
        };

        Ok(Box::new(BulkPermit {
            lane: Arc::clone(lane),
            _share: share,
            size,
            cost: cost as u64,
            bytes: bytes as u64,
            throttled_until: arrival + self.queue_wait / 2,
            queue_wait: deadline().saturating_duration_since(Instant::now()),
        }))
    }
}

impl BulkPermit {
    /// Waits until the engine can absorb the write. `pressure` receives the cost of the write, and
    /// returns whether the engine has capacity for that many bytes.
    pub(crate) async fn throttle(&self, pressure: impl Fn(u64) -> WritePressure) {
        let mut is_throttled = false;
        let mut current = pressure(self.cost);
        while current == WritePressure::Full && Instant::now() < self.throttled_until {
            is_throttled = true;
            sleep(POLL_INTERVAL).await;
            current = pressure(self.cost);
        }

        if let WritePressure::Limited(rate) = current {
            let start = self.reserve(self.time_at_rate(rate));
            if start > Instant::now() {
                is_throttled = true;
                sleep_until(start).await;
            }
        }

        self.lane.throttled.increment(is_throttled.into());
    }

    /// Waits for the write's prefetch. A slow prefetch counts as progress, so that the writes
    /// behind this one do not time out. The reads have a separate time limit.
    pub(crate) async fn during<T>(&self, prefetch: impl Future<Output = T>) -> T {
        let mut prefetch = pin!(prefetch);
        loop {
            match timeout(SLOW_READ_TIME, &mut prefetch).await {
                Ok(result) => return result,
                Err(_) => *self.lane.last_progress.lock() = Instant::now(),
            }
        }
    }

    /// Releases the permit after its write has been committed.
    pub(super) fn finish(self) {
        *self.lane.last_progress.lock() = Instant::now();
    }

    /// Returns the time that this write takes at a limited write rate.
    fn time_at_rate(&self, bytes_per_second: u64) -> Duration {
        Duration::from_micros(self.bytes * 1_000_000 / bytes_per_second.max(1))
    }

    /// Returns when this write may start, and delays the next write until `duration` after that.
    /// The write starts at the lane's `next_start`, or at the end of its own throttling if that is
    /// earlier. If that time has passed, the write starts now.
    fn reserve(&self, duration: Duration) -> Instant {
        let mut next_start = self.lane.next_start.lock();
        let turn = (*next_start).min(self.throttled_until);
        let start = turn.max(Instant::now());
        *next_start = start + duration;
        start
    }
}

#[cfg(test)]
mod tests;
