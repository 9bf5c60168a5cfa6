//! The scheduler's decisions, as one function without side effects.
//!
//! A *job* is one transaction, and a *bundle* is a list of jobs that hold their key locks and share
//! one commit. In each *attempt*, the bundle reads the keys, runs the jobs and tries to commit.
//! `next_step` then maps each job's `AttemptOutcome` to a `NextStep`.

use kvstore_storage::RejectionReason;

use crate::ServiceError;

/// Where and with which other jobs a job runs. A job only ever moves down this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobMode {
    /// It is known to be short, so it has no time limit and can be bundled with any such job.
    Quick,
    /// It may be slow, and tries an async worker under a time limit.
    Trial,
    /// It runs on a blocking thread, under a time limit if it shares its bundle.
    Thread,
    /// It runs on a blocking thread in a bundle of one.
    Alone,
}

impl JobMode {
    pub(super) const fn needs_thread(self) -> bool {
        matches!(self, Self::Thread | Self::Alone)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct JobState {
    pub(super) mode: JobMode,
    /// The number of conflicts on keys that the job used.
    pub(super) conflicts: u32,
    pub(super) conflicts_max: u32,
    /// Whether its latest run wrote anything.
    pub(super) has_written: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BundleKind {
    Single,
    /// The jobs left the lock queue together, and are connected by shared keys.
    Queued,
    /// Several single or queued bundles that share no keys with each other.
    Combined,
}

/// How one attempt ended for a job.
#[derive(Debug, Clone)]
pub(super) enum AttemptOutcome {
    /// The job's result is valid, and any writes are durable.
    Committed,
    /// A key that the bundle read has changed.
    Conflict,
    /// The job must run again, for one of two reasons:
    ///
    /// - Another job has left the bundle, but the batch contained that job's writes.
    /// - The bundle read without waiting for this node to catch up with the cluster. Only a commit
    ///   can validate such reads, but the bundle has nothing to write.
    Invalidated,
    /// The job must wait for a read, or its bundle ran out of time before the job began.
    NeedsThread,
    /// The job has exceeded the time limit for one run.
    TooSlow,
    /// Another job holds or awaits a key that this one used without declaring it.
    MissingLocks,
    /// The jobs cannot share a commit or a thread.
    CannotShare,
    /// The job has passed its deadline for waiting and retrying.
    Overdue,
    /// An error that concerns only this job.
    Failed(ServiceError),
    /// An error of the bundle's read or commit.
    BundleFailed(ServiceError),
}

#[derive(Debug)]
pub(super) enum NextStep {
    Reply,
    Fail(ServiceError),
    /// Report that every attempt conflicted.
    GiveUp,
    /// Run again in the same bundle.
    Retry,
    /// Return to the job's original place in the lock queue.
    Requeue(JobMode),
    /// Leave a combined bundle. The job's original single or queued bundle continues at once on its
    /// own, and keeps its locks.
    Split,
    /// Run with a commit of its own after the earlier jobs of the bundle. The bundle keeps all of
    /// its locks meanwhile.
    RunInTurn,
}

/// Chooses what happens to a job after an attempt.
pub(super) fn next_step(outcome: &AttemptOutcome, job: JobState, bundle: BundleKind) -> NextStep {
    match outcome {
        AttemptOutcome::Committed => NextStep::Reply,
        AttemptOutcome::Conflict => after_conflict(job, bundle),
        AttemptOutcome::Invalidated => NextStep::Retry,
        AttemptOutcome::NeedsThread => NextStep::Requeue(job.mode.max(JobMode::Thread)),
        AttemptOutcome::TooSlow => match job.mode {
            JobMode::Quick | JobMode::Trial => NextStep::Requeue(JobMode::Thread),
            JobMode::Thread | JobMode::Alone => NextStep::Requeue(JobMode::Alone),
        },
        AttemptOutcome::MissingLocks => NextStep::Requeue(job.mode),
        AttemptOutcome::CannotShare => match bundle {
            BundleKind::Combined => NextStep::Split,
            BundleKind::Queued | BundleKind::Single => NextStep::RunInTurn,
        },
        AttemptOutcome::Overdue => {
            if job.conflicts > 0 {
                NextStep::GiveUp
            } else {
                NextStep::Fail(RejectionReason::WriteQueueTimeout.into())
            }
        }
        AttemptOutcome::Failed(error) => NextStep::Fail(error.clone()),
        AttemptOutcome::BundleFailed(error) => after_bundle_failure(error, job, bundle),
    }
}

fn after_conflict(job: JobState, bundle: BundleKind) -> NextStep {
    if job.conflicts > job.conflicts_max {
        NextStep::GiveUp
    } else if bundle == BundleKind::Combined {
        // The jobs for other keys must not keep repeating because of this conflict.
        NextStep::Split
    } else {
        NextStep::Retry
    }
}

fn after_bundle_failure(error: &ServiceError, job: JobState, bundle: BundleKind) -> NextStep {
    let may_succeed_separately = may_spare_some_jobs(error);

    // A job that wrote nothing can be repeated even if the outcome of the commit is unknown.
    if bundle == BundleKind::Combined && (may_succeed_separately || !job.has_written) {
        return NextStep::Split;
    }
    if bundle == BundleKind::Queued && may_succeed_separately {
        return NextStep::RunInTurn;
    }
    NextStep::Fail(error.clone())
}

/// Returns whether some jobs may succeed if they run separately. For example, a full disk still
/// accepts a delete, and a store error such as corruption may concern only one key. Nothing was
/// applied after these errors, so the jobs can safely run again.
fn may_spare_some_jobs(error: &ServiceError) -> bool {
    error.may_succeed_in_parts() || matches!(error, ServiceError::Store(_))
}

#[cfg(test)]
mod tests {
    use kvstore_storage::StoreError;

    use super::{AttemptOutcome::*, BundleKind::*, JobMode::*, *};

    /// Returns each outcome with the steps for a single, a queued and a combined bundle.
    fn expected_steps(job: JobState) -> Vec<(AttemptOutcome, [&'static str; 3])> {
        let modes = ["Requeue(Quick)", "Requeue(Trial)", "Requeue(Thread)", "Requeue(Alone)"];
        let requeue = |next: [JobMode; 4]| [modes[next[job.mode as usize] as usize]; 3];
        let retry = ["Retry", "Retry", "Split"];
        let mut rows = vec![
            (Committed, ["Reply"; 3]),
            (Conflict, [retry, retry, ["GiveUp"; 3]][job.conflicts as usize]),
            (Invalidated, ["Retry"; 3]),
            (NeedsThread, requeue([Thread, Thread, Thread, Alone])),
            (TooSlow, requeue([Thread, Thread, Alone, Alone])),
            (MissingLocks, requeue([Quick, Trial, Thread, Alone])),
            (CannotShare, ["RunInTurn", "RunInTurn", "Split"]),
            (Overdue, [["Fail", "GiveUp", "GiveUp"][job.conflicts as usize]; 3]),
        ];
        let separate = ["Fail", "RunInTurn", "Split"];
        let shared = ["Fail", "Fail", if job.has_written { "Fail" } else { "Split" }];
        let mut errors = vec![
            (StoreError::from(RejectionReason::DiskFull), separate),
            (RejectionReason::MemoryFull.into(), separate),
            (RejectionReason::LeaderOutdated.into(), separate),
            (StoreError::TooLarge { limit: 1 }, separate),
            (StoreError::Corrupt("one key".into()), separate),
            (RejectionReason::NoLeader.into(), shared),
            (RejectionReason::WriteQueueFull.into(), shared),
        ];
        // A write that may have been applied never runs again, whatever the reason.
        errors
            .extend(RejectionReason::ALL.iter().map(|reason| (reason.outcome_unknown(""), shared)));
        for (error, steps) in errors {
            rows.push((Failed(error.clone().into()), ["Fail"; 3]));
            rows.push((BundleFailed(error.into()), steps));
        }
        rows
    }

    #[test]
    fn every_outcome_has_the_documented_step_in_every_state() {
        for mode in [Quick, Trial, Thread, Alone] {
            for (conflicts, has_written) in (0..=2).flat_map(|n| [(n, false), (n, true)]) {
                let job = JobState { mode, conflicts, conflicts_max: 1, has_written };
                for (outcome, steps) in expected_steps(job) {
                    for (bundle, expected) in [Single, Queued, Combined].into_iter().zip(steps) {
                        let step = format!("{:?}", next_step(&outcome, job, bundle));
                        assert!(
                            step.starts_with(expected),
                            "{outcome:?}, {job:?}, {bundle:?}: {step}"
                        );
                    }
                }
            }
        }
    }
}
