//! Queues single-key reads until a statement picks them up, and counts the statements in flight.
//! This module contains no SQL.
//!
//! A reader calls `add`, and starts a *read task* if the result tells it to. Each task repeatedly
//! calls `take`, runs one statement for those reads, and exits once `should_continue` returns
//! `false`. The queue and the number of tasks share one lock, so the last task cannot exit while a
//! read is still queued.

use kvstore_storage::{RejectionReason, StoreError, limits::READ_QUEUE_MAX};
use kvstore_types::{Entry, Key, Projection};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::database::limits::{DATABASE_READ_GROUP_KEYS_MAX, DATABASE_READ_GROUPS_MAX};

/// The result of a combined read for one key.
pub(super) enum CombinedRead {
    Read(Option<Entry>),
    /// The key must be read individually, because its value is large or it has just expired.
    ReadIndividually {
        value_len: u64,
    },
}

pub(super) struct ReadWaiter {
    pub(super) key: Key,
    pub(super) projection: Projection,
    pub(super) reply: oneshot::Sender<Result<CombinedRead, StoreError>>,
}

pub(super) struct ReadQueue {
    state: Mutex<ReadQueueState>,
    /// Another read task starts once this many reads are queued for each running task.
    reads_per_task: usize,
}

#[derive(Default)]
struct ReadQueueState {
    waiting: Vec<ReadWaiter>,
    /// The number of read tasks.
    running: usize,
}

impl ReadQueue {
    /// The shards of a table already run in parallel, so each of them waits for a full statement.
    pub(super) fn new(is_for_shard: bool) -> Self {
        let divisor = if is_for_shard { 1 } else { 4 };
        Self { state: Mutex::default(), reads_per_task: DATABASE_READ_GROUP_KEYS_MAX / divisor }
    }

    /// Queues a read. Returns `true` if the caller must start a new read task, because none is
    /// running or enough reads are queued to justify another.
    pub(super) fn add(&self, waiter: ReadWaiter) -> Result<bool, StoreError> {
        let mut state = self.state.lock();
        if state.waiting.len() >= READ_QUEUE_MAX {
            return Err(RejectionReason::ReadQueueFull.into());
        }
        state.waiting.push(waiter);

        let is_crowded = state.waiting.len() >= state.running * self.reads_per_task;
        let needs_task =
            state.running == 0 || (is_crowded && state.running < DATABASE_READ_GROUPS_MAX);
        if needs_task {
            state.running += 1;
        }
        Ok(needs_task)
    }

    /// Removes and returns the oldest reads, as many as one statement may serve.
    pub(super) fn take(&self) -> Vec<ReadWaiter> {
        let waiting = &mut self.state.lock().waiting;
        let later_reads = waiting.split_off(waiting.len().min(DATABASE_READ_GROUP_KEYS_MAX));
        std::mem::replace(waiting, later_reads)
    }

    /// Returns whether more reads are queued. If not, the calling task must exit and is no longer
    /// counted as running.
    pub(super) fn should_continue(&self) -> bool {
        let mut state = self.state.lock();
        if state.waiting.is_empty() {
            state.running -= 1;
        }
        !state.waiting.is_empty()
    }

    /// Records that a read task has failed. If it was the last one, the queued reads fail too, so
    /// that they do not wait forever.
    pub(super) fn fail(&self) {
        let mut state = self.state.lock();
        state.running -= 1;
        if state.running == 0 {
            // Dropping the senders wakes the waiting callers with an error.
            state.waiting.clear();
        }
    }
}
