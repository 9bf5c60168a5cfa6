//! The background tasks of a node.

use std::time::Duration;

use kvstore_storage::StoreError;
use tokio::{
    task::AbortHandle,
    time::{MissedTickBehavior, interval},
};

/// Work that is repeated at an interval.
pub(super) trait PeriodicJob: Send + 'static {
    /// A description of the job for log messages.
    const NAME: &str;

    fn run_round(&mut self) -> impl Future<Output = Result<(), StoreError>> + Send;
}

/// A handle to a task. Dropping it stops the task.
pub(super) struct BackgroundTask(AbortHandle);

impl BackgroundTask {
    pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(task).abort_handle())
    }

    pub(super) fn repeat<Job: PeriodicJob>(every: Duration, mut job: Job) -> Self {
        Self::spawn(async move {
            let mut ticks = interval(every);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                // The next round tries again. Requests already report an unavailable database.
                if let Err(error) = job.run_round().await {
                    tracing::debug!(%error, "failed to {}", Job::NAME);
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
