//! The *committer* is the thread that orders all writes and makes them durable. This file follows a
//! write from its submission to its response:
//!
//! 1. [`Committer::submit`] queues the batch as a job, and waits for the reply.
//! 2. The thread ([`CommitWorker`]) collects queued writes into a *group*, and has the engine write
//!    the group with a single sync.
//! 3. An [`OutcomeDelivery`] returns each outcome to its caller.
//!
//! A job leaves the queue exactly once: either the committer dequeues it, or it is withdrawn after
//! a timeout or cancellation. The committer must not depend on engine internals. It reads from the
//! disk only what was not prefetched for a batch, or what has changed since then.
//!
//! A batch can announce a *successor*, which is a batch that will be submitted as soon as the first
//! batch has its outcome. The committer then starts a [hold](super::queue) until the successor is
//! queued. Without it, a busy key would take part in only every second sync.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use kvstore_storage::{
    EngineError, RejectionReason, StoreError, hold_time,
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
    bulk_gate::permit::BulkPermit,
    job::{CommitterJob, CommitterTask, PendingRestore, QueuedWrite},
    progress::CommitterProgress,
    queue::{EnqueueError, JobQueue},
};
use crate::{
    engine::{Engine, PreparedWrite},
    expiry::store_clock::StoreClock,
    limits::CLOSE_MS_MAX,
};

/// The number of writes for which a group has room before it must grow.
const GROUP_INITIAL_CAPACITY: usize = 64;

