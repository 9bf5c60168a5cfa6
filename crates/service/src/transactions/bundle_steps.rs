//! Carries out the step that [`next_step`] chooses for each job of a bundle after an attempt.
//!
//! A *job* is one transaction, and a *bundle* is a list of jobs that hold their locks and share one
//! commit. An attempt has one outcome for the whole bundle, but a job can also get its own outcome,
//! which takes precedence.

use foldhash::HashSet;
use kvstore_types::Key;

use super::{
    group::TransactionBundle,
    key_groups::split_by_keys,
    key_locks::LockRequest,
    next_step::{AttemptOutcome, BundleKind, NextStep, next_step},
    transaction::{JobEnd, TransactionJob},
};

/// The jobs that continue outside their bundle.
#[derive(Default)]
struct LeavingJobs {
    to_new_bundles: Vec<TransactionJob>,
    to_lock_queue: Vec<TransactionJob>,
}

impl TransactionBundle {
    /// Takes the next step for each job, based on its own outcome or else on that of the bundle.
    pub(super) fn take_next_steps(&mut self, bundle_outcome: &AttemptOutcome) {
        let mut leaving = LeavingJobs::default();
        for mut job in std::mem::take(&mut self.jobs) {
            let own_outcome = job.outcome.take();
            self.take_step(job, own_outcome.as_ref().unwrap_or(bundle_outcome), &mut leaving);
        }
        self.send_away(leaving);
    }

    /// Takes the next step for the jobs that have their own outcome. The other jobs stay.
    pub(super) fn take_steps_for_own_outcomes(&mut self) {
        if self.jobs.iter().all(|job| job.outcome.is_none()) {
            return;
        }

        let mut leaving = LeavingJobs::default();
        for mut job in std::mem::take(&mut self.jobs) {
            match job.outcome.take() {
                Some(outcome) => self.take_step(job, &outcome, &mut leaving),
                None => self.jobs.push(job),
            }
        }
        self.send_away(leaving);
    }

    fn take_step(
        &mut self,
        mut job: TransactionJob,
        outcome: &AttemptOutcome,
        leaving: &mut LeavingJobs,
    ) {
        match next_step(outcome, job.state, self.kind) {
            NextStep::Reply => job.work.finish(JobEnd::Committed),
            NextStep::GiveUp => job.work.finish(JobEnd::GaveUp),
            NextStep::Fail(error) => job.work.finish(JobEnd::Failed(error)),
            NextStep::Retry => self.jobs.push(job),
            NextStep::RunInTurn => self.in_turn.push_back(job),
            NextStep::Split => leaving.to_new_bundles.push(job),
            NextStep::Requeue(mode) => {
                job.state.mode = mode;
                leaving.to_lock_queue.push(job);
            }
        }
    }

    fn send_away(&mut self, leaving: LeavingJobs) {
        if !leaving.to_new_bundles.is_empty() {
            self.split_off(leaving.to_new_bundles);
        }
        if !leaving.to_lock_queue.is_empty() {
            self.requeue(leaving.to_lock_queue);
        }
    }

    /// Starts new bundles for these jobs, which take over their locks.
    fn split_off(&mut self, jobs: Vec<TransactionJob>) {
        let moved: HashSet<&Key> = jobs.iter().flat_map(LockRequest::keys).collect();
        self.keys.retain(|key| !moved.contains(key));

        for jobs in split_by_keys(jobs) {
            let mut bundle = Self::new(&self.service, jobs, BundleKind::Queued);
            bundle.handover.clone_from(&self.handover);
            bundle.spawn();
        }
    }
}
