//! Decides which transactions run together, and starts them.
//!
//! Reading, committing and waiting for the store cost much more than a typical transaction itself.
//! Small transactions that arrive at the same time therefore run as one group, even if they share
//! no keys. No timer is involved: the group starts as soon as its async worker has no other ready
//! task, so a single client does not wait.

use std::sync::{Arc, MutexGuard, PoisonError};

use super::{
    group::{GroupResources, TransactionGroup},
    job::TransactionJob,
};
use crate::{Service, limits::COMBINED_STEPS_MAX};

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

    /// Starts a job, or queues it if another job holds one of its keys.
    pub(super) fn submit(&self, job: TransactionJob) {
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
