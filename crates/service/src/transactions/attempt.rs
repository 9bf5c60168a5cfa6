//! One attempt of a group: it reads the declared keys, runs the jobs and commits one batch.
//!
//! An attempt reports outcomes, and `next_step.rs` decides what follows from them. The attempt itself
//! chooses just the thread for the jobs, and the source of the next attempt's reads after a conflict.

use std::{sync::Arc, time::Instant};

use foldhash::{HashSet, HashSetExt};
use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_types::{Consistency, Key, Mutation, Projection, WriteBatch, limits::READ_KEYS_MAX};
use tokio::runtime::Handle;

use super::{
    concurrent_reads::{read_concurrently, read_limited},
    group::{ReadSource, TransactionGroup},
    grouping::delays_smaller_job,
    job::{ReadRequirement, TransactionJob, run_jobs},
    key_locks::LockRequest,
    next_step::{AttemptOutcome, GroupKind, JobMode},
    threads::{ThreadPool, ThreadPools},
    view::{PendingCommit, TransactionView},
};
use crate::{
    Caller, ServiceError,
    admission::low_space::SpaceClaim,
    collections::{CheckedPages, CommittedPages},
    service::BatchWriteOutcome,
};

impl TransactionGroup {
    /// Returns the outcome for the jobs that have no separate outcome.
    pub(super) async fn attempt(&mut self) -> Result<AttemptOutcome, ServiceError> {
        let now = Instant::now();
        let deadlines =
            self.jobs.iter_mut().map(|job| job.deadline(now, self.service.limits().time));
        let Some(deadline) = deadlines.max().filter(|latest| now <= *latest) else {
            return Ok(AttemptOutcome::Overdue);
        };

        // A database ends an idle snapshot, so a snapshot must not wait for its thread.
        let mut thread = None;
        if matches!(self.source, ReadSource::Snapshot) {
            thread =
                Some(self.service.transactions.threads.blocking.acquire(deadline.into()).await?);
        }

        let mut view = self.read().await?;
        let thread = thread.filter(|_| view.snapshot.is_some());
        // The batch can contain values that were read, and it outlives the view.
        let _memory = std::mem::take(&mut view.reservations);
        if let Some(pages) = self.handover.as_mut().and_then(|handover| handover.pages.take()) {
            view.adopt_pages(&pages);
        }
        if view.has_paged_heads() {
            let mode = if view.reads_locally() { JobMode::Trial } else { JobMode::Thread };
            for job in &mut self.jobs {
                if job.state.mode < mode && job.keys().any(|key| view.is_paged_head(key)) {
                    job.state.mode = mode;
                }
            }
        }
        let changes = match pool_for(&self.service.transactions.threads, &view, &self.jobs) {
            None => run_jobs(view, &mut self.jobs),
            // A job must not wait for a thread that only unrelated jobs need.
            Some(_) if self.kind == GroupKind::Combined => return Ok(AttemptOutcome::CannotShare),
            Some(pool) => {
                let thread = match thread {
                    Some(thread) => thread,
                    None => pool.acquire(deadline.into()).await?,
                };
                let mut jobs = std::mem::take(&mut self.jobs);
                view.runtime = Some(Handle::current());
                let (changes, jobs) = thread.run(move || (run_jobs(view, &mut jobs), jobs)).await?;
                self.jobs = jobs;
                changes
            }
        };
        self.take_next_steps(None);
        if self.jobs.is_empty() {
            Ok(AttemptOutcome::Committed)
        } else if self.must_separate(&changes) {
            Ok(AttemptOutcome::CannotShare)
        } else {
            self.commit(changes).await
        }
    }

    fn must_separate(&self, changes: &PendingCommit) -> bool {
        match self.kind {
            GroupKind::Single => false,
            GroupKind::Queued => changes.needs_own_commit,
            GroupKind::Combined => {
                changes.needs_own_commit
                    || changes
                        .batch
                        .as_ref()
                        .is_some_and(|batch| delays_smaller_job(batch, &self.jobs))
            }
        }
    }

