//! The entry point for writes to PostgreSQL. It queues each batch for `dispatcher.rs`, which
//! commits the batches in groups, and waits for the result. Until a group takes the batch, its
//! caller can still withdraw it (`claim.rs`).

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use kvstore_storage::{
    CacheWriteGuard, RejectionReason, StoreError,
    limits::{COMMIT_WAIT_MS_MAX, QUEUE_BATCHES_MAX},
    metrics::CommitterMetrics,
};
use kvstore_types::WriteBatch;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    claim::{WithdrawOnDrop, WriteClaim},
    dispatcher::GroupDispatcher,
    group::{BatchReply, BatchResult, GroupWriter, GroupedBatch},
    key_locks::KeyLocks,
    scheduler::QueuedWrite,
};
use crate::{
    boot_instant::BootInstant,
    database::{limits::DATABASE_CLOSE_MS_MAX, pool::ConnectionPool},
};

/// A batch on its way from the queue to a commit group.
pub(super) struct QueuedBatch {
    pub(super) write: GroupedBatch,
    pub(super) claim: Arc<WriteClaim>,
    pub(super) _permit: OwnedSemaphorePermit,
}

impl QueuedWrite for QueuedBatch {
    fn batch(&self) -> &Arc<WriteBatch> {
        &self.write.batch
    }

    fn claim(&self) -> &WriteClaim {
        &self.claim
    }
}

pub(crate) struct WriteQueue {
    batches: mpsc::UnboundedSender<QueuedBatch>,
    /// One permit for each batch that may be queued.
    permits: Arc<Semaphore>,
    key_locks: Arc<KeyLocks>,
    is_stopping: AtomicBool,
    /// Makes the callers withdraw their queued batches.
    rejecting: CancellationToken,
    /// Dropping this sender tells the dispatcher to exit once its batches have finished.
    stop: Mutex<Option<oneshot::Sender<()>>>,
    dispatcher: tokio::sync::Mutex<Option<JoinHandle<()>>>,
    write_max: Duration,
    queue_wait: Duration,
    metrics: CommitterMetrics,
}

impl WriteQueue {
    pub(crate) fn start(
        writer: GroupWriter,
        pool: &ConnectionPool,
        key_locks: &Arc<KeyLocks>,
        write_max: Duration,
    ) -> Self {
        let (batches, received) = mpsc::unbounded_channel();
        let (stop, stopped) = oneshot::channel();
        let metrics = CommitterMetrics::default();
        let queue_wait = pool.time_limits().queue_wait;
        let dispatcher = GroupDispatcher::new(writer, pool, received, metrics.clone());

        Self {
            batches,
            permits: Arc::new(Semaphore::new(QUEUE_BATCHES_MAX)),
            key_locks: Arc::clone(key_locks),
            is_stopping: AtomicBool::new(false),
            rejecting: CancellationToken::new(),
            stop: Mutex::new(Some(stop)),
            dispatcher: tokio::sync::Mutex::new(Some(tokio::spawn(dispatcher.run(stopped)))),
            write_max,
            queue_wait,
            metrics,
        }
    }

    /// Queues a batch and waits for its outcome.
    pub(crate) async fn submit(
        &self,
        batch: Arc<WriteBatch>,
        mut guard: Option<Box<dyn CacheWriteGuard>>,
    ) -> BatchResult {
        let deadline = BootInstant::now().after(self.write_max);
        let mut has_waited_for_locks = false;

        loop {
            let (reply, receiver) = oneshot::channel();
            let batch = Arc::clone(&batch);
            let write = GroupedBatch { batch, reply, deadline, guard, has_waited_for_locks };

            match self.queue_and_wait(write, receiver).await? {
                BatchReply::Finished(result) => return result,
                BatchReply::Locked { locks, guard: returned_guard } => {
                    let released = Box::pin(self.key_locks.wait_for_release(&locks));
                    self.rejecting.run_until_cancelled(released).await;
                    guard = returned_guard;
                    has_waited_for_locks = true;
                }
            }
        }
    }

    async fn queue_and_wait(
        &self,
        write: GroupedBatch,
        receiver: oneshot::Receiver<BatchReply>,
    ) -> Result<BatchReply, StoreError> {
        if self.is_stopping() {
            return Err(RejectionReason::ShuttingDown.into());
        }

        let permit = Arc::clone(&self.permits)
            .try_acquire_owned()
            .map_err(|_| RejectionReason::WriteQueueFull)?;

        let claim = Arc::new(WriteClaim::default());
        let pending = QueuedBatch { write, claim: Arc::clone(&claim), _permit: permit };
        self.batches.send(pending).map_err(|_| RejectionReason::ShuttingDown)?;
        self.metrics.adjust_queue_len(1.0);

        let withdraw = WithdrawOnDrop { claim, metrics: &self.metrics };
        wait(receiver, &withdraw.claim, self.queue_wait, &self.rejecting).await
    }

    /// Rejects new batches, and those that are still queued.
    pub(crate) fn reject_waiting(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.rejecting.cancel();
    }

    pub(crate) const fn write_max(&self) -> Duration {
        self.write_max
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Rejects new batches and waits a limited time for those that are already queued.
    pub(crate) async fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        drop(self.stop.lock().take());

        let Some(dispatcher) = self.dispatcher.lock().await.take() else { return };
        let abort = dispatcher.abort_handle();
        match timeout(Duration::from_millis(DATABASE_CLOSE_MS_MAX), dispatcher).await {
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
    mut receiver: oneshot::Receiver<BatchReply>,
    claim: &WriteClaim,
    queue_wait: Duration,
    rejecting: &CancellationToken,
) -> Result<BatchReply, StoreError> {
    let reason = tokio::select! {
        biased;
        result = &mut receiver => return result.map_err(|_| channel_closed_error(claim)),
        () = sleep(queue_wait) => RejectionReason::WriteQueueTimeout,
        () = rejecting.cancelled() => RejectionReason::ShuttingDown,
    };
    let is_withdrawn = claim.withdraw();
    if is_withdrawn {
        return Err(reason.into());
    }

    match timeout(Duration::from_millis(COMMIT_WAIT_MS_MAX), receiver).await {
        Ok(result) => result.map_err(|_| channel_closed_error(claim)),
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
