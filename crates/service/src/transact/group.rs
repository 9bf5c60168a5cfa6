//! A group of transactions under its key locks: one read of the declared keys, each transaction in turn on one view, one commit, and all
//! of it again after a conflict. It does not know what a transaction computes.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::{StreamExt, TryStreamExt, stream};
use kvstore_storage::Reason;
use kvstore_types::{Consistency, Key, Projection};
use tokio::{runtime::Handle, sync::Semaphore, time::Instant};

use super::{
    key_locks::{KeyLocks, Locker},
    view::View,
};
use crate::{
    Caller, Service, ServiceError,
    limits::{INLINE_WORK_BYTES_MAX, TRANSACTION_READS_MAX, TRANSACTION_THREADS, TRANSACTION_WAIT_MS_MAX},
    service::Written,
};

/// What a transaction will do with a key, so that it is read beforehand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// It overwrites or deletes the key.
    Nothing,
    /// It asks for presence, type or expiry.
    Header,
    /// It asks for the value.
    Value,
}

/// A transaction, as far as it is known before it runs.
#[derive(Debug)]
pub struct Transaction {
    /// The session's caller.
    pub caller: Arc<Caller>,
    /// The keys that it locks, and that are read before it runs.
    pub keys: Vec<(Key, Need)>,
    /// How many operations it has, about.
    pub steps: usize,
    /// It may take long, list keys, or use keys that it did not declare: it runs on a thread of its own.
    pub may_block: bool,
    /// How often it is repeated after a conflict.
    pub retries: u32,
}

/// A transaction's closure with the way back to its session.
pub(super) trait Work: Send {
    /// Runs the closure and keeps its result. `false`: its writes are to be undone.
    fn run(&mut self, view: &mut View) -> bool;
    /// Answers; with the last result, where that is committed.
    fn finish(self: Box<Self>, is_committed: Result<bool, ServiceError>);
}

pub(super) struct Job {
    pub(super) transaction: Transaction,
    pub(super) work: Box<dyn Work>,
    pub(super) queued_at: Instant,
}

impl Locker for Job {
    fn keys(&self) -> impl Iterator<Item = &Key> {
        self.transaction.keys.iter().map(|(key, _)| key)
    }
}

impl Job {
    fn deadline(&self) -> Instant {
        self.queued_at + Duration::from_millis(TRANSACTION_WAIT_MS_MAX)
    }
}

/// What the transactions of a node share. Cheap to clone.
#[derive(Clone)]
pub struct Transactions {
    pub(super) service: Service,
    pub(super) locks: Arc<KeyLocks<Job>>,
    threads: Arc<Semaphore>,
}

/// A group's locks. Dropped, also by a panic, it starts the groups that waited.
struct Locks(Transactions, Vec<Key>);

impl Drop for Locks {
    fn drop(&mut self) {
        self.0.locks.unlock(&self.1).into_iter().for_each(|group| self.0.start(group));
    }
}

impl Transactions {
    /// The transactions over this service's store. A node has one, or its transactions conflict with each other.
    #[must_use]
    pub fn new(service: Service) -> Self {
        Self { service, locks: Arc::default(), threads: Arc::new(Semaphore::new(TRANSACTION_THREADS)) }
    }

    /// Runs jobs that hold their locks. A task does, so that no client's leaving stops the others.
    pub(super) fn start(&self, mut jobs: Vec<Job>) {
        let locks = Locks(self.clone(), jobs.iter().flat_map(Job::keys).cloned().collect());
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn(async move {
            let is_shared = jobs.len() > 1;
            let result = locks.0.commit(&mut jobs).await;
            if is_shared && result.as_ref().is_err_and(ServiceError::may_succeed_in_parts) {
                for job in jobs {
                    let mut alone = vec![job];
                    let result = locks.0.commit(&mut alone).await;
                    finish(alone, &result);
                }
                return;
            }
            drop(locks);
            finish(jobs, &result);
        });
    }

