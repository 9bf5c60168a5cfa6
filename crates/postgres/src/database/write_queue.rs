//! Group commit for PostgreSQL. Queued batches are combined into groups, and a few groups are in
//! flight at a time.
//!
//! `write_scheduler.rs` decides which batches form a group. This module contains no SQL.
//!
//! A batch *has a successor* if its caller expects to write again right after the commit. The group
//! of such a batch gets a *hold* (`CommitHold`), which lasts until the callers have released it or
//! a short time has passed. Batches with successors wait for all holds, so that they share a
//! commit.
//!
//! For example, two callers keep writing one busy key each. When the first caller's group has
//! committed, a new batch of the second caller waits in `postponed`. The first caller's next batch
//! then arrives and releases the hold, and both batches can start as one group.
//!
//! Each queued batch also has a *claim*, which is decided once. Either a group takes the batch, or
//! its caller withdraws it. A withdrawn batch is therefore never applied.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use kvstore_storage::{
    CacheWriteGuard, RejectionReason, StoreError, hold_time,
    limits::{COMMIT_WAIT_MS_MAX, QUEUE_BATCHES_MAX},
    metrics::CommitterMetrics,
};
use kvstore_types::{CommitHold, WriteBatch};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::{Id, JoinError, JoinHandle, JoinSet},
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    limits::DATABASE_CLOSE_MS_MAX,
    shared::PostgresState,
    write_group::{self, BatchResult, GroupedBatch},
    write_scheduler::{QueuedWrite, RunningGroup, WriteScheduler},
};
use crate::{
    boot_instant::BootInstant,
    queued_write::{WithdrawOnDrop, WriteClaim},
};

/// The interval at which withdrawn batches are removed from the queue.
const WITHDRAWN_SWEEP_INTERVAL: Duration = Duration::from_millis(100);

struct QueuedBatch {
    write: GroupedBatch,
    claim: Arc<WriteClaim>,
    _permit: OwnedSemaphorePermit,
}

impl QueuedWrite for QueuedBatch {
    fn batch(&self) -> &Arc<WriteBatch> {
        &self.write.batch
    }

    fn claim(&self) -> &WriteClaim {
        &self.claim
    }
}

pub(super) struct WriteQueue {
    jobs: mpsc::UnboundedSender<QueuedBatch>,
    /// One permit for each batch that may be queued.
    permits: Arc<Semaphore>,
    is_stopping: AtomicBool,
    /// Makes the callers withdraw their queued batches.
    rejecting: CancellationToken,
    stop: Mutex<Option<oneshot::Sender<()>>>,
    worker: tokio::sync::Mutex<Option<JoinHandle<()>>>,
    write_max: Duration,
    queue_wait: Duration,
    metrics: CommitterMetrics,
}

impl WriteQueue {
    pub(super) fn start(shared: Arc<PostgresState>, write_max: Duration) -> Self {
        let (jobs, received) = mpsc::unbounded_channel();
        let (stop, stopped) = oneshot::channel();
        let metrics = CommitterMetrics::default();
        let queue_wait = shared.pool.time_limits.queue_wait;

        let worker = WriteQueueWorker {
            scheduler: WriteScheduler::new(shared.pool.capacity()),
            shared,
            jobs: received,
            running: JoinSet::new(),
            in_flight: HashMap::new(),
            holds: JoinSet::new(),
            postponed: Vec::new(),
            metrics: metrics.clone(),
        };

        Self {
            jobs,
            permits: Arc::new(Semaphore::new(QUEUE_BATCHES_MAX)),
            is_stopping: AtomicBool::new(false),
            rejecting: CancellationToken::new(),
            stop: Mutex::new(Some(stop)),
            worker: tokio::sync::Mutex::new(Some(tokio::spawn(worker.run(stopped)))),
            write_max,
            queue_wait,
            metrics,
        }
    }

