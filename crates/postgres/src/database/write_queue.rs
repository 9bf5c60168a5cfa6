//! Group commit for PostgreSQL. Queued batches are combined into groups, and a few groups are in
//! flight at a time.
//!
//! Concurrent groups never share a key. A batch that needs a key of an in-flight group waits for
//! that group, and later batches that need one of its keys wait behind it. Writes to one key
//! therefore keep their order, and many of them end up in the same group. This module contains no
//! SQL.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use foldhash::{HashSet, HashSetExt};
use kvstore_storage::{
    CacheWriteGuard, RejectionReason, StoreError,
    limits::{COMMIT_WAIT_MS_MAX, GROUP_BATCHES_MAX, GROUP_BYTES_MAX, QUEUE_BATCHES_MAX},
    metrics::CommitterMetrics,
};
use kvstore_types::{IdempotencyKey, Key, WriteBatch};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::{Id, JoinHandle, JoinSet},
    time::{MissedTickBehavior, interval, timeout},
};

use super::{
    limits::{
        DATABASE_CLOSE_MS_MAX, DATABASE_GROUPS_MAX, DATABASE_QUEUE_SCAN_MAX,
        DATABASE_SMALL_BATCH_GROUPS_MAX, DATABASE_SMALL_BATCH_ITEMS_MAX,
    },
    shared::PostgresState,
    write_group::{self, BatchResult, GroupedBatch},
};
use crate::{
    boot_instant::BootInstant,
    queued_write::{WithdrawOnDrop, WriteClaim},
};

/// The interval at which withdrawn batches are removed from the queue.
const WITHDRAWN_SWEEP_INTERVAL: Duration = Duration::from_millis(100);

struct QueuedBatch {
    write: GroupedBatch,
    weight: usize,
    claim: Arc<WriteClaim>,
    _permit: OwnedSemaphorePermit,
}

pub(super) struct WriteQueue {
    jobs: mpsc::UnboundedSender<QueuedBatch>,
    /// One permit for each batch that may be queued.
    permits: Arc<Semaphore>,
    is_stopping: AtomicBool,
    stop: Mutex<Option<oneshot::Sender<()>>>,
    worker: tokio::sync::Mutex<Option<JoinHandle<()>>>,
    write_max: Duration,
    queue_wait: Duration,
    metrics: CommitterMetrics,
}

impl WriteQueue {
    pub(super) fn start(shared: Arc<PostgresState>, write_max: Duration) -> Self {
        let (jobs, received) = mpsc::unbounded_channel();
        let (stop, stopped) = oneshot::channel();
        let metrics = CommitterMetrics::default();
        let queue_wait = shared.pool.time_limits.queue_wait;
        let worker = WriteQueueWorker {
            shared,
            jobs: received,
            waiting: VecDeque::new(),
            busy_keys: KeySet::default(),
            running: JoinSet::new(),
            in_flight: HashMap::new(),
            metrics: metrics.clone(),
        };
        Self {
            jobs,
            permits: Arc::new(Semaphore::new(QUEUE_BATCHES_MAX)),
            is_stopping: AtomicBool::new(false),
            stop: Mutex::new(Some(stop)),
            worker: tokio::sync::Mutex::new(Some(tokio::spawn(worker.run(stopped)))),
            write_max,
            queue_wait,
            metrics,
        }
    }

    /// Queues a batch and waits for its outcome.
    pub(super) async fn submit(
        &self,
        batch: Arc<WriteBatch>,
        guard: Option<Box<dyn CacheWriteGuard>>,
    ) -> BatchResult {
        if self.is_stopping() {
            return Err(RejectionReason::ShuttingDown.into());
        }
        let permit = Arc::clone(&self.permits)
            .try_acquire_owned()
            .map_err(|_| RejectionReason::WriteQueueFull)?;
        let claim = Arc::new(WriteClaim::default());
        let (reply, receiver) = oneshot::channel();
        let weight = batch.weight();
        let pending = QueuedBatch {
            write: GroupedBatch {
                batch,
                reply,
                deadline: BootInstant::now().after(self.write_max),
                guard,
            },
            weight,
            claim: Arc::clone(&claim),
            _permit: permit,
        };
        self.jobs.send(pending).map_err(|_| RejectionReason::ShuttingDown)?;
        self.metrics.adjust_queue_len(1.0);
        let withdraw = WithdrawOnDrop { claim, metrics: &self.metrics };
        wait(receiver, &withdraw.claim, self.queue_wait).await
    }