    /// Reads the declared keys. They need no common snapshot, because the commit validates them.
    async fn read(&mut self) -> Result<Box<TransactionView>, ServiceError> {
        let service = &self.service;
        let keys = declared_reads(&self.jobs);

        match std::mem::take(&mut self.source) {
            ReadSource::Store => {}
            ReadSource::Validation(view) => return Ok(view),
            ReadSource::Snapshot => {
                let keys: Vec<Key> = keys.iter().map(|(key, _)| (*key).clone()).collect();
                if let Some(view) =
                    Box::pin(service.snapshot_view(Caller::anonymous(), &keys)).await?
                {
                    return Ok(view);
                }
            }
        }
        let mut view = Box::new(service.view(Caller::anonymous(), keys.len()));
        // A cluster's read barrier would keep the store waiting, and the commit validates the reads.
        view.may_be_stale = service.is_replicated()
            && self.handover.as_ref().is_some_and(|handover| handover.hold.is_some());
        let consistency =
            if view.may_be_stale { Consistency::Stale } else { Consistency::Linearizable };
        let insert = |key: &Key, entry| view.insert(key, entry);
        let result = if self.jobs.iter().any(|job| job.spec.is_pipeline) {
            let read =
                read_limited(&*service.store, &keys, consistency, insert, service.budget().limit());
            Box::pin(read).await.map(|reservations| view.reservations = reservations)
        } else {
            read_concurrently(&*service.store, &keys, consistency, insert).await
        };
        let Err(error) = result else {
            view.allow_undeclared_reads(!keys.is_empty());
            return Ok(view);
        };
        drop(view);
        let keys: Vec<Key> = keys
            .into_iter()
            .filter(|(_, projection)| *projection == Projection::Full)
            .map(|(key, _)| key.clone())
            .collect();
        Err(service.classify_read_error(error.into(), &keys).await)
    }

    async fn commit(&mut self, changes: PendingCommit) -> Result<AttemptOutcome, ServiceError> {
        let PendingCommit { batch, torn: mut changed, has_read_parts, may_be_stale, pages, .. } =
            changes;
        let is_read_only =
            batch.iter().flat_map(WriteBatch::items).all(|item| item.mutation == Mutation::Check);
        if is_read_only && may_be_stale {
            // Without a write, only a read barrier shows that this node is still the leader.
            self.handover = None;
            return Ok(AttemptOutcome::Invalidated);
        }
        if !is_read_only && !self.lock_undeclared_keys() {
            return Ok(AttemptOutcome::Invalidated);
        }
        if let Some(batch) = batch.filter(|_| changed.is_empty()) {
            if is_read_only && let Some(view) = self.read_for_validation(&batch).await? {
                changed.extend(view.failed_conditions(&batch));
                self.source = ReadSource::Validation(view);
            } else {
                changed = match self.write(batch, pages).await {
                    Err(error) if self.fail_forwarded_jobs(&error) => {
                        return Ok(AttemptOutcome::Invalidated);
                    }
                    changed => changed?,
                };
            }
        }
        if changed.is_empty() {
            return Ok(AttemptOutcome::Committed);
        }
        for job in self.jobs.iter_mut().filter(|job| job.usage.has_read) {
            job.state.conflicts +=
                u32::from(job.usage.keys.iter().any(|key| changed.contains(key)));
        }
        if is_read_only && has_read_parts {
            self.source = ReadSource::Snapshot;
        }
        Ok(AttemptOutcome::Conflict)
    }

