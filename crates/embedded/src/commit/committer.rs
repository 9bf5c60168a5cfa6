//! The handle to the *committer*, which is the thread that orders all writes and makes each group
//! of writes durable with a single sync (`worker.rs`). Callers queue their jobs and await the
//! replies.
//!
//! A job leaves the queue exactly once: either the committer dequeues it, or it is withdrawn after
//! a timeout or cancellation. The committer must not depend on engine internals, and it never reads
//! from disk for a batch whose headers were prefetched.
//!
//! A *bulk write* is a medium or large batch. It needs a `BulkPermit` before it is queued, which
//! bounds the work that a small write can have to wait for.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use kvstore_storage::{
    RejectionReason, StoreError, limits::COMMIT_WAIT_MS_MAX, metrics::CommitterMetrics,
};
use kvstore_types::{CommitHold, Outcome, RestoreBatch, RestoreOutcome};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    bulk_gate::permit::BulkPermit,
    job::{CommitterJob, CommitterTask, PendingRestore, PendingWrite},
    progress::CommitterProgress,
    queue::{EnqueueError, JobQueue},
    worker::CommitWorker,
};
use crate::{
    engine::{Engine, WriteProposal},
    expiry::store_clock::StoreClock,
    limits::CLOSE_MS_MAX,
};

/// The handle used to submit batches to the committer thread.
pub struct Committer {
    queue: Arc<JobQueue<CommitterJob>>,
    queue_wait: Duration,
    progress: Arc<CommitterProgress>,
    stopping: AtomicBool,
    /// Wakes the writes that wait outside the queue. `stopping` is cheaper to check.
    closed: CancellationToken,
    /// The number of batch items submitted to the engine since the last call to `take_written`.
    written: Arc<AtomicUsize>,
    /// The reason why the store has failed, or `None` while it is healthy.
    failure: watch::Receiver<Option<String>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    metrics: CommitterMetrics,
}

impl Committer {
    pub(crate) fn start<E: Engine>(
        engine: Arc<E>,
        time: Arc<StoreClock>,
    ) -> Result<Self, std::io::Error> {
        let queue = Arc::new(JobQueue::default());
        let progress = Arc::new(CommitterProgress::default());
        let written = Arc::new(AtomicUsize::new(0));
        let (failure_sender, failure) = watch::channel(None);
        let metrics = CommitterMetrics::default();
        let queue_wait = engine.time_limits().queue_wait;

        let worker = CommitWorker {
            engine,
            time,
            queue: Arc::clone(&queue),
            progress: Arc::clone(&progress),
            failure_sender,
            metrics: metrics.clone(),
            written: Arc::clone(&written),
        };
        let thread =
            std::thread::Builder::new().name("committer".into()).spawn(move || worker.run())?;

        Ok(Self {
            queue,
            queue_wait,
            progress,
            stopping: AtomicBool::new(false),
            closed: CancellationToken::new(),
            written,
            failure,
            thread: Mutex::new(Some(thread)),
            metrics,
        })
    }

    /// Queues a batch and waits for its outcome. A bulk write keeps its permit during the commit.
    pub(crate) async fn submit(
        &self,
        proposal: WriteProposal,
        permit: Option<Box<BulkPermit>>,
    ) -> Result<Outcome, StoreError> {
        let (reply, response) = oneshot::channel();
        let weight = proposal.weight();
        let queue_wait = permit.as_ref().map_or(self.queue_wait, |permit| permit.queue_wait);
        let hold = proposal.batch.take_hold();

        let job = CommitterJob::Write(PendingWrite { proposal, weight, permit, reply });
        self.enqueue_and_wait(job, hold, response, queue_wait).await?.outcome
    }

    /// Queues entries to restore and waits for the outcome.
    pub(crate) async fn submit_restore(
        &self,
        batch: Arc<RestoreBatch>,
    ) -> Result<RestoreOutcome, StoreError> {
        let (reply, response) = oneshot::channel();
        let job = CommitterJob::Restore(PendingRestore { batch, reply });
        self.enqueue_and_wait(job, None, response, self.queue_wait).await?
    }