    pub(super) const fn write_max(&self) -> Duration {
        self.write_max
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Rejects new batches and waits a limited time for those that are already queued.
    pub(super) async fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        drop(self.stop.lock().take());
        let Some(worker) = self.worker.lock().await.take() else { return };
        let abort = worker.abort_handle();
        match timeout(Duration::from_millis(DATABASE_CLOSE_MS_MAX), worker).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => tracing::error!("the write queue task panicked"),
            // This node's graceful shutdown has already reported an unknown outcome to the callers,
            // or is about to.
            Err(_) => abort.abort(),
        }
    }
}

async fn wait(
    mut receiver: oneshot::Receiver<BatchResult>,
    claim: &WriteClaim,
    queue_wait: Duration,
) -> BatchResult {
    match timeout(queue_wait, &mut receiver).await {
        Ok(result) => return result.unwrap_or_else(|_| Err(channel_closed_error(claim))),
        Err(_) if claim.withdraw() => return Err(RejectionReason::WriteQueueTimeout.into()),
        Err(_) => {}
    }
    match timeout(Duration::from_millis(COMMIT_WAIT_MS_MAX), receiver).await {
        Ok(result) => result.unwrap_or_else(|_| Err(channel_closed_error(claim))),
        Err(_) => Err(RejectionReason::DatabaseUnavailable
            .outcome_unknown("the database did not respond in time")),
    }
}

/// Returns the error for a batch whose result channel was dropped.
fn channel_closed_error(claim: &WriteClaim) -> StoreError {
    if claim.is_taken() {
        RejectionReason::StoreFailed.outcome_unknown("the write task exited unexpectedly")
    } else {
        RejectionReason::ShuttingDown.into()
    }
}

/// A set of keys and idempotency keys, which is used to detect overlapping batches.
#[derive(Default)]
struct KeySet {
    keys: HashSet<Key>,
    idempotency_keys: HashSet<IdempotencyKey>,
}

impl KeySet {
    fn has_any_of(&self, batch: &WriteBatch) -> bool {
        batch.items().iter().any(|item| self.keys.contains(&item.key))
            || batch.idempotency().is_some_and(|(key, _)| self.idempotency_keys.contains(key))
    }

    fn add(&mut self, batch: &WriteBatch) {
        self.keys.extend(batch.items().iter().map(|item| item.key.clone()));
        self.idempotency_keys.extend(batch.idempotency().map(|(key, _)| key.clone()));
    }

    fn remove(&mut self, batch: &WriteBatch) {
        for item in batch.items() {
            self.keys.remove(&item.key);
        }
        if let Some((key, _)) = batch.idempotency() {
            self.idempotency_keys.remove(key);
        }
    }
}

/// The state of the task that forms and starts groups.
struct WriteQueueWorker {
    shared: Arc<PostgresState>,
    jobs: mpsc::UnboundedReceiver<QueuedBatch>,
    waiting: VecDeque<QueuedBatch>,
    busy_keys: KeySet,
    running: JoinSet<()>,
    /// The batches of each in-flight group.
    in_flight: HashMap<Id, Vec<Arc<WriteBatch>>>,
    metrics: CommitterMetrics,
}

