//! One attempt of a bundle: it reads the declared keys, runs the jobs and commits one batch
//! (`commit.rs`).
//!
//! An attempt reports outcomes, and `next_step.rs` decides what follows from them. The attempt itself
//! chooses just the thread for the jobs, and the source of the next attempt's reads after a conflict.
//!
//! A *job* is one transaction, and a *bundle* is a list of jobs that share one read and one commit.
//! The jobs run on a *view*, which holds their reads and pending writes. A job *declares* the keys
//! that it knows in advance. `pool_for` chooses where the jobs run from their slowest `JobMode`:
//!
//! | Mode | Little work | Heavy work |
//! |---|---|---|
//! | `Quick` (known to be short) | Async worker | `heavy_writes` pool |
//! | `Trial` (may be slow) | Async worker | `blocking` pool |
//! | `Thread` or `Alone`, or any mode on a snapshot | `blocking` pool | `blocking` pool |

use std::time::Instant;

use foldhash::{HashSet, HashSetExt};
use kvstore_types::{Consistency, Key, Projection};
use tokio::runtime::Handle;

use super::{
    bundle::{ReadSource, TransactionBundle},
    bundling::delays_smaller_job,
    concurrent_reads::{read_concurrently, read_limited},
    job::{ReadRequirement, TransactionJob, run_jobs},
    key_locks::LockRequest,
    next_step::{AttemptOutcome, BundleKind, JobMode},
    threads::{ThreadPermit, ThreadPool, ThreadPools},
    view::{PendingCommit, TransactionView},
};
use crate::{Caller, ServiceError};

