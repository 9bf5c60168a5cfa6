//! One attempt of a bundle: it reads the declared keys (`declared_reads.rs`), runs the jobs
//! (`run_jobs.rs`) and commits one batch (`commit/mod.rs`).
//!
//! A *job* is one transaction, and a *bundle* is a list of jobs that share one read and one commit.
//! The jobs run on a *view*, which holds their reads and pending writes. An attempt only reports
//! outcomes, and `next_step.rs` decides what follows from them.

use std::time::Instant;

use tokio::runtime::Handle;

use super::{ReadSource, TransactionBundle, grouping::delays_smaller_job};
use crate::{
    ServiceError,
    transactions::{
        executor::{Executor, choose_executor},
        key_locks::LockRequest,
        next_step::{AttemptOutcome, BundleKind, JobMode},
        run_jobs::run_jobs,
        threads::ThreadPermit,
        view::{PendingCommit, TransactionView},
    },
};

impl TransactionBundle {
    /// Returns the outcome for the jobs that have no separate outcome.
    pub(super) async fn attempt(&mut self) -> Result<AttemptOutcome, ServiceError> {
        let Some(deadline) = self.latest_deadline() else {
            return Ok(AttemptOutcome::Overdue);
        };

        let mut snapshot_thread = self.thread_for_snapshot(deadline).await?;
        let mut view = self.read().await?;
        if view.snapshot.is_none() {
            // Release the thread, because the jobs may not need one without a snapshot.
            snapshot_thread = None;
        }

        // The batch can contain values that were read, and it outlives the view.
        let _memory = std::mem::take(&mut view.reservations);
        self.prepare_for_paged_collections(&mut view);

        let changes = match choose_executor(&self.service.transactions.threads, &view, &self.jobs) {
            Executor::AsyncWorker => run_jobs(view, &mut self.jobs),
            // A combined bundle joins jobs that share no keys. A job must not wait for a thread
            // that only unrelated jobs need, so the bundle has to be split.
            Executor::Pool(_) if self.kind == BundleKind::Combined => {
                return Ok(AttemptOutcome::CannotShare);
            }
            Executor::Pool(pool) => {
                let thread = match snapshot_thread {
                    Some(thread) => thread,
                    None => pool.acquire(deadline.into()).await?,
                };
                self.run_jobs_on_thread(thread, view).await?
            }
        };

        // An outcome normally applies to the whole bundle, but running the jobs can give a job its
        // own outcome. Such jobs take their next step now, before the commit.
        self.take_steps_for_own_outcomes();
        if self.jobs.is_empty() {
            // No job is left to receive this outcome, and nothing has been written.
            return Ok(AttemptOutcome::Committed);
        }
        if self.must_separate(&changes) {
            return Ok(AttemptOutcome::CannotShare);
        }

        self.commit(changes).await
    }

    /// Returns the latest deadline of any job, or `None` if all jobs are overdue.
    fn latest_deadline(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let limits = self.service.limits().time;
        let latest = self.jobs.iter_mut().map(|job| job.deadline(now, limits)).max()?;
        (now <= latest).then_some(latest)
    }

    /// Acquires a thread in advance if this attempt will read a snapshot. A database ends an idle
    /// snapshot, so a snapshot must not wait for its thread.
    async fn thread_for_snapshot(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<ThreadPermit>, ServiceError> {
        if !matches!(self.source, ReadSource::Snapshot) {
            return Ok(None);
        }

        let pool = &self.service.transactions.threads.blocking;
        Ok(Some(pool.acquire(deadline.into()).await?))
    }

    /// Prepares for *paged* collections, whose elements are in separate entries (pages). The view
    /// gets the pages of the previous commit from `handover`. The jobs on such collections move to
    /// a slower mode, because their work is not known in advance.
    fn prepare_for_paged_collections(&mut self, view: &mut TransactionView) {
        if let Some(handover) = &mut self.handover
            && let Some(pages) = handover.pages.take()
        {
            view.adopt_pages(&pages);
        }
        if !view.has_paged_heads() {
            return;
        }

        // Only a thread may wait for the pages of a remote store. With a local store, `Trial` first
        // tries the async worker under a time limit.
        let mode = if view.reads_locally() { JobMode::Trial } else { JobMode::Thread };
        for job in &mut self.jobs {
            // The modes are ordered from `Quick` to `Alone`, so a job only moves to a slower one.
            if job.state.mode < mode && job.keys().any(|key| view.is_paged_head(key)) {
                job.state.mode = mode;
            }
        }
    }

    async fn run_jobs_on_thread(
        &mut self,
        thread: ThreadPermit,
        mut view: Box<TransactionView>,
    ) -> Result<PendingCommit, ServiceError> {
        let mut jobs = std::mem::take(&mut self.jobs);
        view.runtime = Some(Handle::current());

        let running = thread.run(move || {
            let changes = run_jobs(view, &mut jobs);
            (changes, jobs)
        });
        let (changes, jobs) = running.await?;

        self.jobs = jobs;
        Ok(changes)
    }

    /// Returns whether the jobs must not commit these changes together.
    fn must_separate(&self, changes: &PendingCommit) -> bool {
        if self.kind == BundleKind::Single {
            return false;
        }
        if changes.needs_own_commit {
            return true;
        }

        let Ok(Some(batch)) = &changes.batch else { return false };
        self.kind == BundleKind::Combined && delays_smaller_job(batch, &self.jobs)
    }
}
