//! Turns a transaction into a job, and starts it.
//!
//! A *job* is one transaction with the state of its attempts. It first locks its keys, and then
//! runs in a *bundle*, whose jobs share one read and one commit per attempt.
//!
//! Jobs that arrive at the same time start together (`bundling.rs`). No timer is involved: they
//! start as soon as their async worker has no other ready task, so a single client does not wait.

use std::sync::{Arc, MutexGuard, PoisonError};

use kvstore_storage::RejectionReason;
use kvstore_types::Key;
use tokio::sync::oneshot;

use super::{
    group::{TransactionBundle, grouping::take_combined},
    key_locks::LockOutcome,
    lock_queue::watch_lock_queue,
    next_step::{BundleKind, JobMode, JobState},
    spec::TransactionSpec,
    transaction::{Job, JobEnd, LockGuard, TransactionJob, TransactionWork},
    view::{KeyUsage, TransactionView},
};
use crate::{Caller, Service, ServiceError};

/// The result of a job's closure, or `None` if every attempt conflicted.
type JobResult<T> = Result<Option<T>, ServiceError>;

/// Runs all transactions of a node. Cloning it is cheap.
#[derive(Clone)]
pub struct TransactionManager {
    service: Arc<Service>,
}

impl TransactionManager {
    /// Creates a transaction manager. All managers of a service share its locks and threads.
    #[must_use]
    pub fn new(service: Service) -> Self {
        Self { service: Arc::new(service) }
    }

    /// Submits a closure as a job at once, and returns a future for its result.
    #[inline(always)]
    pub(super) fn run<T: Send + 'static, E: Send + 'static>(
        &self,
        spec: TransactionSpec,
        mode: JobMode,
        closure: impl FnMut(&mut TransactionView) -> Result<T, E> + Send + 'static,
    ) -> impl Future<Output = JobResult<Result<T, E>>> {
        let (reply, response) = oneshot::channel();
        let work = ClosureWork { closure, result: None, reply: Some(reply) };
        self.submit(self.job(spec, mode, work));

        async move {
            response.await.map_err(|_| {
                RejectionReason::StoreFailed.outcome_unknown("the transaction was interrupted")
            })?
        }
    }

    /// Keeps this node's transactions from using some keys. A conditional write of a busy key would
    /// otherwise always lose against them.
    pub(crate) async fn lock_keys(
        &self,
        keys: impl Iterator<Item = Key>,
    ) -> Result<LockGuard, ServiceError> {
        let spec = TransactionSpec::new(Arc::clone(Caller::unrestricted()), keys);
        let no_work = ClosureWork {
            closure: |_: &mut TransactionView| Ok::<(), ()>(()),
            result: None,
            reply: None,
        };
        let mut job = self.job(spec, JobMode::Alone, no_work);

        // A bundle whose job has a `lock_owner` does not run the job. The bundle instead sends
        // itself through this channel as the guard, and so keeps the keys locked for the caller.
        let (owner, guard) = oneshot::channel();
        job.lock_owner = Some(owner);
        self.submit(job);
        guard.await.map_err(|_| RejectionReason::WriteQueueTimeout.into())
    }

    fn job<W: TransactionWork>(
        &self,
        spec: TransactionSpec,
        mode: JobMode,
        work: W,
    ) -> Box<Job<W>> {
        Box::new(Job {
            id: self.service.transactions.locks.next_id(),
            state: JobState { mode, conflicts: 0, conflicts_max: spec.retries, has_written: false },
            spec,
            usage: KeyUsage::default(),
            outcome: None,
            lock_owner: None,
            work,
        })
    }

    /// Starts a job, or queues it if another job holds one of its keys.
    fn submit(&self, job: TransactionJob) {
        match self.service.transactions.locks.lock(job) {
            LockOutcome::Acquired(job) if job.state.mode == JobMode::Alone => {
                TransactionBundle::new(&self.service, vec![job], BundleKind::Single).spawn();
            }
            LockOutcome::Acquired(job) => self.add_to_arrivals(job),
            LockOutcome::Queued => {
                // The holder of the locks may be waiting for more jobs to share the next commit.
                self.service.transactions.returning.record_arrival();
                watch_lock_queue(&self.service);
            }
        }
    }

    /// Adds a job to those that will start together. The first one spawns the task that starts them.
    fn add_to_arrivals(&self, job: TransactionJob) {
        let mut arrivals = self.arrivals();
        arrivals.push(job);
        if arrivals.len() == 1 {
            drop(arrivals);
            tokio::spawn(self.clone().start_arrivals());
        }
    }

    async fn start_arrivals(self) {
        // Tokio resumes this task after the other ready tasks, which may add their jobs first.
        tokio::task::yield_now().await;

        // Unlike `mem::take`, this leaves the list its capacity for the next arrivals.
        let mut jobs = self.arrivals().split_off(0);
        while !jobs.is_empty() {
            let combined = take_combined(&mut jobs);
            TransactionBundle::new(&self.service, combined, BundleKind::Combined).spawn();
        }
    }

    fn arrivals(&self) -> MutexGuard<'_, Vec<TransactionJob>> {
        self.service.transactions.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct ClosureWork<F, T> {
    closure: F,
    result: Option<T>,
    reply: Option<oneshot::Sender<JobResult<T>>>,
}

impl<T: Send, E: Send, F: FnMut(&mut TransactionView) -> Result<T, E> + Send> TransactionWork
    for ClosureWork<F, Result<T, E>>
{
    fn run(&mut self, view: &mut TransactionView) -> bool {
        // Drop the previous attempt's result first, because it may hold memory.
        self.result = None;
        let result = (self.closure)(view);
        self.result.insert(result).is_ok()
    }

    fn finish(&mut self, end: JobEnd) {
        let Some(reply) = self.reply.take() else { return };
        let result = match end {
            JobEnd::Committed => Ok(self.result.take()),
            JobEnd::GaveUp => Ok(None),
            JobEnd::Failed(error) => Err(error),
        };
        let _ = reply.send(result);
    }
}
