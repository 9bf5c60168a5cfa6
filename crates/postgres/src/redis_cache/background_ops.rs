//! Background operations on Redis: cache fills, evictions, and removal of the invalidation markers
//! of finished writes. A *fill* stores the result of a cache miss, and needs the token that Redis
//! issued for that miss. A write's *marker* keeps its keys out of the cache while it is in flight.
//!
//! Each pipeline sends marker removals and evictions before fills, regardless of the order in which
//! they were queued. A fill that started before a write can therefore run after the write's marker
//! has been removed. That fill cannot cache stale data, because setting the marker deleted its
//! token. If too many operations are queued, fills are dropped, which is always safe for a cache.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use kvstore_types::Key;
use parking_lot::Mutex;
use redis::{Pipeline, RedisResult, Value};
use tokio::sync::{mpsc, oneshot};

use super::{
    connection::{CacheConnection, is_out_of_memory, millis, value_key},
    metrics::CacheMetrics,
    reconnect::Reconnector,
    scripts::{self, ScriptReply},
};

use crate::redis_cache::limits::{CACHE_TASK_BATCH_MAX, CACHE_TASK_BYTES_MAX, CACHE_TASKS_MAX};

/// The interval at which pending marker removals are retried.
const UNMARK_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of pending marker removals. Any further markers are left to expire.
const UNMARKS_MAX: usize = CACHE_TASKS_MAX * 4;

/// A background operation on Redis.
pub(super) enum CacheTask {
    Fill(CacheFill),
    Evict(Key),
    /// Removes the markers of finished writes.
    Unmark,
    /// Notifies the caller once all earlier tasks are done.
    Notify(oneshot::Sender<()>),
}

/// A payload to store with the given TTL, using the fill token from its cache miss.
pub(super) struct CacheFill {
    pub(super) key: Key,
    pub(super) payload: Vec<u8>,
    pub(super) token: String,
    pub(super) ttl: Duration,
}

impl CacheTask {
    fn bytes(&self) -> usize {
        match self {
            Self::Fill(fill) => fill.payload.len(),
            Self::Evict(_) | Self::Unmark | Self::Notify(_) => 0,
        }
    }
}

/// The markers of finished writes. They have a separate queue because tasks are dropped under load,
/// and a marker that is not removed prevents its keys from being cached.
type FinishedMarkers = Arc<Mutex<Vec<FinishedWrite>>>;

struct FinishedWrite {
    keys: Arc<[Key]>,
    marker: Arc<str>,
}

/// The handle for queueing background tasks.
pub(super) struct BackgroundOps {
    sender: mpsc::Sender<CacheTask>,
    finished: FinishedMarkers,
    queued_bytes: Arc<AtomicUsize>,
    metrics: CacheMetrics,
}

