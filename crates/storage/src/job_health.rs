//! Reports background jobs that keep failing, in the log, in metrics and in health responses.
//!
//! Like the log and the metrics, the state belongs to the process, which runs one node.

use std::{collections::BTreeMap, fmt::Display};

use parking_lot::Mutex;

use crate::{
    limits::{JOB_FAILURES_PER_WARNING, JOB_FAILURES_REPORTED_MIN},
    metrics,
};

/// The number of consecutive failures of each job, and its last error.
type JobFailures = BTreeMap<&'static str, (u64, String)>;

static FAILURES: Mutex<JobFailures> = Mutex::new(BTreeMap::new());

/// Records the result of one round. `job` completes the sentence "The node cannot ...".
pub fn record<T>(job: &'static str, result: &Result<T, impl Display>) {
    update(job, result, 0);
}

/// Like [`record`], but reports the first failure. Use it for work that is not retried soon, such
/// as the reload of a file.
pub fn record_without_retry<T>(job: &'static str, result: &Result<T, impl Display>) {
    update(job, result, JOB_FAILURES_REPORTED_MIN);
}

/// Records a round that failed.
pub fn record_failure(job: &'static str, error: impl Display) {
    record(job, &Err::<(), _>(error));
}

/// Forgets the failures of a job that has succeeded, or that this node no longer runs.
pub fn clear(job: &'static str) {
    record(job, &Ok::<_, &str>(()));
}

/// Describes the jobs that keep failing, if there are any.
#[must_use]
pub fn problem() -> Option<String> {
    failing(&FAILURES.lock()).reduce(|all, next| format!("{all}; {next}"))
}

fn update<T>(job: &'static str, result: &Result<T, impl Display>, count_min: u64) {
    let mut jobs = FAILURES.lock();
    if let Err(error) = result {
        let (count, last) = jobs.entry(job).or_default();
        *count = count_min.max(*count + 1);
        *last = error.to_string();
        if *count % JOB_FAILURES_PER_WARNING == JOB_FAILURES_REPORTED_MIN {
            tracing::warn!(job, %error, "a background job keeps failing");
        } else {
            tracing::debug!(job, %error, "a background job failed");
        }
    } else if jobs.remove(job).is_some_and(|(count, _)| count >= JOB_FAILURES_REPORTED_MIN) {
        tracing::info!(job, "a background job works again");
    }
    metrics::publish(vec![("failing_jobs", f64::from(failing(&jobs).count() as u32))]);
}

fn failing(jobs: &JobFailures) -> impl Iterator<Item = String> {
    jobs.iter()
        .filter(|(_, (count, _))| *count >= JOB_FAILURES_REPORTED_MIN)
        .map(|(job, (_, error))| format!("the node cannot {job}: {error}"))
}
