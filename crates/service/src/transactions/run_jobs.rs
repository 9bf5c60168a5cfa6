//! Runs the jobs of a bundle one after another on their shared view.
//!
//! A *job* is one transaction, and a *bundle* is a list of jobs that share one commit. The *view*
//! holds their reads and pending writes. A job has two separate limits:
//!
//! - Its *deadline* covers all waiting and retrying. After the deadline, the job is `Overdue`.
//! - Its *time limit* covers one run, so that the job cannot delay others. A job that passes the
//!   limit is `TooSlow`, and runs again on a blocking thread or in a bundle of its own. A `Quick`
//!   job is known to be short, so it has no time limit.

use std::time::Instant;

use super::{
    next_step::{AttemptOutcome, JobMode},
    transaction::{Job, TransactionJob, TransactionWork},
    view::{PendingCommit, TransactionView},
};
use crate::limits::INLINE_TIME_STEPS;

/// How one run of a job has ended.
enum RunEnd {
    /// The job's result is valid if the bundle's commit succeeds.
    AwaitsCommit,
    /// The job does not take part in the commit, and has left no writes in the view.
    OwnOutcome(AttemptOutcome),
}

/// Runs the jobs in order, and returns what they have to commit.
pub(super) fn run_jobs(
    mut view: Box<TransactionView>,
    jobs: &mut [TransactionJob],
) -> PendingCommit {
    // A bundle holds the locks of all its jobs, so one slow job would delay the clients of the others.
    let limits = view.time_limits();
    let limit = if view.is_on_thread() { limits.bundle } else { 2 * limits.inline };
    let mut now = Instant::now();
    let bundle_end = if jobs.len() > 1 { Some(now + limit) } else { None };

    for (index, job) in jobs.iter_mut().enumerate() {
        // Quick jobs on an async worker take so little time that they share one clock reading.
        let may_be_slow = job.state.mode != JobMode::Quick || view.is_on_thread();
        if index > 0 && may_be_slow {
            now = Instant::now();
        }

        job.outcome = match job.run(&mut view, now, bundle_end) {
            RunEnd::AwaitsCommit => None,
            RunEnd::OwnOutcome(outcome) => Some(outcome),
        };
    }

    view.into_commit()
}

impl Job<dyn TransactionWork> {
    /// `bundle_end` is the time limit that the jobs of a bundle share, if there are several.
    fn run(
        &mut self,
        view: &mut TransactionView,
        now: Instant,
        bundle_end: Option<Instant>,
    ) -> RunEnd {
        if now > self.deadline(now, view.time_limits()) {
            return RunEnd::OwnOutcome(AttemptOutcome::Overdue);
        }
        let is_bundle_out_of_time = bundle_end.is_some_and(|end| now >= end);
        if is_bundle_out_of_time && self.state.mode != JobMode::Quick {
            // Bundles have more time on a thread, so more jobs can share each commit on a busy key.
            return RunEnd::OwnOutcome(AttemptOutcome::NeedsThread);
        }

        // Record that the job has had a thread. If it is still too slow, it then gets its own
        // bundle instead of another try on a shared thread.
        if self.state.mode == JobMode::Trial && view.is_on_thread() {
            self.state.mode = JobMode::Thread;
        }

        let time_limit = self.time_limit(view, now, bundle_end);
        view.begin_job(&self.spec.caller, now, time_limit);
        match self.run_closure(view) {
            Ok(()) => self.end_after_success(view),
            Err(RolledBack) => end_after_rollback(view, time_limit),
        }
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

    /// Runs the job's closure under a savepoint, and records which keys it has used.
    fn run_closure(&mut self, view: &mut TransactionView) -> Result<(), RolledBack> {
        let result = view.atomically(|view| {
            let has_succeeded = self.work.run(view);
            if has_succeeded && !view.is_interrupted() { Ok(()) } else { Err(RolledBack) }
        });

        self.usage = std::mem::take(&mut view.usage);
        self.state.has_written = self.usage.writes > 0;
        result
    }

    fn end_after_success(&self, view: &mut TransactionView) -> RunEnd {
        // A job that has only read one stored entry has nothing to validate, so it ends now.
        if view.try_detach_single_read(&self.usage) {
            return RunEnd::OwnOutcome(AttemptOutcome::Committed);
        }
        RunEnd::AwaitsCommit
    }
}

/// The closure has failed or was interrupted, so its writes have been undone.
struct RolledBack;

fn end_after_rollback(view: &mut TransactionView, time_limit: Option<Instant>) -> RunEnd {
    if let Some(interruption) = view.interruption.take() {
        return RunEnd::OwnOutcome(interruption);
    }
    if time_limit.is_some_and(|limit| Instant::now() >= limit) {
        return RunEnd::OwnOutcome(AttemptOutcome::TooSlow);
    }

    // The closure's own error is its result, which is valid once the commit has checked its reads.
    RunEnd::AwaitsCommit
}
