//! Background operations on Redis: cache fills, evictions, and removing the marks of writes that have ended. They are sent
//! together, in the order that is safe whatever came first. When too many wait, fills are dropped (load shedding): a cache may forget.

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
    connection::{Connection, is_out_of_memory, value_key},
    metrics::CacheMetrics,
    reconnect::Reconnector,
    scripts::{self, ScriptReply},
};

use crate::redis_cache::limits::{CACHE_TASK_BATCH_MAX, CACHE_TASK_BYTES_MAX, CACHE_TASKS_MAX};

/// How often marks that are still to be removed are thought of.
const UNMARK_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Beyond this many, marks are left to end by themselves.
const UNMARKS_MAX: usize = CACHE_TASKS_MAX * 4;

/// Something to be done in Redis.
pub(super) enum CacheTask {
    /// Store a payload under the token of its miss, for so long.
    Fill {
        key: Key,
        payload: Vec<u8>,
        token: String,
        ttl: Duration,
    },
    Evict(Key),
    /// Remove the marks of writes that have ended.
    Unmark,
    /// Tell somebody that all that was left before is done.
    Notify(oneshot::Sender<()>),
}

impl CacheTask {
    fn bytes(&self) -> usize {
        match self {
            Self::Fill { payload, .. } => payload.len(),
            Self::Evict(_) | Self::Unmark | Self::Notify(_) => 0,
        }
    }
}

/// Marks of writes that have ended. They do not wait in line with fills, which are dropped where these are too many: a mark that stays
/// keeps its keys from being cached.
type FinishedMarkers = Arc<Mutex<Vec<(Arc<[Key]>, Arc<str>)>>>;

/// Where chores are left.
pub(super) struct BackgroundOps {
    sender: mpsc::Sender<CacheTask>,
    finished: FinishedMarkers,
    waiting_bytes: Arc<AtomicUsize>,
    metrics: CacheMetrics,
}

impl BackgroundOps {
    /// Gives the place to leave chores, and the task that does them.
    pub(super) fn new(reconnector: Arc<Reconnector>, metrics: CacheMetrics) -> (Self, CacheWorker) {
        let (sender, receiver) = mpsc::channel(CACHE_TASKS_MAX);
        let (waiting_bytes, finished) = (Arc::new(AtomicUsize::new(0)), FinishedMarkers::default());
        let worker = CacheWorker {
            receiver,
            finished: Arc::clone(&finished),
            waiting_bytes: Arc::clone(&waiting_bytes),
            reconnector,
            metrics: metrics.clone(),
            unmarks: Vec::new(),
        };
        (Self { sender, finished, waiting_bytes, metrics }, worker)
    }

    /// Waits until all that was left is done, but not for long.
    pub(super) async fn flush(&self, limit: Duration) {
        let (sender, receiver) = oneshot::channel();
        self.enqueue(CacheTask::Notify(sender));
        let _ = tokio::time::timeout(limit, receiver).await;
    }

    /// Has the mark of a write that has ended removed from its keys.
    pub(super) fn unmark(&self, keys: Arc<[Key]>, marker: Arc<str>) {
        let mut finished = self.finished.lock();
        if finished.len() < UNMARKS_MAX {
            finished.push((keys, marker));
        }
        drop(finished);
        // Where there is no room for the word, chores are under way, and these go along with the next.
        let _ = self.sender.try_send(CacheTask::Unmark);
    }

    /// Leaves a chore.
    pub(super) fn enqueue(&self, task: CacheTask) {
        let bytes = task.bytes();
        if self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > CACHE_TASK_BYTES_MAX
            || self.sender.try_send(task).is_err()
        {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.metrics.fills_rejected.increment(1);
        }
    }
}

