//! The task behind `WriteQueue`. It receives the queued batches, lets `WriteScheduler` form them
//! into groups, and runs one task for each group.
//!
//! The batches of callers that expect to write again wait for each other, so that they share a
//! commit (`holds.rs`).

use std::{collections::HashMap, sync::Arc, time::Duration};

use kvstore_storage::metrics::CommitterMetrics;
use tokio::{
    sync::{mpsc, oneshot},
    task::{Id, JoinError, JoinSet},
    time::{Instant, MissedTickBehavior, interval},
};

use super::{
    group::GroupWriter,
    holds::{CommitHolds, HoldRelease, attach_hold},
    queue::QueuedBatch,
    scheduler::{RunningGroup, WriteScheduler},
};
use crate::database::pool::ConnectionPool;

/// The interval at which batches that their callers have withdrawn are removed from the queue.
const WITHDRAWN_SWEEP_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct GroupDispatcher {
    writer: Arc<GroupWriter>,
    batches: mpsc::UnboundedReceiver<QueuedBatch>,
    scheduler: WriteScheduler<QueuedBatch>,
    /// One task for each group in flight.
    group_tasks: JoinSet<FinishedGroup>,
    groups_by_task: HashMap<Id, RunningGroup>,
    holds: CommitHolds,
    metrics: CommitterMetrics,
    is_for_shard: bool,
}

struct FinishedGroup {
    commit_time: Duration,
    hold: Option<HoldRelease>,
}

impl GroupDispatcher {
    pub(super) fn new(
        writer: GroupWriter,
        pool: &ConnectionPool,
        batches: mpsc::UnboundedReceiver<QueuedBatch>,
        metrics: CommitterMetrics,
    ) -> Self {
        Self {
            scheduler: WriteScheduler::new(pool.capacity()),
            writer: Arc::new(writer),
            batches,
            group_tasks: JoinSet::new(),
            groups_by_task: HashMap::new(),
            holds: CommitHolds::default(),
            metrics,
            is_for_shard: pool.is_for_shard(),
        }
    }

    /// Runs until `stopped` has closed and all batches have finished.
    pub(super) async fn run(mut self, mut stopped: oneshot::Receiver<()>) {
        let mut is_stopped = false;
        let mut sweep_timer = interval(WITHDRAWN_SWEEP_INTERVAL);
        sweep_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            // A shard gets only a part of the node's writes, so its groups would be small. Tokio
            // resumes this task after the other ready tasks, which may add their writes first.
            if self.is_for_shard && !self.scheduler.is_empty() {
                tokio::task::yield_now().await;
                self.receive_queued();
            }

            self.start_groups();
            if is_stopped && self.is_drained() {
                return;
            }

            tokio::select! {
                Some(finished) = self.group_tasks.join_next_with_id() => self.finish_group(finished),
                Some(()) = self.holds.next_end() => {}
                // A closed and empty channel is always ready, which would make this loop spin.
                received = self.batches.recv(), if !self.batches.is_closed() || !self.batches.is_empty() => {
                    if let Some(queued) = received {
                        self.receive(queued);
                    }
                    self.receive_queued();
                }
                // Remove withdrawn batches periodically. If the database stalls, they would
                // otherwise stay queued and hold memory that no longer counts against any budget.
                _ = sweep_timer.tick(), if !self.scheduler.is_empty() => self.scheduler.remove_withdrawn(),
                _ = &mut stopped, if !is_stopped => {
                    is_stopped = true;
                    self.batches.close();
                }
            }
        }
    }

    fn start_groups(&mut self) {
        self.holds.resume_postponed(|queued| self.scheduler.push(queued));

        while let Some((running, group)) = self.scheduler.next_group() {
            self.metrics.record_group(group.len());
            let task_id = self.spawn_group(group);
            self.groups_by_task.insert(task_id, running);
        }
    }

    fn spawn_group(&mut self, group: Vec<QueuedBatch>) -> Id {
        let hold = attach_hold(&group);
        let group = group.into_iter().map(|queued| queued.write).collect();
        let writer = Arc::clone(&self.writer);

        let task = self.group_tasks.spawn(async move {
            let started = Instant::now();
            writer.write(group).await;
            FinishedGroup { commit_time: started.elapsed(), hold }
        });
        task.id()
    }

    /// Returns whether no batch is queued or in flight.
    fn is_drained(&self) -> bool {
        self.scheduler.is_empty()
            && self.group_tasks.is_empty()
            && !self.holds.has_postponed()
            && self.batches.is_empty()
    }

    /// Starts a finished group's hold, if it has one, and releases the group's keys.
    fn finish_group(&mut self, finished: Result<(Id, FinishedGroup), JoinError>) {
        let task_id = match finished {
            Ok((task_id, group)) => {
                if let Some(hold) = group.hold {
                    self.holds.start(hold, group.commit_time);
                }
                task_id
            }
            // The task has dropped the result channels, so the callers receive an unknown outcome.
            Err(error) => {
                tracing::error!("a commit group task panicked");
                error.id()
            }
        };

        if let Some(group) = self.groups_by_task.remove(&task_id) {
            self.scheduler.finish(&group);
        }
    }

    fn receive_queued(&mut self) {
        while let Ok(queued) = self.batches.try_recv() {
            self.receive(queued);
        }
    }

    fn receive(&mut self, queued: QueuedBatch) {
        // Only the batches of callers that will write again wait for holds. The database can commit
        // all other batches concurrently.
        let expects_to_write_again = queued.write.batch.has_successor();
        if expects_to_write_again {
            self.holds.postpone(queued);
        } else {
            self.scheduler.push(queued);
        }
    }
}
