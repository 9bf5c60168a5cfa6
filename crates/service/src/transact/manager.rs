//! Decides which transactions run together, and starts them.
//!
//! Reading, committing and waiting for the store cost much more than a typical transaction itself.
//! Small transactions that arrive at the same time therefore run as one group, even if they share
//! no keys. No timer is involved: the group starts as soon as its async worker has no other ready
//! task, so a single client does not wait.

use std::{
    sync::{Arc, MutexGuard, PoisonError},
    time::Duration,
};

use kvstore_storage::RejectionReason;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::{
    group::{GroupResources, TransactionGroup},
    job::{TransactionJob, TransactionSpec, TransactionWork},
    view::TransactionView,
    view_error::ViewError,
};
use crate::{Service, ServiceError, limits::COMBINED_STEPS_MAX};

/// How often an overdue transaction checks whether it has returned to the lock queue, where it can
/// be withdrawn.
const OVERDUE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs all transactions of a node. Cloning it is cheap.
#[derive(Clone)]
pub struct TransactionManager {
    pub(super) resources: Arc<GroupResources>,
}

impl TransactionManager {
    /// Creates a transaction manager. All managers of a service share its locks and threads.
    #[must_use]
    pub fn new(service: Service) -> Self {
        let state = Arc::clone(&service.transactions);
        Self { resources: Arc::new(GroupResources { service, state }) }
    }

    /// Runs a closure as a job. If `is_alone` is set, it sees no uncommitted writes of other jobs.
    pub(super) async fn run<T: Send + 'static, E: Send + 'static>(
        &self,
        transaction: TransactionSpec,
        is_alone: bool,
        closure: impl FnMut(&mut TransactionView) -> Result<T, E> + Send + 'static,
    ) -> Result<Option<Result<T, E>>, ViewError> {
        let (reply, mut response) = oneshot::channel();
        let mut job = TransactionJob::new(
            self.resources.state.locks.next_id(),
            transaction,
            Box::new(ClosureWork { closure, result: None, reply }),
        );
        job.runs_alone = is_alone;
        let (id, mut deadline) = (job.id, job.deadline);
        self.submit(job);
        loop {
            if let Ok(result) = timeout_at(deadline, &mut response).await {
                return Ok(result.unwrap_or_else(|_| {
                    Err(RejectionReason::StoreFailed
                        .outcome_unknown("the transaction was interrupted")
                        .into())
                })?);
            }
            if let Some(groups) = self.resources.state.locks.withdraw(id) {
                self.resources.start(groups);
                return Err(ServiceError::from(RejectionReason::WriteQueueTimeout).into());
            }
            deadline = Instant::now() + OVERDUE_CHECK_INTERVAL;
        }
    }

    /// Starts a job, or queues it if another job holds one of its keys.
    fn submit(&self, job: TransactionJob) {
        let Some(job) = self.resources.state.locks.lock(job) else { return };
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
        let mut jobs = std::mem::take(&mut *self.arrivals());
        while !jobs.is_empty() {
            let mut steps = 0;
            let fits = |job: &&TransactionJob| {
                steps += job.transaction.steps.max(job.transaction.keys.len());
                steps <= COMBINED_STEPS_MAX
            };
            let count = jobs.iter().rev().take_while(fits).count().max(1);
            let group = jobs.split_off(jobs.len() - count);
            tokio::spawn(TransactionGroup::new(&self.resources, &group, count > 1).run(group));
        }
    }

    fn arrivals(&self) -> MutexGuard<'_, Vec<TransactionJob>> {
        self.resources.state.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct ClosureWork<F, T> {
    closure: F,
    result: Option<T>,
    reply: oneshot::Sender<Result<Option<T>, ServiceError>>,
}

impl<T: Send, E: Send, F: FnMut(&mut TransactionView) -> Result<T, E> + Send> TransactionWork
    for ClosureWork<F, Result<T, E>>
{
    fn run(&mut self, view: &mut TransactionView) -> bool {
        // Drop the previous attempt's result first, because it may hold memory.
        self.result = None;
        self.result.insert((self.closure)(view)).is_ok()
    }

    fn finish(self: Box<Self>, is_committed: Result<bool, ServiceError>) {
        let Self { result, reply, .. } = *self;
        let _ = reply.send(is_committed.map(|is_committed| result.filter(|_| is_committed)));
    }
}
