//! A bundle of jobs that hold their locks. It makes attempts, and takes the step that
//! [`next_step`] chooses for each job, until no job is left.
//!
//! A *job* is one transaction. The jobs of a bundle share one read and one commit per attempt. A
//! `Single` bundle has one job, the jobs of a `Queued` bundle are connected by shared keys, and a
//! `Combined` bundle joins several such bundles that share no keys. An attempt *conflicts* if a key
//! that it has read changes before the commit.
//!
//! After an attempt, a job that has not ended continues in one of four ways:
//!
//! - `Retry` keeps the job in `jobs` for the next attempt.
//! - `RunInTurn` moves the job to `in_turn`, from which it runs alone under this bundle's locks.
//! - `Split` moves the job and its locks to a new bundle.
//! - `Requeue` returns the job to the lock queue.
//!
//! Retries end because each job has a deadline and a limit on its conflicts. When the bundle
//! unlocks its keys, it *releases* the jobs that have waited for them, which form the next bundles.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use foldhash::HashSet;
use kvstore_storage::RejectionReason;
use kvstore_types::{CommitHold, Key};
use tokio::runtime::Handle;

use super::{
    bundling::{bundle_released, split_by_keys},
    job::{JobEnd, TransactionJob},
    key_locks::LockRequest,
    leader_locks::LeaderLocks,
    next_step::{AttemptOutcome, BundleKind, JobMode, NextStep, next_step},
    view::TransactionView,
};
use crate::{
    Service,
    collections::CommittedPages,
    limits::{OVERDUE_CHECK_MS, RETRY_DELAY_MS_MAX},
};

/// The number of conflicts after which a bundle still retries at once.
const IMMEDIATE_RETRIES_MAX: u32 = 2;

/// Dropping a bundle, even during a panic, releases its locks and starts the waiting bundles.
pub(super) struct TransactionBundle {
    pub(super) service: Arc<Service>,
    pub(super) kind: BundleKind,
    /// The locked keys.
    pub(super) keys: Vec<Key>,
    /// The jobs of the current attempt.
    pub(super) jobs: Vec<TransactionJob>,
    pub(super) source: ReadSource,
    /// Set if the jobs have waited for their keys, so that more are likely to follow.
    pub(super) handover: Option<Handover>,
    /// How long the latest commit took. It is only measured if there is a handover.
    pub(super) commit_time: Duration,
    /// The jobs that will run afterward, one at a time.
    in_turn: VecDeque<TransactionJob>,
}

/// The state that a bundle on busy keys passes on to the bundles that it releases.
#[derive(Default, Clone)]
pub(super) struct Handover {
    /// Makes the store postpone its next commit until the released bundles have their batches.
    pub(super) hold: Option<CommitHold>,
    /// The pages of collections as of the last commit, which need not be read again.
    pub(super) pages: Option<Arc<CommittedPages>>,
}

/// Where the next attempt gets its entries.
#[derive(Default)]
pub(super) enum ReadSource {
    #[default]
    Store,
    /// The entries against which a read-only attempt was validated. They cannot conflict again.
    Validation(Box<TransactionView>),
    /// A snapshot, because another node can change a collection faster than this one reads it.
    Snapshot,
}

impl TransactionBundle {
    pub(super) fn new(service: &Arc<Service>, jobs: Vec<TransactionJob>, kind: BundleKind) -> Self {
        let mut keys = Vec::with_capacity(jobs.len());
        keys.extend(jobs.iter().flat_map(LockRequest::keys).cloned());
        let kind = if jobs.len() == 1 { BundleKind::Single } else { kind };

        Self {
            service: Arc::clone(service),
            kind,
            keys,
            jobs,
            source: ReadSource::Store,
            handover: None,
            commit_time: Duration::ZERO,
            in_turn: VecDeque::new(),
        }
    }

