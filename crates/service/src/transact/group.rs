//! Runs a group of transactions while it holds their key locks.
//!
//! The group reads all declared keys once, runs each transaction in order on a shared view, and
//! commits one batch. After a conflict, it repeats all of these steps.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, stream};
use kvstore_storage::{RejectionReason, ReservedRead};
use kvstore_types::{Consistency, Key, Mutation, Projection, WriteBatch, limits::READ_KEYS_MAX};
use tokio::{runtime::Handle, time::Instant};

use super::{
    job::{GroupAttempt, ReadRequirement, TransactionJob},
    key_locks::{KeyLocks, LockRequest},
    threads::ThreadPools,
    view::TransactionView,
};
use crate::{
    Caller, Service, ServiceError, limits::TRANSACTION_READS_MAX, service::BatchWriteOutcome,
};

/// The key locks and thread pools that all transactions on a node share. Cloning it is cheap.
#[derive(Clone)]
pub struct TransactionManager {
    service: Service,
    pub(super) locks: Arc<KeyLocks<TransactionJob>>,
    pub(super) threads: Arc<ThreadPools>,
}

impl TransactionManager {
    /// Creates the transaction manager for a service. A node must have only one, or its
    /// transactions would conflict instead of waiting for each other.
    #[must_use]
    pub fn new(service: Service) -> Self {
        Self { service, locks: Arc::default(), threads: Arc::default() }
    }

    /// Runs groups that hold their locks. Each group is a separate task, so a client that
    /// disconnects does not stop the other jobs.
    pub(super) fn start(&self, groups: impl IntoIterator<Item = Vec<TransactionJob>>) {
        for jobs in groups {
            let group = TransactionGroup {
                transactions: self.clone(),
                keys: jobs.iter().flat_map(TransactionJob::keys).cloned().collect(),
            };
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(group.run(jobs));
            }
        }
    }
}

/// A running group and the locks that it holds. Dropping it, even during a panic, releases the
/// locks and starts the waiting groups.
struct TransactionGroup {
    transactions: TransactionManager,
    keys: Vec<Key>,
}

impl Drop for TransactionGroup {
    fn drop(&mut self) {
        self.transactions.start(self.transactions.locks.unlock(&self.keys));
    }
}