impl TransactionBundle {
    /// Returns the outcome for the jobs that have no separate outcome.
    pub(super) async fn attempt(&mut self) -> Result<AttemptOutcome, ServiceError> {
        let Some(deadline) = self.latest_deadline() else {
            return Ok(AttemptOutcome::Overdue);
        };

        // A database ends an idle snapshot, so a snapshot must not wait for its thread. The thread
        // is therefore acquired before `read` takes the snapshot.
        let mut thread = None;
        if matches!(self.source, ReadSource::Snapshot) {
            let pool = &self.service.transactions.threads.blocking;
            thread = Some(pool.acquire(deadline.into()).await?);
        }

        let mut view = self.read().await?;
        if view.snapshot.is_none() {
            // Release the thread, because the jobs may not need one without a snapshot.
            thread = None;
        }

        // The batch can contain values that were read, and it outlives the view.
        let _memory = std::mem::take(&mut view.reservations);
        self.prepare_for_paged_collections(&mut view);

        let changes = match pool_for(&self.service.transactions.threads, &view, &self.jobs) {
            None => run_jobs(view, &mut self.jobs),
            // A combined bundle joins jobs that share no keys. A job must not wait for a thread
            // that only unrelated jobs need, so the bundle has to be split.
            Some(_) if self.kind == BundleKind::Combined => return Ok(AttemptOutcome::CannotShare),
            Some(pool) => {
                let thread = match thread {
                    Some(thread) => thread,
                    None => pool.acquire(deadline.into()).await?,
                };
                self.run_jobs_on_thread(thread, view).await?
            }
        };

        // An outcome normally applies to the whole bundle, but running the jobs can give a job its
        // own outcome. Such jobs take their next step now, before the commit.
        self.settle_own_outcomes();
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

    /// Reads the declared keys. They need no common snapshot, because the commit validates them.
    async fn read(&mut self) -> Result<Box<TransactionView>, ServiceError> {
        let service = &self.service;
        let keys = declared_reads(&self.jobs);

        match std::mem::take(&mut self.source) {
            ReadSource::Store => {}
            // The previous attempt only read, and has fetched these entries for its validation.
            ReadSource::Validation(view) => return Ok(view),
            ReadSource::Snapshot => {
                let keys: Vec<Key> = keys.iter().map(|(key, _)| (*key).clone()).collect();
                let snapshot = Box::pin(service.snapshot_view(Caller::anonymous(), &keys)).await?;
                if let Some(view) = snapshot {
                    return Ok(view);
                }
                // The store has no snapshots, so the keys are read as usual.
            }
        }

        // The view needs no permissions yet, because each job sets its own caller.
        let mut view = Box::new(service.view(Caller::anonymous(), keys.len()));

        // In a cluster, a linearizable read waits until this node has caught up (a *read barrier*).
        // If the store is postponing its next commit until this bundle's batch arrives, that wait
        // would delay the store too. A stale read is safe, because the commit validates the reads.
        view.may_be_stale = service.is_replicated() && self.holds_back_next_commit();
        let consistency =
            if view.may_be_stale { Consistency::Stale } else { Consistency::Linearizable };

        let store = &*service.store;
        let insert = |key: &Key, entry| view.insert(key, entry);
        // A pipeline consists of independent operations, so its caller can split it. Its read
        // therefore fails before the values can use up the memory budget.
        let result = if self.jobs.iter().any(|job| job.spec.is_pipeline) {
            let budget_bytes = service.budget().limit();
            Box::pin(read_limited(store, &keys, consistency, insert, budget_bytes)).await
        } else {
            read_concurrently(store, &keys, consistency, insert).await.map(|()| Vec::new())
        };

        match result {
            Ok(reservations) => {
                view.reservations = reservations;
                let has_read = !keys.is_empty();
                view.allow_undeclared_reads(has_read);
                Ok(view)
            }
            Err(error) => {
                // Release the values that were read, because memory may be short.
                drop(view);
                let keys = keys_read_in_full(keys);
                Err(service.classify_read_error(error.into(), &keys).await)
            }
        }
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

        // Only a thread may wait for the pages of a remote store.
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
        match self.kind {
            BundleKind::Single => false,
            BundleKind::Queued => changes.needs_own_commit,
            BundleKind::Combined => {
                changes.needs_own_commit
                    || changes
                        .batch
                        .as_ref()
                        .is_some_and(|batch| delays_smaller_job(batch, &self.jobs))
            }
        }
    }
}

/// Returns the distinct declared keys that must be read, each with a projection that satisfies all
/// jobs. The keys whose values are needed come first.
pub(super) fn declared_reads(jobs: &[TransactionJob]) -> Vec<(&Key, Projection)> {
    let count = jobs.iter().map(|job| job.spec.keys.len()).sum();
    let mut reads = Vec::with_capacity(count);
    let mut seen = HashSet::with_capacity(count);

    // The requirements are ordered `Nothing`, `Header`, `Bytes`, `Value`, and the last two need the
    // value. Listing those keys first keeps the second loop from adding them as headers.
    for (key, need) in declared_keys(jobs) {
        if *need < ReadRequirement::Bytes {
            continue;
        }
        let is_new = seen.insert(key);
        if is_new {
            reads.push((key, Projection::Full));
        }
    }

    for (key, need) in declared_keys(jobs) {
        if *need != ReadRequirement::Header {
            continue;
        }
        let is_new = seen.insert(key);
        if is_new {
            reads.push((key, Projection::Header));
        }
    }
    reads
}

fn declared_keys(jobs: &[TransactionJob]) -> impl Iterator<Item = &(Key, ReadRequirement)> {
    jobs.iter().flat_map(|job| &job.spec.keys)
}

fn keys_read_in_full(reads: Vec<(&Key, Projection)>) -> Vec<Key> {
    reads
        .into_iter()
        .filter(|(_, projection)| *projection == Projection::Full)
        .map(|(key, _)| key.clone())
        .collect()
}

/// Returns the thread pool that the jobs need, or `None` if they can run on an async worker.
fn pool_for<'a>(
    threads: &'a ThreadPools,
    view: &TransactionView,
    jobs: &[TransactionJob],
) -> Option<&'a ThreadPool> {
    let steps = jobs.iter().map(|job| job.spec.steps).sum();
    let parsed_keys =
        declared_keys(jobs).filter(|(_, need)| *need == ReadRequirement::Value).map(|(key, _)| key);
    let is_heavy = view.is_heavy_write(steps, parsed_keys);

    let slowest_mode = jobs.iter().map(|job| job.state.mode).max()?;
    // Every read from a snapshot blocks.
    if view.snapshot.is_some() {
        return Some(&threads.blocking);
    }
    match slowest_mode {
        JobMode::Quick => is_heavy.then_some(&threads.heavy_writes),
        JobMode::Trial => is_heavy.then_some(&threads.blocking),
        JobMode::Thread | JobMode::Alone => Some(&threads.blocking),
    }
}