    /// Each bundle is a separate task, so a client that disconnects does not stop the other jobs.
    pub(super) fn spawn(self) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(self.run());
        }
    }

    /// Returns whether the store postpones its next commit until this bundle has submitted its batch.
    pub(super) fn holds_back_next_commit(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| handover.hold.is_some())
    }

    async fn run(mut self) {
        if let Some(owner) = self.jobs.first_mut().and_then(|job| job.lock_owner.take()) {
            // The job only wants the locks. They are released when its owner drops the bundle.
            let _ = owner.send(Box::new(self));
            return;
        }

        let mut conflicts = 0;
        let mut leader_locks = None;
        while !self.jobs.is_empty() {
            self.become_single_if_one_job_is_left();
            if self.needs_leader_locks() {
                Box::pin(self.lock_on_leader(&mut leader_locks)).await;
            }

            let outcome = self.attempt().await.unwrap_or_else(AttemptOutcome::BundleFailed);
            let is_finished =
                matches!(outcome, AttemptOutcome::Committed) && self.in_turn.is_empty();
            if is_finished {
                drop(leader_locks);
                return self.finish().await;
            }

            self.take_next_steps(Some(&outcome));
            if self.jobs.is_empty() {
                self.start_next_in_turn();
                conflicts = 0;
            } else if matches!(outcome, AttemptOutcome::Conflict) {
                conflicts += 1;
                back_off(conflicts).await;
            }
        }
    }

    /// Turns a `Queued` bundle with one remaining job into a `Single` bundle, so that `next_step`
    /// treats that job like any other job that runs alone.
    fn become_single_if_one_job_is_left(&mut self) {
        if self.jobs.len() == 1 && self.kind == BundleKind::Queued {
            self.kind = BundleKind::Single;
        }
    }

    /// Makes the next of the jobs that run one at a time the current job, with a fresh read.
    fn start_next_in_turn(&mut self) {
        self.jobs.extend(self.in_turn.pop_front());
        self.source = ReadSource::Store;
    }

    /// Replies to the jobs after their commit, and passes the locks on. On busy keys, the bundle
    /// may first wait for its clients to send their next commands (`returning_clients.rs`).
    async fn finish(&mut self) {
        let service = Arc::clone(&self.service);
        let returning_clients = if self.holds_back_next_commit() {
            service.transactions.returning.expect(self.jobs.len(), self.commit_time)
        } else {
            None
        };

        if let Some(returning_clients) = returning_clients {
            // The keys stay locked until the bundle is dropped, so the clients' next commands
            // gather in the lock queue and share one commit.
            self.take_next_steps(Some(&AttemptOutcome::Committed));
            Box::pin(returning_clients).await;
        } else {
            // Unlock before replying, so that a client's next command finds its keys free.
            self.unlock();
            self.take_next_steps(Some(&AttemptOutcome::Committed));
        }
    }

    /// Returns whether this node is a follower on which a job's write has conflicted. A bundle's
    /// locks only exclude the jobs of this node, so the leader's clients could cause a conflict in
    /// every attempt unless the leader locks the keys too.
    fn needs_leader_locks(&self) -> bool {
        self.jobs.iter().any(|job| job.state.conflicts > 0 && job.state.has_written)
            && self.service.is_follower()
    }

    /// Makes sure that the leader has locked the keys of the previous attempt for this bundle.
    async fn lock_on_leader(&mut self, locks: &mut Option<Box<LeaderLocks>>) {
        let used = self.jobs.iter().flat_map(|job| job.keys().chain(&job.usage.keys));
        let keys = used.cloned().collect();
        if locks.as_ref().is_some_and(|locks| locks.cover(&keys)) {
            return;
        }

        // Release the old locks first, because the new request would wait for them.
        *locks = None;
        *locks = Some(Box::new(LeaderLocks::acquire(&self.service.store, keys).await));
    }

    /// Takes the next step for the jobs that have their own outcome. The other jobs stay.
    pub(super) fn settle_own_outcomes(&mut self) {
        if self.jobs.iter().any(|job| job.outcome.is_some()) {
            self.take_next_steps(None);
        }
    }

    /// Takes the next step for each job, based on its own outcome or else on the `shared` one.
    fn take_next_steps(&mut self, shared: Option<&AttemptOutcome>) {
        let mut requeued = Vec::new();
        let mut split = Vec::new();
        for mut job in std::mem::take(&mut self.jobs) {
            let own_outcome = job.outcome.take();
            let outcome = own_outcome.as_ref().or(shared);
            match outcome.map(|outcome| next_step(outcome, job.state, self.kind)) {
                None | Some(NextStep::Retry) => self.jobs.push(job),
                Some(NextStep::Reply) => job.work.finish(JobEnd::Committed),
                Some(NextStep::GiveUp) => job.work.finish(JobEnd::GaveUp),
                Some(NextStep::Fail(error)) => job.work.finish(JobEnd::Failed(error)),
                Some(NextStep::RunInTurn) => self.in_turn.push_back(job),
                Some(NextStep::Split) => split.push(job),
                Some(NextStep::Requeue(mode)) => {
                    job.state.mode = mode;
                    requeued.push(job);
                }
            }
        }

        if !split.is_empty() {
            self.split_off(split);
        }
        if !requeued.is_empty() {
            self.requeue(requeued);
        }
    }

    /// Starts new bundles for these jobs, which take over their locks.
    fn split_off(&mut self, jobs: Vec<TransactionJob>) {
        let moved: HashSet<&Key> = jobs.iter().flat_map(LockRequest::keys).collect();
        self.keys.retain(|key| !moved.contains(key));

        for jobs in split_by_keys(jobs) {
            let mut bundle = Self::new(&self.service, jobs, BundleKind::Queued);
            bundle.handover.clone_from(&self.handover);
            bundle.spawn();
        }
    }

    fn requeue(&self, jobs: Vec<TransactionJob>) {
        let ready = self.service.transactions.locks.requeue(jobs);
        start_released(&self.service, ready, &Handover::default());
        watch_lock_queue(&self.service);
    }

    fn unlock(&mut self) {
        let keys = std::mem::take(&mut self.keys);
        let handover = self.handover.take().unwrap_or_default();
        if !keys.is_empty() {
            let ready = self.service.transactions.locks.unlock(&keys);
            start_released(&self.service, ready, &handover);
        }
    }
}

