//! Defines a queued transaction, and runs the transactions of a bundle one after another on a shared
//! view.
//!
//! A *job* is one transaction, and a *bundle* is a list of jobs that share one commit. The *view*
//! holds their reads and pending writes. A job has two separate limits:
//!
//! - Its *deadline* covers all waiting and retrying. After the deadline, the job is `Overdue`.
//! - Its *time limit* covers one run, so that the job cannot delay others. A job that passes the
//!   limit is `TooSlow`, and runs again on a thread or in a bundle of its own. A `Quick` job has no
//!   time limit, and neither has a job that is alone on a thread.
//!
//! A job's `JobMode` says where the job runs. The modes are ordered, and a job only moves down:
//!
//! 1. `Quick` is known to be short.
//! 2. `Trial` may be slow, and tries an async worker under the *inline* time limit.
//! 3. `Thread` runs on a blocking thread, which is what "on a thread" means in this file.
//! 4. `Alone` runs on a blocking thread in a bundle of its own.

use std::{sync::Arc, time::Instant};

use kvstore_types::{ForwardId, Key, Receipt};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use kvstore_storage::TimeLimits;

use super::{
    key_locks::LockRequest,
    next_step::{AttemptOutcome, JobMode, JobState},
    view::{KeyUsage, PendingCommit, TransactionView},
};
use crate::{Caller, ServiceError, limits::INLINE_TIME_STEPS};

pub type DeclaredKeys = SmallVec<[(Key, ReadRequirement); 2]>;

/// How much of an entry must be read before a transaction runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadRequirement {
    /// The transaction only overwrites or deletes the key.
    Nothing,
    /// The transaction needs the key's existence, media type or expiry.
    Header,
    /// The transaction returns or stores the value without parsing it.
    Bytes,
    /// The transaction may parse the value.
    Value,
}

/// The properties of a transaction that are known before it runs.
#[derive(Debug)]
pub struct TransactionSpec {
    /// The session's caller.
    pub caller: Arc<Caller>,
    /// The keys to lock and read before the transaction runs.
    pub keys: DeclaredKeys,
    /// An estimate of the work, as a number of small operations. See [`TransactionView::is_heavy`].
    pub steps: usize,
    /// Whether the transaction may be slow, list keys, or use undeclared keys. If so, it must fail
    /// once [`TransactionView::time_limit`] has passed.
    pub may_block: bool,
    /// The maximum number of retries after conflicts on keys that the transaction used.
    pub retries: u32,
    /// Whether the transaction consists of unrelated writes. On a full disk it then fails as a
    /// whole, so that the caller can submit them separately.
    pub is_divisible: bool,
    /// Whether the transaction consists of independent operations. It then fails instead of reading
    /// many large values, so that the caller can split it.
    pub is_pipeline: bool,
    /// The deadline for waiting for locks, threads and retries. By default it is set on first use,
    /// so that a bundle reads the clock once for all of its jobs.
    pub deadline: Option<Instant>,
}

impl TransactionSpec {
    /// Describes one atomic operation that may block, and is retried until its deadline.
    pub(super) fn new(caller: Arc<Caller>, keys: impl IntoIterator<Item = Key>) -> Self {
        Self {
            caller,
            keys: keys.into_iter().map(|key| (key, ReadRequirement::Value)).collect(),
            steps: 1,
            may_block: true,
            retries: u32::MAX,
            is_divisible: false,
            is_pipeline: false,
            deadline: None,
        }
    }
}

impl TransactionView {
    /// Returns a number that increases whenever the transaction writes.
    #[must_use]
    pub const fn write_count(&self) -> usize {
        self.usage.writes
    }

    /// Declares that all of the transaction's writes are deletes, pops or trims, which a full disk
    /// does not stop. The batch does not show this, because a pop stores the pages that it changes.
    pub const fn mark_as_removal(&mut self) {
        self.usage.only_removes = true;
    }

    /// Attaches the response of a forwarded request to the transaction's writes, if it has any.
    /// This must be the last step of a transaction that succeeds.
    pub fn attach_receipt(&mut self, id: Option<ForwardId>, receipt: impl FnOnce() -> Receipt) {
        self.usage.receipt = match id {
            Some(id) if self.usage.writes > 0 => Some((id, receipt())),
            _ => None,
        };
    }
}

/// A transaction's closure and the channel for returning its result to the session.
pub(super) trait TransactionWork: Send {
    /// Runs the closure and stores its result. Returns `false` if its writes must be rolled back.
    fn run(&mut self, view: &mut TransactionView) -> bool;
    /// Sends the last result if it was committed, and otherwise the reason why it was not.
    fn finish(&mut self, end: JobEnd);
}

/// How a job has ended.
pub(super) enum JobEnd {
    Committed,
    /// Every attempt conflicted.
    GaveUp,
    Failed(ServiceError),
}