    /// Runs and commits until no conflict is left. Jobs that end by themselves are answered and taken out.
    async fn commit(&self, jobs: &mut Vec<Job>) -> Result<(), ServiceError> {
        for conflicts in 1.. {
            let Some(view) = self.read(jobs).await? else { break };
            let is_shared = jobs.len() > 1;
            let view = self.run(view, jobs).await?;
            if is_shared && view.is_full {
                // The limits are those of one transaction. `start` runs each alone.
                return Err(Reason::MemoryFull.into());
            }
            if !view.is_torn {
                let Some(batch) = view.into_batch() else { break };
                if !matches!(self.service.write(&Arc::new(batch)).await?, Written::ConditionFailed(_)) {
                    break;
                }
            }
            jobs.extract_if(.., |job| job.transaction.retries < conflicts).for_each(|job| job.work.finish(Ok(false)));
            if conflicts > 2 {
                // Backoff with jitter: nodes that repeat in step conflict again.
                tokio::time::sleep(Duration::from_millis((getrandom::u32().unwrap_or_default() % conflicts).into())).await;
            }
        }
        Ok(())
    }

    /// Reads the declared keys. They need no common snapshot, since the commit validates them. `None` without jobs.
    async fn read(&self, jobs: &mut [Job]) -> Result<Option<View>, ServiceError> {
        let Some(caller) = jobs.first().map(|job| Arc::clone(&job.transaction.caller)) else { return Ok(None) };
        let mut needs = HashMap::new();
        for (key, need) in jobs.iter().flat_map(|job| &job.transaction.keys).filter(|(_, need)| *need != Need::Nothing) {
            needs.entry(key.clone()).and_modify(|known: &mut Need| *known = (*known).max(*need)).or_insert(*need);
        }
        let store = &self.service.store;
        let reads = stream::iter(needs).map(|(key, need): (Key, Need)| async move {
            let projection = if need == Need::Value { Projection::Full } else { Projection::Header };
            store.read(&key, projection, Consistency::Linearizable).await.map(|entry| (key, entry))
        });
        let entries: Vec<_> = reads.buffer_unordered(TRANSACTION_READS_MAX).try_collect().await?;
        let mut view = View::new(&self.service, caller);
        entries.into_iter().for_each(|(key, entry)| view.insert(&key, entry));
        Ok(Some(view))
    }

    async fn run(&self, mut view: View, jobs: &mut Vec<Job>) -> Result<View, ServiceError> {
        let steps: usize = jobs.iter().map(|job| job.transaction.steps).sum();
        let is_heavy = steps.saturating_mul(view.bytes_read() + steps * 64) > INLINE_WORK_BYTES_MAX;
        if !is_heavy && !jobs.iter().any(|job| job.transaction.may_block) {
            run_in_turn(&mut view, jobs);
            return Ok(view);
        }
        let deadline = jobs.iter().map(Job::deadline).max().unwrap_or_else(Instant::now);
        let _thread = tokio::time::timeout_at(deadline, self.threads.acquire()).await.map_err(|_| Reason::WriteQueueTimeout)?;
        view.runtime = Some(Handle::current());
        let mut moved = std::mem::take(jobs);
        let running = tokio::task::spawn_blocking(move || {
            run_in_turn(&mut view, &mut moved);
            (view, moved)
        });
        let (view, moved) = running.await.map_err(|error| Reason::StoreFailed.caused_by(error))?;
        *jobs = moved;
        Ok(view)
    }
}

fn run_in_turn(view: &mut View, jobs: &mut Vec<Job>) {
    for mut job in std::mem::take(jobs) {
        if Instant::now() > job.deadline() {
            job.work.finish(Err(Reason::WriteQueueTimeout.into()));
            continue;
        }
        view.caller = Arc::clone(&job.transaction.caller);
        let _ = view.atomically(|view| (job.work.run(view) && view.failure.is_none()).then_some(()).ok_or(()));
        match view.failure.take() {
            Some(error) => job.work.finish(Err(error)),
            None => jobs.push(job),
        }
    }
}

fn finish(jobs: Vec<Job>, result: &Result<(), ServiceError>) {
    jobs.into_iter().for_each(|job| job.work.finish(result.clone().map(|()| true)));
}