impl Drop for TransactionBundle {
    fn drop(&mut self) {
        self.unlock();
    }
}

/// Starts jobs that have left the lock queue.
fn start_released(service: &Arc<Service>, ready: Vec<Vec<TransactionJob>>, handover: &Handover) {
    // Only a remote store hands over pages. Its pages are read on a blocking thread, which a
    // bundle that combines unrelated jobs cannot use.
    let may_combine = handover.pages.is_none();

    for (kind, jobs) in ready.into_iter().flat_map(|jobs| bundle_released(jobs, may_combine)) {
        // The store must not wait for a job that may be slow. `Quick` and `Trial` jobs run on an
        // async worker, and are known to be short or have a time limit. The later modes need a
        // blocking thread, so their bundles do not get the hold.
        let is_short = jobs.iter().all(|job| job.mode() <= JobMode::Trial);
        let hold = if is_short { handover.hold.clone() } else { None };

        let mut bundle = TransactionBundle::new(service, jobs, kind);
        bundle.handover = Some(Handover { hold, pages: handover.pages.clone() });
        bundle.spawn();
    }
}

/// Ends overdue jobs for as long as any job waits for locks, so that no job needs its own timer.
pub(super) fn watch_lock_queue(service: &Arc<Service>) {
    let is_first_watcher = service.transactions.locks.begin_watch();
    if is_first_watcher {
        tokio::spawn(end_overdue_jobs(Arc::clone(service)));
    }
}

/// Runs until the lock queue is empty. During a shutdown, every waiting job is overdue.
async fn end_overdue_jobs(service: Arc<Service>) {
    let locks = &service.transactions.locks;
    // This bundle holds no locks and never runs. It only replies to the overdue jobs.
    let mut overdue = TransactionBundle::new(&service, Vec::new(), BundleKind::Queued);

    loop {
        tokio::time::sleep(Duration::from_millis(OVERDUE_CHECK_MS)).await;

        let now = Instant::now();
        let is_closed = service.transactions.closed.is_cancelled();
        let ready = locks.withdraw(
            |job| is_closed || now > job.deadline(now, service.limits().time),
            &mut overdue.jobs,
        );
        let Some(ready) = ready else { return };
        start_released(&service, ready, &Handover::default());

        let outcome = if is_closed {
            AttemptOutcome::Failed(RejectionReason::ShuttingDown.into())
        } else {
            AttemptOutcome::Overdue
        };
        overdue.take_next_steps(Some(&outcome));
    }
}

/// Waits for a random time, because nodes that retry in lockstep would conflict again.
async fn back_off(conflicts: u32) {
    if conflicts > IMMEDIATE_RETRIES_MAX {
        let delay_ms = getrandom::u32().unwrap_or_default() % conflicts.min(RETRY_DELAY_MS_MAX);
        tokio::time::sleep(Duration::from_millis(delay_ms.into())).await;
    }
}