    /// Queues a batch and waits for its outcome.
    pub(super) async fn submit(
        &self,
        batch: Arc<WriteBatch>,
        guard: Option<Box<dyn CacheWriteGuard>>,
    ) -> BatchResult {
        if self.is_stopping() {
            return Err(RejectionReason::ShuttingDown.into());
        }

        let permit = Arc::clone(&self.permits)
            .try_acquire_owned()
            .map_err(|_| RejectionReason::WriteQueueFull)?;

        let claim = Arc::new(WriteClaim::default());
        let (reply, receiver) = oneshot::channel();
        let pending = QueuedBatch {
            write: GroupedBatch {
                batch,
                reply,
                deadline: BootInstant::now().after(self.write_max),
                guard,
            },
            claim: Arc::clone(&claim),
            _permit: permit,
        };

        self.jobs.send(pending).map_err(|_| RejectionReason::ShuttingDown)?;
        self.metrics.adjust_queue_len(1.0);

        let withdraw = WithdrawOnDrop { claim, metrics: &self.metrics };
        wait(receiver, &withdraw.claim, self.queue_wait, &self.rejecting).await
    }

    /// Rejects new batches, and those that are still queued.
    pub(super) fn reject_waiting(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.rejecting.cancel();
    }

    pub(super) const fn write_max(&self) -> Duration {
        self.write_max
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Rejects new batches and waits a limited time for those that are already queued.
    pub(super) async fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        drop(self.stop.lock().take());

        let Some(worker) = self.worker.lock().await.take() else { return };
        let abort = worker.abort_handle();
        match timeout(Duration::from_millis(DATABASE_CLOSE_MS_MAX), worker).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => tracing::error!("the write queue task panicked"),
            // This node's graceful shutdown has already reported an unknown outcome to the callers,
            // or is about to.
            Err(_) => abort.abort(),
        }
    }
}

/// Waits for a batch's result. After `queue_wait` or at shutdown, the batch is withdrawn. If a
/// group has already claimed the batch, it may still commit, so the wait continues.
async fn wait(
    mut receiver: oneshot::Receiver<BatchResult>,
    claim: &WriteClaim,
    queue_wait: Duration,
    rejecting: &CancellationToken,
) -> BatchResult {
    let reason = tokio::select! {
        biased;
        result = &mut receiver => return result.unwrap_or_else(|_| Err(channel_closed_error(claim))),
        () = sleep(queue_wait) => RejectionReason::WriteQueueTimeout,
        () = rejecting.cancelled() => RejectionReason::ShuttingDown,
    };
    let is_withdrawn = claim.withdraw();
    if is_withdrawn {
        return Err(reason.into());
    }

    match timeout(Duration::from_millis(COMMIT_WAIT_MS_MAX), receiver).await {
        Ok(result) => result.unwrap_or_else(|_| Err(channel_closed_error(claim))),
        Err(_) => Err(RejectionReason::DatabaseUnavailable
            .outcome_unknown("the database did not respond in time")),
    }
}

/// Returns the error for a batch whose result channel was dropped.
fn channel_closed_error(claim: &WriteClaim) -> StoreError {
    if claim.is_taken() {
        RejectionReason::StoreFailed.outcome_unknown("the write task exited unexpectedly")
    } else {
        RejectionReason::ShuttingDown.into()
    }
}

/// A finished group whose hold may not have ended yet.
struct HeldGroup {
    commit_time: Duration,
    /// A channel that closes when the hold ends.
    released: oneshot::Receiver<()>,
}

/// The state of the task that forms and starts groups.
struct WriteQueueWorker {
    shared: Arc<PostgresState>,
    jobs: mpsc::UnboundedReceiver<QueuedBatch>,
    scheduler: WriteScheduler<QueuedBatch>,
    /// One task for each group in flight.
    running: JoinSet<Option<HeldGroup>>,
    in_flight: HashMap<Id, RunningGroup>,
    /// One task for each hold, which ends with it.
    holds: JoinSet<()>,
    /// The batches of busy keys that wait for the holds, so that they share one commit. Other batches
    /// do not wait, because the database can commit them at the same time.
    postponed: Vec<QueuedBatch>,
    metrics: CommitterMetrics,
}

