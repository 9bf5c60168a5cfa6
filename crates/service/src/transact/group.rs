//! Runs a group of transactions while it holds their key locks.
//!
//! The group reads all declared keys once, runs each transaction in order on a shared view, and
//! commits one batch. After a conflict, it repeats all of these steps. If the transactions are only
//! in one group because they arrived together, a conflict or an error splits the group instead.

use std::{sync::Arc, time::Duration};

use foldhash::{HashSet, HashSetExt};
use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_types::{Consistency, Key, Mutation, Projection, WriteBatch, limits::READ_KEYS_MAX};
use tokio::{runtime::Handle, time::Instant};

use super::{
    concurrent_reads::{read_concurrently, read_limited},
    job::{GroupAttempt, ReadRequirement, TransactionJob},
    key_locks::LockRequest,
    state::TransactionState,
    threads::ThreadPool,
    view::{TransactionView, ViewResources},
};
use crate::{
    Caller, Service, ServiceError, limits::RETRY_DELAY_MS_MAX, low_space::SpaceClaim,
    service::BatchWriteOutcome,
};

/// The service, key locks and thread pools that all groups on a node share.
pub(super) struct GroupResources {
    pub(super) service: Service,
    pub(super) state: Arc<TransactionState>,
}

impl Service {
    /// Creates an empty view with capacity for this number of keys. It is boxed, so that the
    /// futures that hold it stay small.
    pub(super) fn view(&self, caller: Arc<Caller>, keys: usize) -> Box<TransactionView> {
        let limits = self.limits();
        let resources = ViewResources {
            store: Arc::clone(&self.store),
            budget: self.budget().clone(),
            value_bytes_max: limits.value_bytes_max,
            written_bytes_max: limits.body_bytes_max.max(limits.value_bytes_max),
            collections: self.collections,
        };
        Box::new(TransactionView::new(resources, caller, self.store_clock(), keys))
    }
}

impl GroupResources {
    /// Runs groups that hold their locks. Each group is a separate task, so a client that
    /// disconnects does not stop the other jobs.
    pub(super) fn start(self: &Arc<Self>, groups: impl IntoIterator<Item = Vec<TransactionJob>>) {
        for jobs in groups {
            let group = TransactionGroup::new(self, &jobs, false);
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(group.run(jobs));
            }
        }
    }
}

/// A running group and the locks that it holds. Dropping it, even during a panic, releases the
/// locks and starts the waiting groups.
pub(super) struct TransactionGroup {
    resources: Arc<GroupResources>,
    /// Whether the jobs share no keys, and are only in one group because they arrived together.
    is_combined: bool,
    keys: Vec<Key>,
}

impl Drop for TransactionGroup {
    fn drop(&mut self) {
        self.resources.start(self.resources.state.locks.unlock(&self.keys));
    }
}

impl TransactionGroup {
    pub(super) fn new(
        resources: &Arc<GroupResources>,
        jobs: &[TransactionJob],
        is_combined: bool,
    ) -> Self {
        let keys = jobs.iter().flat_map(TransactionJob::keys).cloned().collect();
        Self { resources: Arc::clone(resources), is_combined, keys }
    }

    pub(super) async fn run(mut self, mut jobs: Vec<TransactionJob>) {
        let has_multiple_jobs = jobs.len() > 1;
        let result = self.commit(&mut jobs).await;
        let is_divisible =
            |error: &ServiceError| error.may_succeed_in_parts() || error.is_too_large_to_read();
        if self.is_combined
            && let Err(error) = &result
        {
            // A job fails with the group's error only if it would get the same error outside the
            // group. The other jobs are retried separately. A store error, such as corruption, may
            // concern a single key.
            let is_shared = !is_divisible(error) && !matches!(error, ServiceError::Store(_));
            let (failed, retried) =
                jobs.into_iter().partition(|job| is_shared && job.usage.writes > 0);
            self.split(retried);
            return finish(failed, &result);
        }
        if has_multiple_jobs && result.as_ref().is_err_and(is_divisible) {
            for job in jobs {
                let mut single = vec![job];
                let result = self.commit(&mut single).await;
                finish(single, &result);
            }
            return;
        }
        drop(self);
        finish(jobs, &result);
    }

