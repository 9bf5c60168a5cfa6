//! The committer is the thread that orders all writes and makes each group of writes durable with a
//! single sync.
//!
//! It drains its queue into a group, has the engine evaluate and write the group, and then replies
//! to every waiter. A batch leaves the queue exactly once: either the committer dequeues it, or it
//! is withdrawn after a timeout or cancellation. The committer must not depend on engine internals,
//! and it never reads from disk for a batch whose headers were prefetched.
//!
//! A batch can announce a *successor*, which is a batch that will be submitted as soon as the first
//! batch has its outcome. The committer then briefly delays the next group until the successor is
//! queued. This delay is a *hold* ([`CommitHold`]). Without it, a busy key would take part in only
//! every second sync.
//!
//! A *bulk write* is a medium or large batch. It needs a `BulkPermit` before it is queued, which
//! bounds the work that a small write can have to wait for.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use kvstore_storage::{
    EngineError, RejectionReason, StoreError, WriteSize, hold_time,
    limits::{COMMIT_WAIT_MS_MAX, GROUP_BATCHES_MAX, GROUP_BYTES_MAX},
    metrics::CommitterMetrics,
};
use kvstore_types::{CommitHold, Outcome, RestoreBatch, RestoreOutcome};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    bulk_gate::BulkPermit,
    delivery::{GroupWaiters, OutcomeDelivery},
    progress::CommitterProgress,
    queue::{EnqueueError, JobQueue},
};
use crate::{
    engine::{Engine, WriteProposal},
    expiry::store_clock::StoreClock,
    limits::CLOSE_MS_MAX,
};

/// The number of writes for which a group has room before it must grow.
const GROUP_INITIAL_CAPACITY: usize = 64;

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

enum CommitterJob {
    Write(PendingWrite),
    Restore(PendingRestore),
    Task(CommitterTask),
}

/// Work that runs on the committer thread between two groups. A fatal error stops the store.
pub(crate) type CommitterTask = Box<dyn FnOnce() -> Result<(), EngineError> + Send>;

struct PendingWrite {
    proposal: WriteProposal,
    /// The approximate size of the batch in bytes, which counts toward `GROUP_BYTES_MAX`.
    weight: usize,
    /// The permit of a bulk write, or `None` for a small write.
    permit: Option<Box<BulkPermit>>,
    reply: oneshot::Sender<OutcomeDelivery>,
}

/// Entries to restore. They are never grouped with other jobs, because a store receives no other
/// writes during a restore.
struct PendingRestore {
    batch: Arc<RestoreBatch>,
    reply: oneshot::Sender<Result<RestoreOutcome, StoreError>>,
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
    /// `queue_wait`. `hold` is the hold that keeps the committer waiting for this job, if any.
    async fn enqueue_and_wait<A>(
        &self,
        job: CommitterJob,
        hold: Option<CommitHold>,
        mut response: oneshot::Receiver<A>,
        queue_wait: Duration,
    ) -> Result<A, StoreError> {
        self.check_open()?;

        let mut slot = self.queue.push(job).map_err(|error| match error {
            EnqueueError::Full => StoreError::from(RejectionReason::WriteQueueFull),
            EnqueueError::Closed => self.rejection(),
        })?;
        // The job is queued, so the committer need not wait for it any longer.
        drop(hold);
        let _waiting = self.metrics.track_queued();

        if let Ok(received) = timeout(queue_wait, &mut response).await {
            slot.detach();
            return received.map_err(|_| committer_stopped());
        }

        let was_still_queued = slot.withdraw();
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
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            // The committer shut down cleanly, so no failure will follow.
            None => std::future::pending().await,
        }
    }

    #[inline]
    pub(crate) fn progress(&self) -> &CommitterProgress {
        &self.progress
    }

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
        let mut failure = self.failure.clone();
        // The predicate never matches, so the wait ends only when the exiting thread drops the
        // sender.
        let thread_exit = failure.wait_for(|_| false);
        let has_exited = timeout(Duration::from_millis(timeout_ms), thread_exit).await.is_ok();
        if has_exited {
            return Ok(());
        }

        // Dropping the handle detaches the thread, so that `join` does not block on the stalled
        // job.
        drop(self.thread.lock().take());
        Err(RejectionReason::WriteStalled
            .outcome_unknown("a write that is in progress did not finish"))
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

/// The state owned by the committer thread.
struct CommitWorker<E> {
    engine: Arc<E>,
    time: Arc<StoreClock>,
    queue: Arc<JobQueue<CommitterJob>>,
    progress: Arc<CommitterProgress>,
    metrics: CommitterMetrics,
    written: Arc<AtomicUsize>,
    /// Must be dropped last, because dropping it signals that the thread has exited and the data
    /// may be reopened.
    failure_sender: watch::Sender<Option<String>>,
}

impl<E: Engine> CommitWorker<E> {
    fn run(self) {
        // After a panic in the engine, the outcome of the group is unknown, so the store must stop.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.serve()));
        let reason = match result {
            Ok(Ok(())) => return,
            Ok(Err(reason)) => reason,
            Err(_panic) => "the committer panicked".to_owned(),
        };

        self.failure_sender.send_replace(Some(reason.clone()));
        self.queue.close();
        while let Some(job) = self.queue.next() {
            job.reject(RejectionReason::StoreFailed.caused_by(&reason));
        }
    }

