//! The locked keys and the queue of jobs that wait for them. `KeyLocks` keeps this table behind its
//! mutex.
//!
//! A *job* is one transaction. It gets all of its keys at once, and never overtakes an earlier job
//! that shares a key with it.

use std::collections::VecDeque;

use foldhash::{HashMap, HashMapExt, HashSet, HashSetExt};
use kvstore_types::Key;
use tokio_util::sync::CancellationToken;

use super::request::LockRequest;
use crate::{limits::BUNDLE_KEYS_MAX, transactions::next_step::JobMode};

pub(super) struct LockTable<J> {
    locked: HashSet<Key>,
    /// The waiting jobs, in the order of their IDs.
    queue: VecDeque<J>,
    /// The number of times that each key occurs in `queue`.
    waiter_counts: HashMap<Key, usize>,
    /// The signal for each locked key that a write outside a transaction is waiting for.
    unlock_signals: HashMap<Key, CancellationToken>,
}

impl<J> Default for LockTable<J> {
    fn default() -> Self {
        Self {
            locked: HashSet::new(),
            queue: VecDeque::new(),
            waiter_counts: HashMap::new(),
            unlock_signals: HashMap::new(),
        }
    }
}

impl<J: LockRequest> LockTable<J> {
    pub(super) fn has_locks(&self) -> bool {
        !self.locked.is_empty()
    }

    pub(super) fn is_queue_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn is_locked(&self, key: &Key) -> bool {
        self.locked.contains(key)
    }

    pub(super) fn has_waiters(&self, key: &Key) -> bool {
        self.waiter_counts.contains_key(key)
    }

    /// Returns whether a new job may lock this key without overtaking another job.
    pub(super) fn is_free(&self, key: &Key) -> bool {
        !self.is_locked(key) && !self.has_waiters(key)
    }

    pub(super) fn lock<'a>(&mut self, keys: impl Iterator<Item = &'a Key>) {
        self.locked.extend(keys.cloned());
    }

    /// Unlocks keys, and fires their unlock signals.
    pub(super) fn unlock(&mut self, keys: &[Key]) {
        for key in keys {
            self.locked.remove(key);
        }

        if self.unlock_signals.is_empty() {
            return;
        }
        for key in keys {
            if let Some(signal) = self.unlock_signals.remove(key) {
                signal.cancel();
            }
        }
    }

    /// Returns a token that is canceled when the key is unlocked, or `None` if it is not locked.
    pub(super) fn unlock_signal(&mut self, key: &Key) -> Option<CancellationToken> {
        if !self.is_locked(key) {
            return None;
        }
        Some(self.unlock_signals.entry(key.clone()).or_default().clone())
    }

    pub(super) fn enqueue(&mut self, job: J) {
        for key in job.keys() {
            *self.waiter_counts.entry(key.clone()).or_default() += 1;
        }

        let position = self.queue.partition_point(|earlier| earlier.id() < job.id());
        self.queue.insert(position, job);
    }

    /// Removes the jobs that satisfy `predicate` from the queue, and returns them.
    pub(super) fn dequeue_if(&mut self, mut predicate: impl FnMut(&mut J) -> bool) -> Vec<J> {
        let mut removed = Vec::new();
        for mut job in std::mem::take(&mut self.queue) {
            if predicate(&mut job) {
                for key in job.keys() {
                    self.remove_waiter(key);
                }
                removed.push(job);
            } else {
                self.queue.push_back(job);
            }
        }
        removed
    }

    /// Dequeues as many jobs as can start together, and locks their keys.
    pub(super) fn lock_next_group(&mut self) -> Vec<J> {
        let jobs = self.dequeue_next_group();
        for key in jobs.iter().flat_map(LockRequest::keys) {
            self.remove_waiter(key);
            // Jobs can share a key, and the check avoids cloning it for each of them.
            if !self.locked.contains(key) {
                self.locked.insert(key.clone());
            }
        }
        jobs
    }

    fn dequeue_next_group(&mut self) -> Vec<J> {
        let mut group = JobGroup { jobs: Vec::new(), key_count: 0 };
        // The keys of the earlier jobs that stay in the queue, which must not be overtaken.
        let mut skipped_keys = HashSet::new();

        for job in std::mem::take(&mut self.queue) {
            let can_start = group.has_room_for(&job)
                && !job.keys().any(|key| self.is_locked(key) || skipped_keys.contains(key));
            if can_start {
                group.push(job);
            } else {
                skipped_keys.extend(job.keys().cloned());
                self.queue.push_back(job);
            }
        }
        group.jobs
    }

    fn remove_waiter(&mut self, key: &Key) {
        match self.waiter_counts.get_mut(key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.waiter_counts.remove(key);
            }
        }
    }
}

/// Jobs that leave the queue together.
struct JobGroup<J> {
    jobs: Vec<J>,
    key_count: usize,
}

impl<J: LockRequest> JobGroup<J> {
    fn has_room_for(&self, job: &J) -> bool {
        let Some(first) = self.jobs.first() else { return true };
        if first.mode() == JobMode::Alone || job.mode() == JobMode::Alone {
            return false;
        }
        self.key_count + job.keys().count() <= BUNDLE_KEYS_MAX
    }

    fn push(&mut self, job: J) {
        self.key_count += job.keys().count();
        self.jobs.push(job);
    }
}