    /// Runs the jobs and commits them, retrying until there is no conflict. Jobs that fail or
    /// return to the queue are removed from `jobs`.
    async fn commit(&mut self, jobs: &mut Vec<TransactionJob>) -> Result<(), ServiceError> {
        let (mut conflicts, mut snapshot) = (0, None);
        while let Some(caller) = jobs.first().map(|job| Arc::clone(&job.transaction.caller)) {
            let mut view = match snapshot.take() {
                Some(view) => view,
                None => self.read(jobs, Arc::clone(&caller)).await?,
            };
            // The batch can contain values that were read, and it outlives the view.
            let _memory = std::mem::take(&mut view.reservations);
            if view.has_paged_heads() {
                jobs.iter_mut().for_each(|job| job.prepare_for_parts(&view));
            }
            let has_multiple_jobs = jobs.len() > 1;
            let GroupAttempt {
                jobs: ran,
                postponed,
                batch,
                torn,
                has_read_parts,
                has_reached_limit: is_full,
            } = match self.pool_for(&view, jobs) {
                None => GroupAttempt::run(view, std::mem::take(jobs)),
                // These jobs are unrelated, so split the group. Otherwise a job that could run
                // on an async worker would wait for a thread that only the other jobs need.
                Some(_) if self.is_combined => {
                    drop(view);
                    self.split(std::mem::take(jobs));
                    break;
                }
                Some(pool) => attempt_on_thread(pool, view, jobs).await?,
            };
            *jobs = ran;
            self.requeue(postponed);
            if jobs.is_empty() {
                break;
            }
            if has_multiple_jobs && is_full {
                // The limits apply per transaction, so this error makes `run` commit each job
                // separately.
                return Err(RejectionReason::MemoryFull.into());
            }
            let is_read_only = batch
                .iter()
                .flat_map(WriteBatch::items)
                .all(|item| item.mutation == Mutation::Check);
            if !is_read_only && !self.lock_undeclared_keys(jobs) {
                continue;
            }
            let changed: HashSet<Key> = match batch {
                _ if !torn.is_empty() => torn.into_iter().collect(),
                None => break,
                Some(batch)
                    if is_read_only
                        && let Some(view) =
                            self.snapshot(jobs, &batch, Arc::clone(&caller)).await? =>
                {
                    snapshot.insert(view).failed_conditions(&batch).collect()
                }
                Some(batch) => {
                    let is_divisible =
                        has_multiple_jobs || jobs.iter().any(|job| job.transaction.is_divisible);
                    let claim = SpaceClaim { class: space_class(jobs, &batch), is_divisible };
                    match self.write(jobs, batch, claim).await {
                        Err(error) if return_forwarded_jobs(jobs, &error) => continue,
                        changed => changed?,
                    }
                }
            };
            if changed.is_empty() {
                break;
            }
            for job in &mut *jobs {
                job.conflicts += u32::from(
                    job.usage.has_read && job.usage.keys.iter().any(|key| changed.contains(key)),
                );
            }
            jobs.extract_if(.., |job| job.conflicts > job.transaction.retries)
                .for_each(|job| job.work.finish(Ok(false)));
            if self.is_combined {
                // A key that keeps conflicting must not delay the jobs that do not use it.
                self.split(std::mem::take(jobs));
            }
            conflicts += 1;
            back_off(conflicts).await;
            // Another node can change a collection faster than this node reads its parts.
            if is_read_only && has_read_parts && !jobs.is_empty() {
                drop(snapshot.take());
                let keys: Vec<Key> =
                    declared_reads(jobs).into_iter().map(|(key, _)| key.clone()).collect();
                snapshot = self.resources.service.snapshot_view(caller, &keys).await?;
            }
        }
        Ok(())
    }

