//! Defines a *job*, which is one transaction with the state of its attempts. Jobs wait for their
//! key locks, and then run in a *bundle*, whose jobs share one commit (`run_jobs.rs`).

use std::time::Instant;

use kvstore_storage::TimeLimits;
use kvstore_types::Key;
use tokio::sync::oneshot;

use super::{
    key_locks::LockRequest,
    next_step::{AttemptOutcome, JobMode, JobState},
    spec::TransactionSpec,
    view::{KeyUsage, TransactionView},
};
use crate::ServiceError;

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
