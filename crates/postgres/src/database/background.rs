//! The background tasks of a node.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{StoreError, StoreState, job_health};
use tokio::{
    task::AbortHandle,
    time::{MissedTickBehavior, interval},
};

use super::pool::ConnectionPool;

/// Work that is repeated at an interval.
pub(super) trait PeriodicJob: Send + 'static {
    /// A description of the job for log messages.
    const NAME: &str;

    /// Does the work of one interval, which is called a *round*.
    fn run_round(&mut self) -> impl Future<Output = Result<(), StoreError>> + Send;
}

/// A handle to a task. Dropping it stops the task.
pub(super) struct BackgroundTask(AbortHandle);

impl BackgroundTask {
    pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(task).abort_handle())
    }

    pub(super) fn repeat<Job: PeriodicJob>(
        pool: &Arc<ConnectionPool>,
        every: Duration,
        mut job: Job,
    ) -> Self {
        let pool = Arc::clone(pool);
        Self::spawn(async move {
            let mut ticks = interval(every);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

            loop {
                ticks.tick().await;
                let result = job.run_round().await;

                // A failure during an outage is not recorded, because the outage is already
                // reported with its cause.
                if result.is_ok() || pool.availability().state() == StoreState::Ready {
                    job_health::record(Job::NAME, &result);
                }
            }
        })
    }

    pub(super) fn stop(&self) {
        self.0.abort();
    }
}

impl Drop for BackgroundTask {
    fn drop(&mut self) {
        self.stop();
    }
}