pub(super) type TransactionJob = Box<Job<dyn TransactionWork>>;

/// Keeps some keys locked until it is dropped.
pub(crate) type LockGuard = Box<dyn Send>;

pub(super) struct Job<W: ?Sized> {
    pub(super) id: u64,
    pub(super) spec: TransactionSpec,
    pub(super) state: JobState,
    /// The keys that the latest attempt used.
    pub(super) usage: KeyUsage,
    /// Set if the attempt has ended earlier for this job than for its bundle.
    pub(super) outcome: Option<AttemptOutcome>,
    /// If this is set, the job passes its locks on instead of running.
    pub(super) lock_owner: Option<oneshot::Sender<LockGuard>>,
    pub(super) work: W,
}

impl Job<dyn TransactionWork> {
    pub(super) fn deadline(&mut self, now: Instant, limits: &TimeLimits) -> Instant {
        *self.spec.deadline.get_or_insert_with(|| now + limits.lock_wait)
    }

    /// Runs the job once. Returns `None` if its outcome depends on the commit. `bundle_end` is the
    /// time limit that the jobs of a bundle share, if there are several.
    fn run(
        &mut self,
        view: &mut TransactionView,
        now: Instant,
        bundle_end: Option<Instant>,
    ) -> Option<AttemptOutcome> {
        if now > self.deadline(now, view.time_limits()) {
            return Some(AttemptOutcome::Overdue);
        }
        let has_missed_turn =
            self.state.mode != JobMode::Quick && bundle_end.is_some_and(|end| now >= end);
        if has_missed_turn {
            // Bundles have more time on a thread, so more jobs can share each commit on a busy key.
            return Some(AttemptOutcome::NeedsThread);
        }

        // Record that the job has had a thread. If it is still too slow, it then gets its own
        // bundle instead of another try on a shared thread.
        if self.state.mode == JobMode::Trial && view.is_on_thread() {
            self.state.mode = JobMode::Thread;
        }
        let time_limit = self.time_limit(view, now, bundle_end);

        view.begin_job(&self.spec.caller, now, time_limit);
        let result = view.atomically(|view| {
            let has_succeeded = self.work.run(view);
            if has_succeeded && !view.is_interrupted() { Ok(()) } else { Err(()) }
        });
        self.usage = std::mem::take(&mut view.usage);
        self.state.has_written = self.usage.writes > 0;

        if result.is_ok() {
            // A job that has only read one stored entry has nothing to validate, so it ends now.
            let is_finished = view.detach_single_read(&self.usage);
            return is_finished.then_some(AttemptOutcome::Committed);
        }

        if let Some(interruption) = view.interruption.take() {
            return Some(interruption);
        }

        // Unless the closure has run out of time, its own error is its result. That result is valid
        // once the commit has checked its reads.
        let is_late = time_limit.is_some_and(|limit| Instant::now() >= limit);
        is_late.then_some(AttemptOutcome::TooSlow)
    }

    /// Returns the time at which the job must stop so that it does not delay others, if any.
    fn time_limit(
        &self,
        view: &TransactionView,
        now: Instant,
        bundle_end: Option<Instant>,
    ) -> Option<Instant> {
        if self.state.mode == JobMode::Quick {
            return None;
        }
        if view.is_on_thread() {
            return bundle_end;
        }

        // On an async worker, a job with many steps gets proportionally more time.
        let factor = 1 + (self.spec.steps / INLINE_TIME_STEPS) as u32;
        Some(now + view.time_limits().inline * factor)
    }
}

impl LockRequest for TransactionJob {
    fn id(&self) -> u64 {
        self.id
    }

    fn keys(&self) -> impl Iterator<Item = &Key> {
        self.spec.keys.iter().map(|(key, _)| key)
    }

    fn mode(&self) -> JobMode {
        self.state.mode
    }
}

/// Runs the jobs in order. A job that gets an outcome here leaves no writes in the view.
pub(super) fn run_jobs(
    mut view: Box<TransactionView>,
    jobs: &mut [TransactionJob],
) -> PendingCommit {
    // A bundle holds the locks of all its jobs, so one slow job would delay the clients of the others.
    let limits = view.time_limits();
    let limit = if view.is_on_thread() { limits.bundle } else { 2 * limits.inline };
    let mut now = Instant::now();
    let bundle_end = (jobs.len() > 1).then(|| now + limit);

    for (index, job) in jobs.iter_mut().enumerate() {
        // Quick jobs on an async worker take so little time that they share one clock reading.
        let may_be_slow = job.state.mode > JobMode::Quick || view.is_on_thread();
        if index > 0 && may_be_slow {
            now = Instant::now();
        }
        job.outcome = job.run(&mut view, now, bundle_end);
    }

    view.into_commit()
}