impl WriteQueueWorker {
    async fn run(mut self, mut stopped: oneshot::Receiver<()>) {
        let mut is_stopped = false;
        let mut sweep_timer = interval(WITHDRAWN_SWEEP_INTERVAL);
        sweep_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.start_groups();
            if is_stopped
                && self.waiting.is_empty()
                && self.running.is_empty()
                && self.jobs.is_empty()
            {
                return;
            }
            tokio::select! {
                Some(finished) = self.running.join_next_with_id() => {
                    let id = match finished {
                        Ok((id, ())) => id,
                        // The task has dropped the result channels, so the callers receive an
                        // unknown outcome.
                        Err(error) => { tracing::error!("a commit group task panicked"); error.id() }
                    };
                    for batch in self.in_flight.remove(&id).unwrap_or_default() {
                        self.busy_keys.remove(&batch);
                    }
                }
                received = self.jobs.recv(), if !self.jobs.is_closed() || !self.jobs.is_empty() => {
                    self.waiting.extend(received);
                    while let Ok(next) = self.jobs.try_recv() {
                        self.waiting.push_back(next);
                    }
                }
                // Remove withdrawn batches periodically. If the database stalls, they would
                // otherwise stay queued and hold memory that no longer counts against any budget.
                _ = sweep_timer.tick(), if !self.waiting.is_empty() => self.waiting.retain(|pending| !pending.claim.is_withdrawn()),
                _ = &mut stopped, if !is_stopped => {
                    is_stopped = true;
                    self.jobs.close();
                }
            }
        }
    }

    fn start_groups(&mut self) {
        while can_start_group(self.in_flight.values()) {
            let group = self.next_group();
            if group.is_empty() {
                return;
            }
            self.metrics.record_group(group.len());
            let batches: Vec<_> = group.iter().map(|write| Arc::clone(&write.batch)).collect();
            for batch in &batches {
                self.busy_keys.add(batch);
            }
            let shared = Arc::clone(&self.shared);
            let id =
                self.running.spawn(async move { write_group::write(&shared, group).await }).id();
            self.in_flight.insert(id, batches);
        }
    }

    /// Removes the batches that can be written now from the queue, in arrival order.
    fn next_group(&mut self) -> Vec<GroupedBatch> {
        let (mut group, mut bytes, mut skipped) = (Vec::new(), 0, VecDeque::new());
        let mut skipped_keys = KeySet { keys: HashSet::new(), idempotency_keys: HashSet::new() };
        while group.len() < GROUP_BATCHES_MAX && skipped.len() < DATABASE_QUEUE_SCAN_MAX {
            let Some(next) = self.waiting.pop_front() else { break };
            if next.claim.is_withdrawn() {
                continue;
            }
            let batch = &next.write.batch;
            if self.busy_keys.has_any_of(batch) || skipped_keys.has_any_of(batch) {
                skipped_keys.add(batch);
                skipped.push_back(next);
            } else if !group.is_empty() && bytes + next.weight > GROUP_BYTES_MAX {
                skipped.push_back(next);
                break;
            } else if next.claim.take() {
                bytes += next.weight;
                group.push(next.write);
            }
        }
        skipped.append(&mut self.waiting);
        self.waiting = skipped;
        group
    }
}

/// Returns whether another group may start. A few groups of small batches are enough to keep the
/// database busy while the next group accumulates. Groups with a large batch take a long time, so
/// they do not count toward that lower limit.
fn can_start_group<'a>(in_flight: impl ExactSizeIterator<Item = &'a Vec<Arc<WriteBatch>>>) -> bool {
    let all = in_flight.len();
    let has_only_small_batches = |batches: &&Vec<Arc<WriteBatch>>| {
        batches.iter().all(|batch| batch.items().len() <= DATABASE_SMALL_BATCH_ITEMS_MAX)
    };
    all < DATABASE_GROUPS_MAX
        && in_flight.filter(has_only_small_batches).count() < DATABASE_SMALL_BATCH_GROUPS_MAX
}

#[cfg(test)]
mod tests {
    use kvstore_types::{Item, Mutation};

    use super::*;

    /// Returns a group with one batch of `items` items.
    fn group(items: usize) -> Vec<Arc<WriteBatch>> {
        let item = |number| Item {
            key: Key::new(&format!("key-{number}")).unwrap(),
            mutation: Mutation::Delete,
            condition: None,
        };
        vec![Arc::new(WriteBatch::new((0..items).map(item).collect(), None).unwrap())]
    }

    #[test]
    fn small_groups_are_limited_and_not_blocked_by_large_groups() {
        let (small, large) = (group(1), group(DATABASE_SMALL_BATCH_ITEMS_MAX + 1));
        let can_start = |groups: &[&Vec<Arc<WriteBatch>>]| can_start_group(groups.iter().copied());
        assert!(can_start(&[]) && can_start(&[&small]), "two groups of small batches are allowed");
        assert!(!can_start(&[&small, &small]), "a third group of small batches must wait");
        assert!(
            can_start(&[&large, &large]) && can_start(&[&large, &large, &large]),
            "groups with large batches do not count toward the lower limit"
        );
        assert!(
            !can_start(&[&large, &large, &large, &large]),
            "a fifth group of any kind must wait"
        );
    }
}