impl BackgroundOps {
    /// Returns the handle and the worker that runs its tasks.
    pub(super) fn new(reconnector: Arc<Reconnector>, metrics: CacheMetrics) -> (Self, CacheWorker) {
        let (sender, receiver) = mpsc::channel(CACHE_TASKS_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let finished = FinishedMarkers::default();

        let worker = CacheWorker {
            receiver,
            finished: Arc::clone(&finished),
            queued_bytes: Arc::clone(&queued_bytes),
            reconnector,
            metrics: metrics.clone(),
            unmarks: Vec::new(),
            unmark_delay: UNMARK_RETRY_INTERVAL,
        };
        (Self { sender, finished, queued_bytes, metrics }, worker)
    }

    /// Waits until all queued tasks are done, for at most `limit`.
    pub(super) async fn flush(&self, limit: Duration) {
        let (sender, receiver) = oneshot::channel();
        self.enqueue(CacheTask::Notify(sender));
        let _ = tokio::time::timeout(limit, receiver).await;
    }

    /// Queues the removal of a finished write's marker from its keys.
    pub(super) fn unmark(&self, keys: Arc<[Key]>, marker: Arc<str>) {
        let mut finished = self.finished.lock();
        if finished.len() < UNMARKS_MAX {
            finished.push(FinishedWrite { keys, marker });
        }
        drop(finished);

        // If the channel is full, the worker is busy and picks up the markers with its next batch.
        let _ = self.sender.try_send(CacheTask::Unmark);
    }

    /// Queues a task, or drops it if the queue is full.
    pub(super) fn enqueue(&self, task: CacheTask) {
        let bytes = task.bytes();
        let queued_bytes = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;

        let is_queued = if queued_bytes <= CACHE_TASK_BYTES_MAX {
            self.sender.try_send(task).is_ok()
        } else {
            false
        };
        if !is_queued {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.metrics.fills_rejected.increment(1);
        }
    }
}

/// Runs background tasks until the `BackgroundOps` handle is dropped.
pub(super) struct CacheWorker {
    receiver: mpsc::Receiver<CacheTask>,
    finished: FinishedMarkers,
    queued_bytes: Arc<AtomicUsize>,
    reconnector: Arc<Reconnector>,
    metrics: CacheMetrics,
    /// The markers to remove. They are kept while Redis is unavailable.
    unmarks: Vec<(Key, Arc<str>)>,
    /// The pause before the next attempt to remove markers. It is `UNMARK_RETRY_INTERVAL` while
    /// Redis is unavailable. It is zero while Redis responds, because the markers of large writes
    /// would otherwise accumulate.
    unmark_delay: Duration,
}

impl CacheWorker {
    pub(super) async fn run(mut self) {
        let mut batch = Vec::with_capacity(CACHE_TASK_BATCH_MAX);
        loop {
            let reconnector = Arc::clone(&self.reconnector);
            tokio::select! {
                count = self.receiver.recv_many(&mut batch, CACHE_TASK_BATCH_MAX) => {
                    if count == 0 {
                        return;
                    }
                }
                () = reconnector.reconnected.notified() => {}
                () = tokio::time::sleep(self.unmark_delay), if !self.unmarks.is_empty() => {}
            }

            let bytes = batch.iter().map(CacheTask::bytes).sum();
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.run_batch(&mut batch).await;
            batch.clear();
        }
    }

    async fn run_batch(&mut self, batch: &mut Vec<CacheTask>) {
        // Dropping the tasks at the end of this function notifies the waiting callers.
        let tasks = SortedTasks::drain_from(batch);
        self.collect_finished_markers();

        // Assume that Redis is unavailable until it has replied.
        self.unmark_delay = UNMARK_RETRY_INTERVAL;
        let Some(connection) = self.reconnector.current() else {
            self.unmarks.truncate(UNMARKS_MAX);
            return;
        };

        let unmark_count = self.unmarks.len().min(CACHE_TASKS_MAX);
        let mut pipeline = Pipeline::new();
        pipeline.ignore_errors();
        self.add_removals(&mut pipeline, unmark_count, &tasks.evictions);
        let removal_count = pipeline.len();
        self.add_fills(&mut pipeline, &connection, &tasks.fills);
        if pipeline.is_empty() {
            return;
        }

        let replies = connection.send(&pipeline).await;
        let Some(replies) = self.reconnector.check_reply(&connection, replies) else { return };
        self.unmarks.drain(..unmark_count);
        self.unmark_delay = Duration::ZERO;

        for (index, reply) in replies.into_iter().enumerate() {
            let kind = if index < removal_count {
                CacheCommandKind::Removal
            } else {
                CacheCommandKind::Fill
            };
            self.handle_reply(&connection, reply, kind);
        }
    }

    fn collect_finished_markers(&mut self) {
        let mut finished = self.finished.lock();
        for FinishedWrite { keys, marker } in std::mem::take(&mut *finished) {
            self.unmarks.extend(keys.iter().map(|key| (key.clone(), Arc::clone(&marker))));
        }
    }

