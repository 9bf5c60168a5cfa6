//! `ReadQueue`: reads of single keys that wait for a statement, and how many statements are under way. It knows no SQL.

use kvstore_storage::{Reason, StoreError, limits::READ_QUEUE_MAX};
use kvstore_types::{Entry, Key};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::limits::{DATABASE_READ_GROUP_MAX, DATABASE_READ_GROUPS_MAX};

/// What a gathered read came to.
pub(super) enum BatchedRead {
    Read(Option<Entry>),
    /// Its value is large, or it has just expired: it is read alone.
    ReadIndividually {
        value_len: u64,
    },
}

pub(super) struct Waiter {
    pub(super) key: Key,
    pub(super) reply: oneshot::Sender<Result<BatchedRead, StoreError>>,
}

/// The reads that wait, and how many statements are under way.
#[derive(Default)]
pub(super) struct ReadQueue(Mutex<ReadQueueState>);

#[derive(Default)]
struct ReadQueueState {
    waiting: Vec<Waiter>,
    running: usize,
}

impl ReadQueue {
    /// Adds a read. `true` where it needs a new statement: none is under way, or so many reads wait that one more is worth it.
    pub(super) fn add(&self, waiter: Waiter) -> Result<bool, StoreError> {
        let mut state = self.0.lock();
        if state.waiting.len() >= READ_QUEUE_MAX {
            return Err(Reason::ReadQueueFull.into());
        }
        state.waiting.push(waiter);
        let is_crowded = state.waiting.len() >= state.running * (DATABASE_READ_GROUP_MAX / 4);
        let needs_task =
            state.running == 0 || (is_crowded && state.running < DATABASE_READ_GROUPS_MAX);
        state.running += usize::from(needs_task);
        Ok(needs_task)
    }

    pub(super) fn take(&self) -> Vec<Waiter> {
        let waiting = &mut self.0.lock().waiting;
        let rest = waiting.split_off(waiting.len().min(DATABASE_READ_GROUP_MAX));
        std::mem::replace(waiting, rest)
    }

    /// Whether a statement is to go on: if not, it no longer counts as under way.
    pub(super) fn should_continue(&self) -> bool {
        let mut state = self.0.lock();
        if state.waiting.is_empty() {
            state.running -= 1;
        }
        !state.waiting.is_empty()
    }

    /// A statement ended without answers. Where it was the last one, those who wait must not wait for it for ever.
    pub(super) fn fail(&self) {
        let mut state = self.0.lock();
        state.running -= 1;
        if state.running == 0 {
            // Dropped replies are answers too: nobody else would give one.
            state.waiting.clear();
        }
    }
}