impl WriteQueueWorker {
    async fn run(mut self, mut stopped: oneshot::Receiver<()>) {
        let mut is_stopped = false;
        let mut sweep_timer = interval(WITHDRAWN_SWEEP_INTERVAL);
        sweep_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            self.start_groups();
            if is_stopped && self.is_drained() {
                return;
            }

            tokio::select! {
                Some(finished) = self.running.join_next_with_id() => self.finish_group(finished),
                Some(_) = self.holds.join_next() => {}
                // A closed and empty channel is always ready, which would make this loop spin.
                received = self.jobs.recv(), if !self.jobs.is_closed() || !self.jobs.is_empty() => {
                    if let Some(queued) = received {
                        self.receive(queued);
                    }
                    while let Ok(queued) = self.jobs.try_recv() {
                        self.receive(queued);
                    }
                }
                // Remove withdrawn batches periodically. If the database stalls, they would
                // otherwise stay queued and hold memory that no longer counts against any budget.
                _ = sweep_timer.tick(), if !self.scheduler.is_empty() => self.scheduler.remove_withdrawn(),
                _ = &mut stopped, if !is_stopped => {
                    is_stopped = true;
                    self.jobs.close();
                }
            }
        }
    }

    /// Returns whether no batch is queued or in flight.
    fn is_drained(&self) -> bool {
        self.scheduler.is_empty()
            && self.running.is_empty()
            && self.postponed.is_empty()
            && self.jobs.is_empty()
    }

    /// Starts to wait for a finished group's hold, if it has one, and releases the group's keys.
    fn finish_group(&mut self, finished: Result<(Id, Option<HeldGroup>), JoinError>) {
        let id = match finished {
            Ok((id, None)) => id,
            Ok((id, Some(HeldGroup { commit_time, released }))) => {
                let released = timeout(hold_time(commit_time), released);
                self.holds.spawn(async { drop(released.await) });
                id
            }
            // The task has dropped the result channels, so the callers receive an unknown outcome.
            Err(error) => {
                tracing::error!("a commit group task panicked");
                error.id()
            }
        };

        if let Some(group) = self.in_flight.remove(&id) {
            self.scheduler.finish(&group);
        }
    }

    fn receive(&mut self, queued: QueuedBatch) {
        if queued.batch().has_successor() {
            // The batch may carry the hold of its predecessor's group. Release that hold, because
            // the write that it was waiting for has now arrived.
            drop(queued.batch().take_hold());
            self.postponed.push(queued);
        } else {
            self.scheduler.push(queued);
        }
    }

    fn start_groups(&mut self) {
        if self.holds.is_empty() {
            for queued in self.postponed.drain(..) {
                self.scheduler.push(queued);
            }
        }

        while let Some((running, group)) = self.scheduler.next_group() {
            self.metrics.record_group(group.len());
            let id = self.spawn_group(group);
            self.in_flight.insert(id, running);
        }
    }

    /// Spawns the task that writes a group, and returns the task's ID.
    fn spawn_group(&mut self, group: Vec<QueuedBatch>) -> Id {
        let released = attach_hold(&group);
        let group = group.into_iter().map(|queued| queued.write).collect();
        let shared = Arc::clone(&self.shared);

        let task = self.running.spawn(async move {
            let started = Instant::now();
            write_group::write(&shared, group).await;
            released.map(|released| HeldGroup { commit_time: started.elapsed(), released })
        });
        task.id()
    }
}

/// Gives all batches of a group one hold if any of them has a successor. Returns a channel that
/// closes when the hold ends.
fn attach_hold(group: &[QueuedBatch]) -> Option<oneshot::Receiver<()>> {
    if !group.iter().any(|queued| queued.batch().has_successor()) {
        return None;
    }

    let (guard, released) = oneshot::channel();
    let hold = CommitHold::new(guard);
    for queued in group {
        queued.batch().set_hold(&hold);
    }
    Some(released)
}