impl TransactionGroup {
    async fn run(mut self, mut jobs: Vec<TransactionJob>) {
        let has_multiple_jobs = jobs.len() > 1;
        let result = self.commit(&mut jobs).await;
        if has_multiple_jobs
            && result
                .as_ref()
                .is_err_and(|error| error.may_succeed_in_parts() || error.is_too_large_to_read())
        {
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
            let view = match snapshot.take() {
                Some(view) => view,
                None => self.read(jobs, Arc::clone(&caller)).await?,
            };
            let has_multiple_jobs = jobs.len() > 1;
            let GroupAttempt { jobs: ran, postponed, batch, torn, has_reached_limit: is_full } =
                self.attempt(view, jobs).await?;
            *jobs = ran;
            self.requeue(postponed);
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
                        && let Some(view) = self.snapshot(jobs, &batch, caller).await? =>
                {
                    snapshot.insert(view).failed_conditions(&batch).collect()
                }
                Some(batch) => self.write(batch).await?,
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
            conflicts += 1;
            if conflicts > 2 {
                // Back off with jitter, because nodes that retry in lockstep would conflict again.
                tokio::time::sleep(Duration::from_millis(
                    (getrandom::u32().unwrap_or_default() % conflicts).into(),
                ))
                .await;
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
    ) -> Result<TransactionView, ServiceError> {
        let service = &self.transactions.service;
        let reads = stream::iter(read_requirements(jobs)).map(
            |(key, need): (Key, ReadRequirement)| async move {
                let projection = if need == ReadRequirement::Value {
                    Projection::Full
                } else {
                    Projection::Header
                };
                service
                    .store
                    .read(&key, projection, Consistency::Linearizable)
                    .await
                    .map(|entry| (key, entry))
            },
        );
        let entries: Result<Vec<_>, _> =
            reads.buffer_unordered(TRANSACTION_READS_MAX).try_collect().await;
        match entries {
            Ok(entries) => {
                let mut view = TransactionView::new(service, caller);
                entries.into_iter().for_each(|(key, entry)| view.insert(&key, entry));
                Ok(view)
            }
            Err(error) => {
                let keys: Vec<Key> = read_requirements(jobs)
                    .into_iter()
                    .filter(|(_, need)| *need == ReadRequirement::Value)
                    .map(|(key, _)| key)
                    .collect();
                Err(service.classify_read_error(error.into(), &keys).await)
            }
        }
    }

    /// Reads the keys of a read-only batch from one snapshot, which validates the batch without a
    /// write. If the validation fails, the jobs run again on this snapshot and cannot conflict a
    /// second time. Returns `None` if the store cannot provide such a snapshot.
    async fn snapshot(
        &self,
        jobs: &mut [TransactionJob],
        batch: &WriteBatch,
        caller: Arc<Caller>,
    ) -> Result<Option<TransactionView>, ServiceError> {
        let service = &self.transactions.service;
        let keys: HashSet<Key> = read_requirements(jobs)
            .into_keys()
            .chain(batch.items().iter().map(|item| item.key.clone()))
            .collect();
        if keys.len() > READ_KEYS_MAX || !service.store.capabilities().common_snapshot {
            return Ok(None);
        }
        let keys = Vec::from_iter(keys);
        match service
            .store
            .read_many(&keys, Consistency::Linearizable)
            .await
            .map_err(ServiceError::from)
        {
            Ok(ReservedRead { value: entries, reservation }) => {
                let mut view = TransactionView::new(service, caller);
                keys.iter().zip(entries).for_each(|(key, entry)| view.insert(key, entry));
                view.reservations.push(reservation);
                view.snapshot_slot_count = keys.len();
                Ok(Some(view))
            }
            Err(error) if error.is_too_large_to_read() || error.may_succeed_in_parts() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn attempt(
        &self,
        mut view: TransactionView,
        jobs: &mut Vec<TransactionJob>,
    ) -> Result<GroupAttempt, ServiceError> {
        let pool = if jobs.iter().any(|job| job.transaction.may_block) {
            &self.transactions.threads.blocking
        } else if view.is_heavy(jobs.iter().map(|job| job.transaction.steps).sum()) {
            &self.transactions.threads.heavy_writes
        } else {
            return Ok(GroupAttempt::run(view, std::mem::take(jobs)));
        };
        let thread = pool
            .acquire(jobs.iter().map(|job| job.deadline).max().unwrap_or_else(Instant::now))
            .await?;
        view.runtime = Some(Handle::current());
        let jobs = std::mem::take(jobs);
        thread.run(move || GroupAttempt::run(view, jobs)).await
    }

    /// Writes the batch and returns the keys whose conditions failed.
    async fn write(&self, batch: WriteBatch) -> Result<HashSet<Key>, ServiceError> {
        let batch = Arc::new(batch);
        let BatchWriteOutcome::ConditionFailed(failed) =
            self.transactions.service.write(&batch).await?
        else {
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
            if missing.is_empty() || self.transactions.locks.try_lock(&missing) {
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

    fn requeue(&self, jobs: Vec<TransactionJob>) {
        if !jobs.is_empty() {
            self.transactions.start(self.transactions.locks.requeue(jobs));
        }
    }
}

/// Returns the declared keys that must be read, each with the highest requirement of any job.
fn read_requirements(jobs: &[TransactionJob]) -> HashMap<Key, ReadRequirement> {
    let mut read_requirements = HashMap::new();
    for (key, need) in jobs
        .iter()
        .flat_map(|job| &job.transaction.keys)
        .filter(|(_, need)| *need != ReadRequirement::Nothing)
    {
        read_requirements
            .entry(key.clone())
            .and_modify(|current: &mut ReadRequirement| *current = (*current).max(*need))
            .or_insert(*need);
    }
    read_requirements
}

fn finish(jobs: Vec<TransactionJob>, result: &Result<(), ServiceError>) {
    jobs.into_iter().for_each(|job| job.work.finish(result.clone().map(|()| true)));
}