    /// Reads the keys of a read-only batch at one point in time, which validates the batch without
    /// a write. Returns `None` if the store cannot do that.
    async fn read_for_validation(
        &mut self,
        batch: &WriteBatch,
    ) -> Result<Option<Box<TransactionView>>, ServiceError> {
        let capabilities = self.service.store.capabilities();
        let declared = declared_reads(&self.jobs).into_iter().map(|(key, _)| key);
        let keys: HashSet<&Key> =
            declared.chain(batch.items().iter().map(|item| &item.key)).collect();
        if keys.len() > READ_KEYS_MAX || !capabilities.common_snapshot {
            return Ok(None);
        }
        let keys: Vec<Key> = keys.into_iter().cloned().collect();
        // The attempt has already waited for a read barrier, so local data is recent enough.
        let is_local = capabilities.store_wide_order;
        let consistency = if is_local { Consistency::Stale } else { Consistency::Linearizable };
        match self.service.store.read_many(&keys, consistency).await.map_err(ServiceError::from) {
            Ok(read) => {
                let mut view = Box::new(self.service.view(Caller::anonymous(), keys.len()));
                view.insert_all(&keys, read);
                view.snapshot_slot_count = keys.len();
                view.allow_undeclared_reads(true);
                Ok(Some(view))
            }
            Err(error) if error.is_too_large_to_read() || error.may_succeed_in_parts() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes the batch and returns the keys whose conditions failed.
    async fn write(
        &mut self,
        mut batch: WriteBatch,
        pages: CheckedPages,
    ) -> Result<HashSet<Key>, ServiceError> {
        let jobs = &mut self.jobs;
        let is_divisible =
            self.kind != GroupKind::Single || jobs.iter().any(|job| job.spec.is_divisible);
        let claim = SpaceClaim { class: space_class(jobs, &batch), is_divisible };
        let receipts = jobs.iter().filter_map(|job| job.usage.receipt.clone()).collect();
        if let Some(handover) = &mut self.handover {
            batch = batch.with_successor(handover.hold.take());
        }
        let batch = Arc::new(batch.with_receipts(receipts).with_request_count(jobs.len()));
        let started = batch.has_successor().then(Instant::now);
        let outcome = self.service.write_ignoring_locks(&batch, claim).await;
        if let Some((handover, started)) = self.handover.as_mut().zip(started) {
            (handover.hold, self.commit_time) = (batch.take_hold(), started.elapsed());
        }
        let outcome = outcome?;
        if let BatchWriteOutcome::Applied(applied) = &outcome {
            for audit in jobs.iter().flat_map(|job| &job.usage.audits) {
                audit.log_commit(&batch, applied);
            }
            if let Some(handover) = &mut self.handover {
                handover.pages = CommittedPages::new(pages, &batch, applied).map(Arc::new);
            }
        }
        let BatchWriteOutcome::ConditionFailed(failed) = outcome else {
            return Ok(HashSet::new());
        };
        let items = failed.iter().filter_map(|failed| batch.items().get(failed.index));
        let keys: HashSet<Key> = items.map(|item| item.key.clone()).collect();
        if keys.is_empty() { Err(ServiceError::unexpected_outcome()) } else { Ok(keys) }
    }

    /// Locks the keys that jobs used without declaring them, and returns whether all were free. A
    /// job that committed without those locks could make their holder conflict repeatedly.
    fn lock_undeclared_keys(&mut self) -> bool {
        let is_covered = |job: &TransactionJob| {
            job.state.mode == JobMode::Quick || job.keys().eq(&job.usage.keys)
        };
        if self.jobs.iter().all(is_covered) {
            return true;
        }
        let mut held: HashSet<Key> = self.keys.iter().cloned().collect();
        for job in &mut self.jobs {
            let missing: Vec<Key> =
                job.usage.keys.iter().filter(|key| !held.contains(*key)).cloned().collect();
            if missing.is_empty() || self.service.transactions.locks.try_lock(&missing) {
                held.extend(missing.iter().cloned());
                self.keys.extend(missing);
                continue;
            }
            let declared: HashSet<Key> = job.keys().cloned().collect();
            let undeclared = job.usage.keys.iter().filter(|key| !declared.contains(*key));
            job.spec.keys.extend(undeclared.map(|key| (key.clone(), ReadRequirement::Nothing)));
            job.outcome = Some(AttemptOutcome::MissingLocks);
        }
        self.jobs.iter().all(|job| job.outcome.is_none())
    }

    /// Fails the jobs of other nodes if this node may no longer commit them, so that those nodes
    /// repeat them. Returns whether there were any.
    fn fail_forwarded_jobs(&mut self, error: &ServiceError) -> bool {
        if error.is_unavailable() && error.reason() == Some(RejectionReason::NoLeader) {
            for job in self.jobs.iter_mut().filter(|job| job.usage.receipt.is_some()) {
                job.outcome = Some(AttemptOutcome::Failed(error.clone()));
            }
        }
        self.jobs.iter().any(|job| job.outcome.is_some())
    }
}

/// Returns the thread pool that the jobs need, or `None` if they can run on an async worker.
fn pool_for<'a>(
    threads: &'a ThreadPools,
    view: &TransactionView,
    jobs: &[TransactionJob],
) -> Option<&'a ThreadPool> {
    let declared = jobs.iter().flat_map(|job| &job.spec.keys);
    let parsed = declared.filter(|(_, need)| *need == ReadRequirement::Value).map(|(key, _)| key);
    let is_heavy = view.is_heavy_write(jobs.iter().map(|job| job.spec.steps).sum(), parsed);
    match jobs.iter().map(|job| job.state.mode).max()? {
        _ if view.snapshot.is_some() => Some(&threads.blocking),
        JobMode::Quick => is_heavy.then_some(&threads.heavy_writes),
        JobMode::Trial => is_heavy.then_some(&threads.blocking),
        JobMode::Thread | JobMode::Alone => Some(&threads.blocking),
    }
}

/// Returns the class to which every job that contributes to the batch is entitled.
fn space_class(jobs: &[TransactionJob], batch: &WriteBatch) -> SpaceClass {
    let mut adding =
        jobs.iter().filter(|job| job.usage.writes > 0 && !job.usage.only_removes).peekable();
    if adding.peek().is_none() {
        SpaceClass::Removal
    } else if adding.all(|job| job.spec.caller.space_class(batch) == SpaceClass::Reserve) {
        SpaceClass::Reserve
    } else {
        SpaceClass::Ordinary
    }
}

/// Returns the distinct declared keys that must be read, each with a projection that satisfies all
/// jobs.
fn declared_reads(jobs: &[TransactionJob]) -> Vec<(&Key, Projection)> {
    let count = jobs.iter().map(|job| job.spec.keys.len()).sum();
    let mut reads = Vec::with_capacity(count);
    let declared = || jobs.iter().flat_map(|job| &job.spec.keys);
    let mut seen = HashSet::with_capacity(count);
    for (least, projection) in
        [(ReadRequirement::Bytes, Projection::Full), (ReadRequirement::Header, Projection::Header)]
    {
        for (key, _) in declared().filter(|(_, need)| *need >= least) {
            if seen.insert(key) {
                reads.push((key, projection));
            }
        }
    }
    reads
}
