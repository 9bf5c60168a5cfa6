//! The queue for background operations on Redis, which `cache_worker.rs` performs. Requests add to
//! it without waiting.
//!
//! A cache miss queues its fill, and a finished write queues the removal of its markers (see [the
//! protocol](super)). If too many operations are queued, fills are dropped, which is always safe
//! for a cache.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use kvstore_types::Key;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::{
    limits::{CACHE_TASK_BATCH_MAX, CACHE_TASK_BYTES_MAX, CACHE_TASKS_MAX},
    metrics::CacheMetrics,
};

/// The maximum number of pending marker removals. Any further markers are left to expire.
pub(super) const UNMARKS_MAX: usize = CACHE_TASKS_MAX * 4;

/// A background operation on Redis.
pub(super) enum CacheTask {
    Fill(CacheFill),
    Evict(Key),
    /// Wakes the worker, so that it removes the markers of finished writes.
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
    /// Returns both ends of a new queue.
    pub(super) fn new(metrics: CacheMetrics) -> (Self, TaskReceiver) {
        let (sender, tasks) = mpsc::channel(CACHE_TASKS_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let finished = FinishedMarkers::default();

        let receiver = TaskReceiver {
            tasks,
            finished: Arc::clone(&finished),
            queued_bytes: Arc::clone(&queued_bytes),
        };
        (Self { sender, finished, queued_bytes, metrics }, receiver)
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

/// The worker's end of the queue.
pub(super) struct TaskReceiver {
    tasks: mpsc::Receiver<CacheTask>,
    finished: FinishedMarkers,
    queued_bytes: Arc<AtomicUsize>,
}

impl TaskReceiver {
    /// Waits for tasks and moves them to the empty `batch`. Returns their number, which is 0 only if
    /// the `BackgroundOps` handle has been dropped.
    pub(super) async fn receive(&mut self, batch: &mut Vec<CacheTask>) -> usize {
        let count = self.tasks.recv_many(batch, CACHE_TASK_BATCH_MAX).await;

        let bytes = batch.iter().map(CacheTask::bytes).sum();
        self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        count
    }

    /// Moves the markers of finished writes to `unmarks`, with one element for each key.
    pub(super) fn move_finished_markers(&self, unmarks: &mut Vec<(Key, Arc<str>)>) {
        let mut finished = self.finished.lock();
        for FinishedWrite { keys, marker } in std::mem::take(&mut *finished) {
            unmarks.extend(keys.iter().map(|key| (key.clone(), Arc::clone(&marker))));
        }
    }
}