/// Does chores until nobody can leave any more.
pub(super) struct CacheWorker {
    receiver: mpsc::Receiver<CacheTask>,
    finished: FinishedMarkers,
    waiting_bytes: Arc<AtomicUsize>,
    reconnector: Arc<Reconnector>,
    metrics: CacheMetrics,
    /// Marks to remove: kept while Redis is away.
    unmarks: Vec<(Key, Arc<str>)>,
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
                () = tokio::time::sleep(UNMARK_RETRY_INTERVAL), if !self.unmarks.is_empty() => {}
            }
            self.waiting_bytes
                .fetch_sub(batch.iter().map(CacheTask::bytes).sum(), Ordering::Relaxed);
            self.run_batch(&mut batch).await;
            batch.clear();
        }
    }

    async fn run_batch(&mut self, batch: &mut Vec<CacheTask>) {
        // Dropped at the end, they are told.
        let (mut evicted, mut fills, mut _waiters) = (Vec::new(), Vec::new(), Vec::new());
        for task in batch.drain(..) {
            match task {
                CacheTask::Fill { key, payload, token, ttl } => {
                    fills.push((key, payload, token, ttl))
                }
                CacheTask::Evict(key) => evicted.push(key),
                CacheTask::Notify(sender) => _waiters.push(sender),
                CacheTask::Unmark => {}
            }
        }
        for (keys, marker) in std::mem::take(&mut *self.finished.lock()) {
            self.unmarks.extend(keys.iter().map(|key| (key.clone(), Arc::clone(&marker))));
        }
        let Some(connection) = self.reconnector.current() else {
            self.unmarks.truncate(UNMARKS_MAX);
            return;
        };
        let unmarks = self.unmarks.len().min(CACHE_TASKS_MAX);
        let mut pipeline = Pipeline::new();
        pipeline.ignore_errors();
        if let Some(first) = self.unmarks.get(..unmarks).filter(|first| !first.is_empty()) {
            pipeline.add_command(scripts::unmark(
                first.iter().map(|(key, marker)| (key.as_bytes(), &**marker)),
            ));
        }
        if !evicted.is_empty() {
            let mut delete = redis::cmd("DEL");
            for key in &evicted {
                delete.arg(value_key(key));
            }
            pipeline.add_command(delete);
        }
        let removal_count = pipeline.len();
        if connection.has_free_memory() {
            for fill in &fills {
                pipeline.add_command(fill_command(&connection, fill));
            }
        } else {
            self.metrics.fills_rejected.increment(fills.len() as u64);
        }
        if pipeline.is_empty() {
            return;
        }
        let replies = connection.send(&pipeline).await;
        if let Some(replies) = self.reconnector.check_reply(&connection, replies) {
            self.unmarks.drain(..unmarks);
            for (at, reply) in replies.into_iter().enumerate() {
                self.handle_reply(
                    &connection,
                    reply,
                    if at < removal_count {
                        CacheCommandKind::Removal
                    } else {
                        CacheCommandKind::Fill
                    },
                );
            }
        }
    }

    fn handle_reply(
        &self,
        connection: &Arc<Connection>,
        reply: RedisResult<Value>,
        kind: CacheCommandKind,
    ) {
        match (reply, kind) {
            // A fill that finds no room is no reason to give up what is cached.
            (Err(error), CacheCommandKind::Fill) if is_out_of_memory(&error) => {
                self.metrics.fills_rejected.increment(1)
            }
            (Err(error), _) => self.reconnector.disconnect(connection, &error.to_string()),
            (Ok(_), CacheCommandKind::Removal) => {}
            (Ok(Value::Int(number)), CacheCommandKind::Fill) => {
                match ScriptReply::from_number(number) {
                    ScriptReply::Done => self.metrics.fills.increment(1),
                    ScriptReply::Rejected => self.metrics.fills_rejected.increment(1),
                    ScriptReply::OtherInstance => {
                        self.reconnector.disconnect(connection, super::REPLACED)
                    }
                }
            }
            (Ok(_), CacheCommandKind::Fill) => self.metrics.fills_rejected.increment(1),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CacheCommandKind {
    Removal,
    Fill,
}

fn fill_command(
    connection: &Connection,
    (key, payload, token, ttl): &(Key, Vec<u8>, String, Duration),
) -> redis::Cmd {
    scripts::fill(
        &connection.instance,
        key.as_bytes(),
        token,
        u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
        payload,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis_cache::{config::CacheConfig, id_generator::IdGenerator};

    /// Each such mark kept its keys out of the cache for ten minutes.
    #[tokio::test]
    async fn markers_are_removed_even_when_fill_queue_is_full() {
        let names = Arc::new(IdGenerator::new().unwrap());
        let reconnector =
            Reconnector::new(&CacheConfig::none(), names, CacheMetrics::none()).unwrap();
        let (ops, mut worker) = BackgroundOps::new(Arc::new(reconnector), CacheMetrics::none());
        let key = Key::new("k").unwrap();
        for _ in 0..=CACHE_TASKS_MAX {
            ops.enqueue(CacheTask::Fill {
                key: key.clone(),
                payload: Vec::new(),
                token: String::new(),
                ttl: Duration::ZERO,
            });
        }
        ops.unmark([key].into(), "mark".into());
        worker.run_batch(&mut Vec::new()).await;
        assert_eq!(worker.unmarks.len(), 1);
    }
}
