//! Bounds the bulk work in progress, so that a small write waits for about one large batch at most.
//! Small writes skip the gate.
//!
//! A *bulk write* is a medium or large batch. The two sizes wait in separate *lanes*, in the order
//! of their [`BulkRank`]. Each lane hands out permits (`permit.rs`) until the total cost of its
//! writes would fill one commit group. The wait fails once the lane has made no progress for
//! `queue_wait`, or after `BULK_QUEUE_WAITS_MAX` times that duration in total.
//!
//! A write already has its body and its key locks when it takes a permit. A holder therefore never
//! waits for another write, which rules out a deadlock. Applying a Raft entry needs no permit.

pub(crate) mod permit;
mod semaphore;

use std::{sync::Arc, time::Duration};

use kvstore_storage::{
    BulkRank, RejectionReason, StoreError, WriteSize, metrics::CommitterMetrics,
};
use kvstore_types::WriteBatch;
use tokio::time::{Instant, timeout_at};

use self::permit::{BulkLane, BulkPermit};
use crate::limits::BULK_QUEUE_WAITS_MAX;

pub(crate) struct BulkGate {
    medium: Arc<BulkLane>,
    large: Arc<BulkLane>,
    queue_wait: Duration,
    metrics: CommitterMetrics,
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

    async fn acquire(
        &self,
        size: WriteSize,
        batch: &WriteBatch,
        bytes: usize,
    ) -> Result<Box<BulkPermit>, StoreError> {
        let lane = if size == WriteSize::Large { &self.large } else { &self.medium };
        let arrival = Instant::now();
        let _waiting = self.metrics.track_queued();

        let cost = WriteSize::cost(batch, bytes);
        let mut acquiring = lane.permits.request(BulkRank::new(batch, bytes), cost);
        let share = loop {
            if let Ok(granted) =
                timeout_at(self.current_deadline(lane, arrival), &mut acquiring).await
            {
                break granted.map_err(|_| RejectionReason::WriteQueueTimeout)?;
            }

            // Progress in the lane may have extended the deadline during the wait.
            if Instant::now() >= self.current_deadline(lane, arrival) {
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
            queue_wait: self
                .current_deadline(lane, arrival)
                .saturating_duration_since(Instant::now()),
        }))
    }

    fn current_deadline(&self, lane: &BulkLane, arrival: Instant) -> Instant {
        self.deadline(arrival, *lane.last_progress.lock())
    }

    /// The time limit starts again whenever an earlier write of the lane makes progress, so that
    /// waiting for a turn fails quickly only if the committer is stalled.
    fn deadline(&self, arrival: Instant, last_progress: Instant) -> Instant {
        let total_limit = arrival + self.queue_wait * BULK_QUEUE_WAITS_MAX;
        let stalled_since = arrival.max(last_progress);
        total_limit.min(stalled_since + self.queue_wait)
    }
}

#[cfg(test)]
mod tests;