type WriteResult = Result<Outcome, StoreError>;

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
        prepared: PreparedWrite,
        permit: Option<Box<BulkPermit>>,
    ) -> Result<Outcome, StoreError> {
        let (reply, response) = oneshot::channel();
        let weight = prepared.weight();
        let queue_wait = permit.as_ref().map_or(self.queue_wait, |permit| permit.queue_wait);
        let hold = prepared.batch.take_hold();

        let job = CommitterJob::Write(QueuedWrite { prepared, weight, permit, reply });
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

/// The state owned by the committer thread.
struct CommitWorker<E> {
    engine: Arc<E>,
    time: Arc<StoreClock>,
    queue: Arc<JobQueue<CommitterJob>>,
    progress: Arc<CommitterProgress>,
    metrics: CommitterMetrics,
    /// The number of written items, which sets the pace of the expiry sweeper.
    written: Arc<AtomicUsize>,
    /// Must be dropped last, because dropping it signals that the thread has exited and the data
    /// may be reopened.
    failure_sender: watch::Sender<Option<String>>,
}

/// The reason why the store must stop.
struct FatalError(String);

impl<E: Engine> CommitWorker<E> {
    fn run(self) {
        // After a panic in the engine, the outcome of the group is unknown, so the store must stop.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.serve()));
        let reason = match result {
            Ok(Ok(())) => return,
            Ok(Err(FatalError(reason))) => reason,
            Err(_panic) => "the committer panicked".to_owned(),
        };

        self.failure_sender.send_replace(Some(reason.clone()));
        self.queue.close();
        while let Some(job) = self.queue.next() {
            job.reject(RejectionReason::StoreFailed.caused_by(&reason));
        }
    }

    /// Runs jobs until the queue is closed and empty.
    fn serve(&self) -> Result<(), FatalError> {
        while let Some(job) = self.queue.next() {
            let _job_guard = self.progress.begin();
            match job {
                CommitterJob::Write(first) => self.commit(self.gather(first))?,
                CommitterJob::Restore(pending) => self.restore(pending)?,
                CommitterJob::Task(task) => {
                    if let Err(error) = task() {
                        stop_if_fatal(&error)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Collects queued writes into a group, up to the group size limits. A large write may only
    /// join a group that starts with a large write. Smaller writes at the front of the queue may
    /// already have waited for one large write, and must not wait for a second one.
    fn gather(&self, first: QueuedWrite) -> Vec<QueuedWrite> {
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
    fn commit(&self, mut group: Vec<QueuedWrite>) -> Result<(), FatalError> {
        let permits = Vec::from_iter(group.iter_mut().filter_map(|pending| pending.permit.take()));
        self.record_group_size(&group);
        let (writes, replies) =
            group.into_iter().map(|pending| (pending.prepared, pending.reply)).unzip();
        let waiters = GroupWaiters { writes, replies };

        // Only a hold needs the duration of the commit, so other groups do not read the clock.
        let needs_hold = waiters.writes.iter().any(|prepared| prepared.batch.has_successor());
        let started = if needs_hold { Some(Instant::now()) } else { None };

        let outcomes = match self.apply(&waiters.writes, permits) {
            Ok(outcomes) => outcomes,
            Err(error) => {
                waiters.reject(&error.clone().into());
                return stop_if_fatal(&error);
            }
        };

        if let Some(started) = started {
            self.hold_for_successors(&waiters.writes, started);
        }
        waiters
            .send_outcomes(outcomes.into_iter().map(|outcome| outcome.map_err(StoreError::from)));
        Ok(())
    }

    fn record_group_size(&self, group: &[QueuedWrite]) {
        self.metrics.record_group(group.len());

        let items = group.iter().map(|pending| pending.prepared.batch.items().len()).sum();
        self.written.fetch_add(items, Ordering::Relaxed);
    }

    /// Has the engine write the batches while the store clock is frozen, and releases the permits
    /// that admitted the bulk writes among them.
    #[expect(clippy::vec_box, reason = "each permit is already boxed")]
    fn apply(
        &self,
        writes: &[PreparedWrite],
        permits: Vec<Box<BulkPermit>>,
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError> {
        let proposed_stamp = self.time.begin_group();
        let applied = self.engine.apply(writes, proposed_stamp);
        for permit in permits {
            permit.finish();
        }

        // `begin_group` froze the store clock. After a failed write it stays frozen, because the
        // next startup may find that the group was applied after all.
        if !matches!(applied, Err(EngineError::Write(_))) {
            self.time.end_group(self.engine.position().stamp);
        }
        applied
    }

    /// Delays the next group until the successors of these batches are queued. The time limit
    /// depends on the duration of the commit that began at `started`.
    fn hold_for_successors(&self, writes: &[PreparedWrite], started: Instant) {
        let until = Instant::now() + hold_time(started.elapsed());
        let hold = self.queue.hold(until);
        for prepared in writes {
            prepared.batch.set_hold(&hold);
        }
    }

    fn restore(&self, PendingRestore { batch, reply }: PendingRestore) -> Result<(), FatalError> {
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
fn stop_if_fatal(error: &EngineError) -> Result<(), FatalError> {
    if matches!(error, EngineError::Write(_) | EngineError::NotLeader) {
        Err(FatalError(error.to_string()))
    } else {
        Ok(())
    }
}

/// The outcome of one batch.
///
/// Waking a task costs a system call from the committer thread, but only a queue push from an async
/// worker. The committer therefore wakes just one waiter per group and gives it all the outcomes.
/// When that waiter drops its delivery, the other waiters receive theirs.
///
/// A delivery also returns the batch to the task that created it, because memory is cheapest to
/// free on the thread that allocated it.
pub(super) struct OutcomeDelivery {
    outcome: WriteResult,
    /// Must be dropped first, so that the other waiters are not delayed while a large batch is
    /// freed.
    _others: PendingDeliveries,
    _prepared: PreparedWrite,
}

impl OutcomeDelivery {
    pub(super) fn new(prepared: PreparedWrite, outcome: WriteResult) -> Self {
        Self { outcome, _others: PendingDeliveries::default(), _prepared: prepared }
    }
}

/// Outcomes that have not been delivered yet. Dropping this value delivers them.
#[derive(Default)]
struct PendingDeliveries(Vec<PendingDelivery>);

struct PendingDelivery {
    waiter: oneshot::Sender<OutcomeDelivery>,
    outcome: WriteResult,
    prepared: PreparedWrite,
}

impl Drop for PendingDeliveries {
    fn drop(&mut self) {
        for PendingDelivery { waiter, outcome, prepared } in self.0.drain(..) {
            // Sending fails only if the caller is no longer waiting.
            let _ = waiter.send(OutcomeDelivery::new(prepared, outcome));
        }
    }
}

impl PendingDeliveries {
    /// Wakes one waiter, and leaves the other deliveries to it.
    fn deliver(mut self) {
        if let Some(PendingDelivery { waiter, outcome, prepared }) = self.0.pop() {
            let _ = waiter.send(OutcomeDelivery { outcome, _prepared: prepared, _others: self });
        }
    }
}

/// The batches of a group and the reply channel of each batch.
struct GroupWaiters {
    writes: Vec<PreparedWrite>,
    replies: Vec<oneshot::Sender<OutcomeDelivery>>,
}

impl GroupWaiters {
    /// Sends each waiter its outcome.
    fn send_outcomes(self, outcomes: impl Iterator<Item = WriteResult>) {
        let all = self.replies.into_iter().zip(outcomes).zip(self.writes);
        let pending =
            all.map(|((waiter, outcome), prepared)| PendingDelivery { waiter, outcome, prepared });
        PendingDeliveries(pending.collect()).deliver();
    }

    fn reject(self, error: &StoreError) {
        self.send_outcomes(std::iter::repeat_with(|| Err(error.clone())));
    }
}
