//! The committer thread, which takes the jobs that `committer.rs` has queued. It collects queued
//! writes into a *group*, has the engine write the group with a single sync, and replies to every
//! waiter.
//!
//! A batch can announce a *successor*, which is a batch that will be submitted as soon as the first
//! batch has its outcome. The committer then briefly delays the next group until the successor is
//! queued. Without this delay (a *hold*), a busy key would take part in only every second sync.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use kvstore_storage::{
    EngineError, RejectionReason, StoreError, hold_time,
    limits::{GROUP_BATCHES_MAX, GROUP_BYTES_MAX},
    metrics::CommitterMetrics,
};
use kvstore_types::Outcome;
use tokio::sync::watch;

use super::{
    bulk_gate::permit::BulkPermit,
    delivery::GroupWaiters,
    job::{CommitterJob, PendingRestore, PendingWrite},
    progress::CommitterProgress,
    queue::JobQueue,
};
use crate::{
    engine::{Engine, WriteProposal},
    expiry::store_clock::StoreClock,
};

/// The number of writes for which a group has room before it must grow.
const GROUP_INITIAL_CAPACITY: usize = 64;

/// The state owned by the committer thread.
pub(super) struct CommitWorker<E> {
    pub(super) engine: Arc<E>,
    pub(super) time: Arc<StoreClock>,
    pub(super) queue: Arc<JobQueue<CommitterJob>>,
    pub(super) progress: Arc<CommitterProgress>,
    pub(super) metrics: CommitterMetrics,
    /// The number of written items, which sets the pace of the expiry sweeper.
    pub(super) written: Arc<AtomicUsize>,
    /// Must be dropped last, because dropping it signals that the thread has exited and the data
    /// may be reopened.
    pub(super) failure_sender: watch::Sender<Option<String>>,
}

/// The reason why the store must stop.
struct FatalError(String);

impl<E: Engine> CommitWorker<E> {
    pub(super) fn run(self) {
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
    fn commit(&self, mut group: Vec<PendingWrite>) -> Result<(), FatalError> {
        let permits = Vec::from_iter(group.iter_mut().filter_map(|pending| pending.permit.take()));
        self.record_group_size(&group);
        let (proposals, replies) =
            group.into_iter().map(|pending| (pending.proposal, pending.reply)).unzip();
        let waiters = GroupWaiters { proposals, replies };

        // Only a hold needs the duration of the commit, so other groups do not read the clock.
        let needs_hold = waiters.proposals.iter().any(|proposal| proposal.batch.has_successor());
        let started = if needs_hold { Some(Instant::now()) } else { None };

        let outcomes = match self.apply(&waiters.proposals, permits) {
            Ok(outcomes) => outcomes,
            Err(error) => {
                waiters.reject(&error.clone().into());
                return stop_if_fatal(&error);
            }
        };

        if let Some(started) = started {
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

    /// Has the engine write the batches while the store clock is frozen, and releases the permits
    /// that admitted the bulk writes among them.
    #[expect(clippy::vec_box, reason = "each permit is already boxed")]
    fn apply(
        &self,
        proposals: &[WriteProposal],
        permits: Vec<Box<BulkPermit>>,
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError> {
        let proposed_stamp = self.time.begin_group();
        let applied = self.engine.apply(proposals, proposed_stamp);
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
    fn hold_for_successors(&self, proposals: &[WriteProposal], started: Instant) {
        let until = Instant::now() + hold_time(started.elapsed());
        let hold = self.queue.hold(until);
        for proposal in proposals {
            proposal.batch.set_hold(&hold);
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