    /// Runs jobs until the queue is closed and empty. An error is the reason why the store must
    /// stop.
    fn serve(&self) -> Result<(), String> {
        while let Some(job) = self.queue.next() {
            let _job_guard = self.progress.begin();
            match job {
                CommitterJob::Write(first) => self.commit(self.gather(first))?,
                CommitterJob::Restore(pending) => self.restore(pending)?,
                CommitterJob::Task(task) => task().or_else(|error| stop_if_fatal(&error))?,
            }
        }
        Ok(())
    }

    /// Collects queued writes into a group, up to the group size limits. A large write may only
    /// join a group that starts with a large write. Smaller writes at the front of the queue may
    /// already have waited for one large write, and must not wait for a second one.
    fn gather(&self, first: PendingWrite) -> Vec<PendingWrite> {
        let mut bytes = first.weight;
        let admits_large = first.is_large();
        let mut group = Vec::with_capacity(GROUP_INITIAL_CAPACITY);
        group.push(first);

        while group.len() < GROUP_BATCHES_MAX {
            let next = self.queue.next_if(|job| {
                let CommitterJob::Write(write) = job else { return false };
                let fits = bytes + write.weight <= GROUP_BYTES_MAX;
                fits && (admits_large || !write.is_large())
            });
            let Some(CommitterJob::Write(next)) = next else { break };

            bytes += next.weight;
            group.push(next);
        }
        group
    }

    /// Has the engine write a group, and replies to its waiters.
    fn commit(&self, mut group: Vec<PendingWrite>) -> Result<(), String> {
        let permits = Vec::from_iter(group.iter_mut().filter_map(|pending| pending.permit.take()));
        self.record_group_size(&group);
        let (proposals, replies) =
            group.into_iter().map(|pending| (pending.proposal, pending.reply)).unzip();
        let waiters = GroupWaiters { proposals, replies };

        // Only a hold needs the duration of the commit, so other groups do not read the clock.
        let needs_hold = waiters.proposals.iter().any(|proposal| proposal.batch.has_successor());
        let hold_timer = needs_hold.then(Instant::now);

        let proposed_stamp = self.time.begin_group();
        let applied = self.engine.apply(&waiters.proposals, proposed_stamp);
        for permit in permits {
            permit.finish();
        }

        // `begin_group` froze the store clock. After a failed write it stays frozen, because the
        // next startup may find that the group was applied after all.
        if !matches!(applied, Err(EngineError::Write(_))) {
            self.time.end_group(self.engine.position().stamp);
        }

        let outcomes = match applied {
            Ok(outcomes) => outcomes,
            Err(error) => {
                waiters.reject(&error.clone().into());
                return stop_if_fatal(&error);
            }
        };

        if let Some(started) = hold_timer {
            self.hold_for_successors(&waiters.proposals, started);
        }
        waiters
            .send_outcomes(outcomes.into_iter().map(|outcome| outcome.map_err(StoreError::from)));
        Ok(())
    }

    fn record_group_size(&self, group: &[PendingWrite]) {
        self.metrics.record_group(group.len());

        let items = group.iter().map(|pending| pending.proposal.batch.items().len()).sum();
        self.written.fetch_add(items, Ordering::Relaxed);
    }

    /// Delays the next group until the successors of these batches are queued. The time limit
    /// depends on the duration of the commit that began at `started`.
    fn hold_for_successors(&self, proposals: &[WriteProposal], started: Instant) {
        let until = Instant::now() + hold_time(started.elapsed());
        let hold = self.queue.hold(until);
        for proposal in proposals {
            proposal.batch.set_hold(&hold);
        }
    }

    fn restore(&self, PendingRestore { batch, reply }: PendingRestore) -> Result<(), String> {
        let outcome = self.engine.restore(&batch, self.time.underlying_time());
        self.time.advance_to(self.engine.position().stamp);

        let stop_result = match &outcome {
            Ok(_) => Ok(()),
            Err(error) => stop_if_fatal(error),
        };

        // Sending fails only if the caller is no longer waiting.
        let _ = reply.send(outcome.map_err(StoreError::from));
        stop_result
    }
}

/// Returns `Err` if the committer must stop after `error`. That is the case after a failed write or
/// sync, which leaves the disk in an unknown state, and when another node may have become the
/// leader.
fn stop_if_fatal(error: &EngineError) -> Result<(), String> {
    if matches!(error, EngineError::Write(_) | EngineError::NotLeader) {
        Err(error.to_string())
    } else {
        Ok(())
    }
}

impl PendingWrite {
    fn is_large(&self) -> bool {
        self.permit.as_ref().is_some_and(|permit| permit.size == WriteSize::Large)
    }
}

impl CommitterJob {
    /// Sends an error to the caller of a job that was never started.
    fn reject(self, error: StoreError) {
        // Sending fails only if the caller is no longer waiting.
        match self {
            Self::Write(PendingWrite { proposal, reply, .. }) => {
                drop(reply.send(OutcomeDelivery::new(proposal, Err(error))));
            }
            Self::Restore(PendingRestore { reply, .. }) => drop(reply.send(Err(error))),
            Self::Task(_) => {}
        }
    }
}