    /// Reads the declared keys. They do not need a common snapshot because the commit validates
    /// them.
    async fn read(
        &self,
        jobs: &mut [TransactionJob],
        caller: Arc<Caller>,
    ) -> Result<Box<TransactionView>, ServiceError> {
        let service = &self.resources.service;
        let has_pipeline = jobs.iter().any(|job| job.transaction.is_pipeline);
        let keys = declared_reads(jobs);
        let mut view = service.view(caller, keys.len());
        let insert = |key: &Key, entry| view.insert(key, entry);
        let result = if has_pipeline {
            let read = read_limited(&*service.store, &keys, insert, service.budget().limit());
            Box::pin(read).await.map(|reservations| view.reservations = reservations)
        } else {
            read_concurrently(&*service.store, &keys, Consistency::Linearizable, insert).await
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

    /// Reads the keys of a read-only batch from one snapshot, which validates the batch without a
    /// write. If the validation fails, the jobs run again on this snapshot and cannot conflict a
    /// second time, unless they read parts. Returns `None` if the store cannot provide such a
    /// snapshot.
    async fn snapshot(
        &self,
        jobs: &mut [TransactionJob],
        batch: &WriteBatch,
        caller: Arc<Caller>,
    ) -> Result<Option<Box<TransactionView>>, ServiceError> {
        let service = &self.resources.service;
        let keys: HashSet<Key> = declared_reads(jobs)
            .into_iter()
            .map(|(key, _)| key.clone())
            .chain(batch.items().iter().map(|item| item.key.clone()))
            .collect();
        if keys.len() > READ_KEYS_MAX || !service.store.capabilities().common_snapshot {
            return Ok(None);
        }
        let keys = Vec::from_iter(keys);
        // On a cluster node, the attempt that is being validated has already waited for a read
        // barrier, so the node's local data is recent enough for this read.
        let is_local = service.store.capabilities().store_wide_order;
        match service
            .store
            .read_many(&keys, if is_local { Consistency::Stale } else { Consistency::Linearizable })
            .await
            .map_err(ServiceError::from)
        {
            Ok(read) => {
                let mut view = service.view(caller, keys.len());
                view.insert_all(&keys, read);
                view.snapshot_slot_count = keys.len();
                view.allow_undeclared_reads(true);
                Ok(Some(view))
            }
            Err(error) if error.is_too_large_to_read() || error.may_succeed_in_parts() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the thread pool that the jobs need, or `None` if they can run on an async worker.
    fn pool_for(&self, view: &TransactionView, jobs: &[TransactionJob]) -> Option<&ThreadPool> {
        let threads = &self.resources.state.threads;
        let is_heavy = view.is_heavy(jobs.iter().map(|job| job.transaction.steps).sum());
        if view.snapshot.is_some()
            || jobs.iter().any(|job| job.needs_thread || (is_heavy && job.transaction.may_block))
        {
            Some(&threads.blocking)
        } else {
            is_heavy.then_some(&threads.heavy_writes)
        }
    }

    /// Writes the batch and returns the keys whose conditions failed.
    async fn write(
        &self,
        jobs: &mut [TransactionJob],
        batch: WriteBatch,
        claim: SpaceClaim,
    ) -> Result<HashSet<Key>, ServiceError> {
        let (service, batch) = (&self.resources.service, Arc::new(batch));
        let outcome = service.write_ignoring_locks(&batch, claim).await?;
        if let BatchWriteOutcome::Applied(applied) = &outcome {
            for audit in jobs.iter().flat_map(|job| &job.usage.audits) {
                audit.log_commit(&batch, applied);
            }
        }
        let BatchWriteOutcome::ConditionFailed(failed) = outcome else {
            return Ok(HashSet::new());
        };
        let keys: HashSet<Key> = failed
            .iter()
            .filter_map(|failed| batch.items().get(failed.index))
            .map(|item| item.key.clone())
            .collect();
        if keys.is_empty() { Err(ServiceError::unexpected_outcome()) } else { Ok(keys) }
    }

    /// Locks the keys that jobs used without declaring them. A job that committed without those
    /// locks could make the lock holder conflict repeatedly. If a job cannot get a lock, it returns
    /// to the queue and this function returns `false`.
    fn lock_undeclared_keys(&mut self, jobs: &mut Vec<TransactionJob>) -> bool {
        if !jobs.iter().any(|job| job.transaction.may_block) {
            return true;
        }
        let mut held: HashSet<Key> = self.keys.iter().cloned().collect();
        let lacks_lock = |job: &mut TransactionJob| {
            let missing: Vec<Key> =
                job.usage.keys.iter().filter(|key| !held.contains(*key)).cloned().collect();
            if missing.is_empty() || self.resources.state.locks.try_lock(&missing) {
                held.extend(missing.iter().cloned());
                self.keys.extend(missing);
                return false;
            }
            let declared: HashSet<&Key> = job.keys().collect();
            let undeclared: Vec<_> =
                job.usage.keys.iter().filter(|key| !declared.contains(key)).cloned().collect();
            job.transaction
                .keys
                .extend(undeclared.into_iter().map(|key| (key, ReadRequirement::Nothing)));
            true
        };
        let waiting: Vec<TransactionJob> = jobs.extract_if(.., lacks_lock).collect();
        let has_all = waiting.is_empty();
        self.requeue(waiting);
        has_all
    }

    /// Restarts each job in a separate group, which takes over the locks of its declared keys.
    fn split(&mut self, jobs: Vec<TransactionJob>) {
        let moved: HashSet<&Key> = jobs.iter().flat_map(TransactionJob::keys).collect();
        self.keys.retain(|key| !moved.contains(key));
        self.resources.start(jobs.into_iter().map(|job| vec![job]));
    }

    fn requeue(&self, jobs: Vec<TransactionJob>) {
        if !jobs.is_empty() {
            self.resources.start(self.resources.state.locks.requeue(jobs));
        }
    }
}

/// Returns the class to which every job that contributes to the batch is entitled.
fn space_class(jobs: &[TransactionJob], batch: &WriteBatch) -> SpaceClass {
    let mut adding =
        jobs.iter().filter(|job| job.usage.writes > 0 && !job.usage.only_removes).peekable();
    if adding.peek().is_none() {
        SpaceClass::Removal
    } else if adding.all(|job| job.transaction.caller.space_class(batch) == SpaceClass::Reserve) {
        SpaceClass::Reserve
    } else {
        SpaceClass::Ordinary
    }
}

/// Fails the jobs of other nodes if this node may no longer commit them, so that those nodes repeat
/// them. Returns whether it did, in which case the remaining jobs must run again.
fn return_forwarded_jobs(jobs: &mut Vec<TransactionJob>, error: &ServiceError) -> bool {
    let count = jobs.len();
    if error.is_unavailable() && error.reason() == Some(RejectionReason::NoLeader) {
        finish(
            jobs.extract_if(.., |job| job.usage.receipt.is_some()).collect(),
            &Err(error.clone()),
        );
    }
    jobs.len() < count
}

/// Waits for a random time, because nodes that retry in lockstep would conflict again.
async fn back_off(conflicts: u32) {
    if conflicts > 2 {
        let delay_ms = getrandom::u32().unwrap_or_default() % conflicts.min(RETRY_DELAY_MS_MAX);
        tokio::time::sleep(Duration::from_millis(delay_ms.into())).await;
    }
}

async fn attempt_on_thread(
    pool: &ThreadPool,
    mut view: Box<TransactionView>,
    jobs: &mut Vec<TransactionJob>,
) -> Result<GroupAttempt, ServiceError> {
    let deadline = jobs.iter().map(|job| job.deadline).max().unwrap_or_else(Instant::now);
    let thread = pool.acquire(deadline).await?;
    view.runtime = Some(Handle::current());
    let jobs = std::mem::take(jobs);
    thread.run(move || GroupAttempt::run(view, jobs)).await
}

/// Returns the distinct declared keys that must be read, each with a projection that satisfies all
/// jobs.
fn declared_reads(jobs: &[TransactionJob]) -> Vec<(&Key, Projection)> {
    let count = jobs.iter().map(|job| job.transaction.keys.len()).sum();
    let mut reads = Vec::with_capacity(count);
    let declared = || jobs.iter().flat_map(|job| &job.transaction.keys);
    let mut seen = HashSet::with_capacity(count);
    for (requirement, projection) in
        [(ReadRequirement::Value, Projection::Full), (ReadRequirement::Header, Projection::Header)]
    {
        for (key, _) in declared().filter(|(_, need)| *need == requirement) {
            if seen.insert(key) {
                reads.push((key, projection));
            }
        }
    }
    reads
}

fn finish(jobs: Vec<TransactionJob>, result: &Result<(), ServiceError>) {
    jobs.into_iter().for_each(|job| job.work.finish(result.clone().map(|()| true)));
}
