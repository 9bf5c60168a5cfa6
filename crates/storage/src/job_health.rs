//! Reports background jobs that keep failing, in the log, in metrics and in health responses.
//!
//! Like the log and the metrics, the state belongs to the process, which runs one node.

use std::{collections::BTreeMap, fmt::Display};

use parking_lot::Mutex;

use crate::{
    limits::{JOB_FAILURES_PER_WARNING, JOB_FAILURES_REPORTED_MIN},
    metrics,
};

#[derive(Default)]
struct FailureStreak {
    /// The number of consecutive failures.
    count: u64,
    last_error: String,
}

impl FailureStreak {
    const fn is_reported(&self) -> bool {
        self.count >= JOB_FAILURES_REPORTED_MIN
    }
}

/// When a failing job is reported.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reporting {
    AfterRepeatedFailures,
    AtFirstFailure,
}

/// The jobs whose last round failed.
type JobFailures = BTreeMap<&'static str, FailureStreak>;

static FAILURES: Mutex<JobFailures> = Mutex::new(BTreeMap::new());

/// Records the result of one round. `job` completes the sentence "The node cannot ...".
pub fn record<T>(job: &'static str, result: &Result<T, impl Display>) {
    update(job, result, Reporting::AfterRepeatedFailures);
}

/// Like [`record`], but reports the first failure. Use it for work that is not retried soon, such
/// as the reload of a file.
pub fn record_without_retry<T>(job: &'static str, result: &Result<T, impl Display>) {
    update(job, result, Reporting::AtFirstFailure);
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

fn update<T>(job: &'static str, result: &Result<T, impl Display>, reporting: Reporting) {
    let mut jobs = FAILURES.lock();
    match result {
        Ok(_) => end_streak(&mut jobs, job),
        Err(error) => extend_streak(&mut jobs, job, error, reporting),
    }

    let failing_jobs = failing(&jobs).count() as u32;
    metrics::publish(vec![("failing_jobs", f64::from(failing_jobs))]);
}

fn extend_streak(
    jobs: &mut JobFailures,
    job: &'static str,
    error: &impl Display,
    reporting: Reporting,
) {
    let streak = jobs.entry(job).or_default();
    streak.count += 1;
    streak.last_error = error.to_string();
    if reporting == Reporting::AtFirstFailure {
        // Count the failure as a streak that is long enough to be reported.
        streak.count = streak.count.max(JOB_FAILURES_REPORTED_MIN);
    }

    // Warn when the job is first reported, and again after every `JOB_FAILURES_PER_WARNING`
    // failures.
    let is_warning_due = streak.count % JOB_FAILURES_PER_WARNING == JOB_FAILURES_REPORTED_MIN;
    if is_warning_due {
        tracing::warn!(job, %error, "a background job keeps failing");
    } else {
        tracing::debug!(job, %error, "a background job failed");
    }
}

fn end_streak(jobs: &mut JobFailures, job: &'static str) {
    let streak = jobs.remove(job);
    if streak.is_some_and(|streak| streak.is_reported()) {
        tracing::info!(job, "a background job works again");
    }
}

fn failing(jobs: &JobFailures) -> impl Iterator<Item = String> {
    jobs.iter()
        .filter(|(_, streak)| streak.is_reported())
        .map(|(job, streak)| format!("the node cannot {job}: {}", streak.last_error))
}