    /// Adds the commands that remove the first `unmark_count` markers and the evicted entries.
    fn add_removals(&self, pipeline: &mut Pipeline, unmark_count: usize, evictions: &[Key]) {
        if unmark_count > 0 {
            let unmarks = self.unmarks.iter().take(unmark_count);
            pipeline.add_command(scripts::unmark(
                unmarks.map(|(key, marker)| (key.as_bytes(), &**marker)),
            ));
        }

        if !evictions.is_empty() {
            let mut delete = redis::cmd("DEL");
            for key in evictions {
                delete.arg(value_key(key));
            }
            pipeline.add_command(delete);
        }
    }

    fn add_fills(
        &self,
        pipeline: &mut Pipeline,
        connection: &CacheConnection,
        fills: &[CacheFill],
    ) {
        if !connection.has_free_memory() {
            self.metrics.fills_rejected.increment(fills.len() as u64);
            return;
        }

        for CacheFill { key, payload, token, ttl } in fills {
            let fill =
                scripts::fill(&connection.instance, key.as_bytes(), token, millis(*ttl), payload);
            pipeline.add_command(fill);
        }
    }

    fn handle_reply(
        &self,
        connection: &Arc<CacheConnection>,
        reply: RedisResult<Value>,
        kind: CacheCommandKind,
    ) {
        let is_fill = kind == CacheCommandKind::Fill;
        match reply {
            Ok(value) if is_fill => self.handle_fill_reply(connection, &value),
            Ok(_) => {}
            // A fill that fails for lack of memory does not invalidate what is already cached.
            Err(error) if is_fill && is_out_of_memory(&error) => {
                self.metrics.fills_rejected.increment(1)
            }
            Err(error) => self.reconnector.disconnect(connection, &error.to_string()),
        }
    }

    fn handle_fill_reply(&self, connection: &Arc<CacheConnection>, reply: &Value) {
        let Value::Int(number) = reply else {
            self.metrics.fills_rejected.increment(1);
            return;
        };

        match ScriptReply::from_number(*number) {
            ScriptReply::Done => self.metrics.fills.increment(1),
            ScriptReply::Rejected => self.metrics.fills_rejected.increment(1),
            ScriptReply::OtherInstance => self.reconnector.disconnect(connection, super::REPLACED),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CacheCommandKind {
    Removal,
    Fill,
}

/// The tasks of one batch, by kind.
#[derive(Default)]
struct SortedTasks {
    evictions: Vec<Key>,
    fills: Vec<CacheFill>,
    waiters: Vec<oneshot::Sender<()>>,
}

impl SortedTasks {
    fn drain_from(batch: &mut Vec<CacheTask>) -> Self {
        let mut tasks = Self::default();
        for task in batch.drain(..) {
            match task {
                CacheTask::Fill(fill) => tasks.fills.push(fill),
                CacheTask::Evict(key) => tasks.evictions.push(key),
                CacheTask::Notify(sender) => tasks.waiters.push(sender),
                CacheTask::Unmark => {}
            }
        }
        tasks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis_cache::{config::CacheConfig, id_generator::IdGenerator};

    /// A dropped marker removal would keep its keys out of the cache for ten minutes.
    #[tokio::test]
    async fn markers_are_removed_even_when_fill_queue_is_full() {
        let ids = Arc::new(IdGenerator::new().unwrap());
        let reconnector =
            Reconnector::new(&CacheConfig::none(), ids, CacheMetrics::none()).unwrap();
        let (ops, mut worker) = BackgroundOps::new(Arc::new(reconnector), CacheMetrics::none());
        let key = Key::new("k").unwrap();
        for _ in 0..=CACHE_TASKS_MAX {
            ops.enqueue(CacheTask::Fill(CacheFill {
                key: key.clone(),
                payload: Vec::new(),
                token: String::new(),
                ttl: Duration::ZERO,
            }));
        }
        ops.unmark([key].into(), "mark".into());
        worker.run_batch(&mut Vec::new()).await;
        assert_eq!(worker.unmarks.len(), 1);
    }
}