    /// Queues a job and waits for its reply. The job is withdrawn if it is still queued after
    /// `queue_wait`. If the committer is delaying its next group for this job, `hold` ends that
    /// delay when it is dropped.
    async fn enqueue_and_wait<A>(
        &self,
        job: CommitterJob,
        hold: Option<CommitHold>,
        mut response: oneshot::Receiver<A>,
        queue_wait: Duration,
    ) -> Result<A, StoreError> {
        self.check_open()?;

        let mut queued_job = self.queue.push(job).map_err(|error| match error {
            EnqueueError::Full => StoreError::from(RejectionReason::WriteQueueFull),
            EnqueueError::Closed => self.rejection(),
        })?;
        // The job is queued, so the committer need not wait for it any longer.
        drop(hold);
        let _waiting = self.metrics.track_queued();

        if let Ok(received) = timeout(queue_wait, &mut response).await {
            queued_job.detach();
            return received.map_err(|_| committer_stopped());
        }

        let was_still_queued = queued_job.withdraw();
        if was_still_queued {
            return Err(RejectionReason::WriteQueueTimeout.into());
        }

        // The job has already left the queue, so it may still be applied.
        match timeout(Duration::from_millis(COMMIT_WAIT_MS_MAX), response).await {
            Ok(received) => received.map_err(|_| committer_stopped()),
            Err(_) => {
                Err(RejectionReason::WriteStalled
                    .outcome_unknown("the disk did not respond in time"))
            }
        }
    }

    fn check_open(&self) -> Result<(), StoreError> {
        if self.stopping.load(Ordering::Acquire) || self.failure.borrow().is_some() {
            Err(self.rejection())
        } else {
            Ok(())
        }
    }

    fn rejection(&self) -> StoreError {
        match self.failure() {
            Some(reason) => RejectionReason::StoreFailed.caused_by(reason),
            None => RejectionReason::ShuttingDown.into(),
        }
    }

    /// Queues a task to run on the committer thread, in order with the writes.
    pub fn submit_task(&self, task: CommitterTask) -> Result<(), EnqueueError> {
        self.queue.push(CommitterJob::Task(task))?.detach();
        // End any hold. The successor that the hold waits for may itself be waiting for this task,
        // for example if the task is a cluster's read barrier.
        self.queue.release();
        Ok(())
    }

    /// Returns the number of items written since the previous call.
    pub(crate) fn take_written(&self) -> usize {
        self.written.swap(0, Ordering::Relaxed)
    }

    /// Returns the reason why the store has failed, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Waits until the store fails, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.clone();
        if let Ok(current) = failure.wait_for(Option::is_some).await
            && let Some(reason) = &*current
        {
            return reason.clone();
        }

        // The committer shut down cleanly, so no failure will follow.
        std::future::pending().await
    }

    #[inline]
    pub(crate) fn progress(&self) -> &CommitterProgress {
        &self.progress
    }

    /// Rejects new jobs. The jobs that are already queued still run.
    pub fn close(&self) {
        self.stopping.store(true, Ordering::Release);
        self.queue.close();
        self.closed.cancel();
    }

    /// Like [`Self::close`], but also rejects the jobs that are already queued.
    pub fn reject_waiting(&self) {
        self.close();
        while let Some(job) = self.queue.next_if(|_| true) {
            job.reject(self.rejection());
        }
    }

    /// Waits until the committer is closed, and returns the error for a write that was not queued.
    pub(crate) async fn closed(&self) -> StoreError {
        self.closed.cancelled().await;
        self.rejection()
    }

    /// Rejects new batches, lets queued batches finish, and stops the thread.
    ///
    /// # Errors
    /// Fails if a job does not finish in time. The thread is then detached.
    pub(crate) async fn stop(&self) -> Result<(), StoreError> {
        self.close();

        let timeout_ms = if self.progress.is_stalled() { 0 } else { CLOSE_MS_MAX };
        let has_exited =
            timeout(Duration::from_millis(timeout_ms), self.thread_exit()).await.is_ok();
        if has_exited {
            return Ok(());
        }

        // Dropping the handle detaches the thread, so that `join` does not block on the stalled
        // job.
        drop(self.thread.lock().take());
        Err(RejectionReason::WriteStalled
            .outcome_unknown("a write that is in progress did not finish"))
    }

    /// Waits until the thread has exited, which drops the sender of the failure channel.
    async fn thread_exit(&self) {
        let mut failure = self.failure.clone();
        // No value matches, so the wait ends only when the channel closes.
        let _ = failure.wait_for(|_| false).await;
    }

    /// Blocking version of [`Self::stop`] without a timeout. Returns `false` if the thread was
    /// already detached or joined.
    pub(crate) fn join(&self) -> bool {
        self.close();
        let Some(thread) = self.thread.lock().take() else { return false };
        if thread.join().is_err() {
            tracing::error!("the committer panicked");
        }
        true
    }
}

/// Returns the error for a reply channel that has closed without a reply. A job that is rejected
/// while queued receives an explicit error, so the committer had already started this job.
fn committer_stopped() -> StoreError {
    RejectionReason::StoreFailed.outcome_unknown("the committer stopped")
}
