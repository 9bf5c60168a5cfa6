//! The scheduler's decisions, as one function without side effects.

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
    /// Another job has left the bundle, and the batch contained its writes.
    Invalidated,
    NeedsThread,
    TooSlow,
    /// Another job holds or awaits a key that this one used without declaring it.
    MissingLocks,
    /// The jobs cannot share a commit or a thread.
    CannotShare,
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
    /// Start a new bundle at once with the jobs that share its keys, which takes over their locks.
    Split,
    /// Commit separately after the earlier jobs of the bundle, which keeps all locks.
    RunInTurn,
}

pub(super) fn next_step(outcome: &AttemptOutcome, job: JobState, bundle: BundleKind) -> NextStep {
    use AttemptOutcome as Outcome;
    use BundleKind::{Combined, Queued, Single};

    match (outcome, bundle) {
        (Outcome::Committed, _) => NextStep::Reply,
        (Outcome::Conflict, _) if job.conflicts > job.conflicts_max => NextStep::GiveUp,
        (Outcome::Conflict | Outcome::CannotShare, Combined) => NextStep::Split,
        (Outcome::Conflict | Outcome::Invalidated, _) => NextStep::Retry,
        (Outcome::TooSlow, _) if job.mode >= JobMode::Thread => NextStep::Requeue(JobMode::Alone),
        (Outcome::TooSlow | Outcome::NeedsThread, _) => {
            NextStep::Requeue(job.mode.max(JobMode::Thread))
        }
        (Outcome::MissingLocks, _) => NextStep::Requeue(job.mode),
        (Outcome::CannotShare, Queued | Single) => NextStep::RunInTurn,
        (Outcome::Overdue, _) if job.conflicts > 0 => NextStep::GiveUp,
        (Outcome::Overdue, _) => NextStep::Fail(RejectionReason::WriteQueueTimeout.into()),
        (Outcome::BundleFailed(error), Combined)
            if may_spare_some_jobs(error) || !job.has_written =>
        {
            NextStep::Split
        }
        (Outcome::BundleFailed(error), Queued) if may_spare_some_jobs(error) => NextStep::RunInTurn,
        (Outcome::Failed(error) | Outcome::BundleFailed(error), _) => NextStep::Fail(error.clone()),
    }
}

/// Nothing was applied after these errors. A store error, such as corruption, may concern one key.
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
