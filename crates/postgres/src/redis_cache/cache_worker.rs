//! The task that performs the operations queued in `background_ops.rs`, with one Redis pipeline for
//! each batch. It removes the markers of finished writes, evicts unusable entries, and fills the
//! cache with the results of misses (see [the protocol](super)).
//!
//! Each pipeline sends removals before fills, so a fill that started before a write can run after
//! the write's marker has been removed. That fill cannot cache stale data, because it needs a token
//! that was deleted when the marker was set.

use std::{sync::Arc, time::Duration};

use kvstore_types::Key;
use redis::{Pipeline, RedisResult, Value};
use tokio::sync::oneshot;

use super::{
    background_ops::{CacheFill, CacheTask, TaskReceiver, UNMARKS_MAX},
    connection::{CacheConnection, is_out_of_memory, millis, value_key},
    limits::{CACHE_TASK_BATCH_MAX, CACHE_TASKS_MAX},
    metrics::CacheMetrics,
    reconnect::Reconnector,
    scripts::{self, ScriptReply},
};

/// The interval at which pending marker removals are retried.
const UNMARK_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs background tasks until the `BackgroundOps` handle is dropped.
pub(super) struct CacheWorker {
    receiver: TaskReceiver,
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
    pub(super) fn new(
        receiver: TaskReceiver,
        reconnector: Arc<Reconnector>,
        metrics: CacheMetrics,
    ) -> Self {
        Self {
            receiver,
            reconnector,
            metrics,
            unmarks: Vec::new(),
            unmark_delay: UNMARK_RETRY_INTERVAL,
        }
    }

    pub(super) async fn run(mut self) {
        let mut batch = Vec::with_capacity(CACHE_TASK_BATCH_MAX);
        loop {
            let reconnector = Arc::clone(&self.reconnector);
            tokio::select! {
                count = self.receiver.receive(&mut batch) => {
                    if count == 0 {
                        return;
                    }
                }
                () = reconnector.reconnected.notified() => {}
                () = tokio::time::sleep(self.unmark_delay), if !self.unmarks.is_empty() => {}
            }

            self.run_batch(&mut batch).await;
        }
    }

    async fn run_batch(&mut self, batch: &mut Vec<CacheTask>) {
        // Dropping the tasks at the end of this function notifies the waiting callers.
        let tasks = SortedTasks::drain_from(batch);
        self.receiver.move_finished_markers(&mut self.unmarks);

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

        // The replies are in the order of the commands.
        let mut replies = replies.into_iter();
        for reply in replies.by_ref().take(removal_count) {
            if let Err(error) = reply {
                self.reconnector.disconnect(&connection, &error.to_string());
            }
        }
        for reply in replies {
            self.handle_fill_reply(&connection, reply);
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

    fn handle_fill_reply(&self, connection: &Arc<CacheConnection>, reply: RedisResult<Value>) {
        let outcome = match reply {
            Ok(Value::Int(number)) => ScriptReply::from_number(number),
            Ok(_) => ScriptReply::Rejected,
            // A fill that fails for lack of memory does not invalidate what is already cached.
            Err(error) if is_out_of_memory(&error) => ScriptReply::Rejected,
            Err(error) => return self.reconnector.disconnect(connection, &error.to_string()),
        };

        match outcome {
            ScriptReply::Done => self.metrics.fills.increment(1),
            ScriptReply::Rejected => self.metrics.fills_rejected.increment(1),
            ScriptReply::OtherInstance => self.reconnector.disconnect(connection, super::REPLACED),
        }
    }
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
                // This task only wakes the worker. `move_finished_markers` delivers the markers.
                CacheTask::Unmark => {}
            }
        }
        tasks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis_cache::{
        background_ops::BackgroundOps, config::CacheConfig, id_generator::IdGenerator,
    };

    /// A dropped marker removal would keep its keys out of the cache for ten minutes.
    #[tokio::test]
    async fn markers_are_removed_even_when_fill_queue_is_full() {
        let ids = Arc::new(IdGenerator::new().unwrap());
        let reconnector =
            Reconnector::new(&CacheConfig::none(), ids, CacheMetrics::none()).unwrap();
        let (ops, receiver) = BackgroundOps::new(CacheMetrics::none());
        let mut worker = CacheWorker::new(receiver, Arc::new(reconnector), CacheMetrics::none());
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
