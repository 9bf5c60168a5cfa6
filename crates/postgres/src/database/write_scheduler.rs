//! Decides which queued batches form the next commit group.
//!
//! A group contains only one size class, and each class has its own limit of groups in flight. A
//! small write therefore does not wait for bulk writes to other keys.
//!
//! Concurrent groups never share a key. A batch that needs a key of an in-flight group waits for
//! that group, and later batches that need one of its keys wait behind it. No batch can starve, and
//! many writes to one key end up in the same group. Large batches start in the order of their
//! [`BulkRank`]. Only the first of them holds back other batches, because comparing its keys takes a
//! while.

use std::{collections::VecDeque, sync::Arc};

use foldhash::HashSet;
use kvstore_storage::{
    BulkRank, WriteSize,
    limits::{GROUP_BATCHES_MAX, GROUP_BYTES_MAX},
};
use kvstore_types::{IdempotencyKey, Key, WriteBatch};

use super::limits::{
    DATABASE_GROUPS_MAX, DATABASE_QUEUE_SCAN_MAX, DATABASE_SMALL_BATCH_GROUPS_MAX,
};
use crate::queued_write::WriteClaim;

pub(super) trait QueuedWrite {
    fn batch(&self) -> &Arc<WriteBatch>;

    fn claim(&self) -> &WriteClaim;
}

pub(super) struct WriteScheduler<W> {
    waiting: VecDeque<WaitingWrite<W>>,
    busy_keys: KeySet,
    /// The class of each group in flight.
    running: Vec<WriteSize>,
    bulk_groups_max: usize,
}

/// A group in flight, which must be passed to [`WriteScheduler::finish`].
pub(super) struct RunningGroup {
    size: WriteSize,
    batches: Vec<Arc<WriteBatch>>,
}

struct WaitingWrite<W> {
    write: W,
    weight: usize,
    rank: BulkRank,
    size: WriteSize,
}

impl<W: QueuedWrite> WriteScheduler<W> {
    /// A bulk load leaves one of the pool's `connections` to other requests.
    pub(super) fn new(connections: usize) -> Self {
        Self {
            waiting: VecDeque::new(),
            busy_keys: KeySet::default(),
            running: Vec::new(),
            bulk_groups_max: connections.saturating_sub(1).clamp(1, DATABASE_GROUPS_MAX),
        }
    }

    pub(super) fn push(&mut self, write: W) {
        let weight = write.batch().weight();
        let size = WriteSize::of(write.batch(), weight);
        let rank = BulkRank::new(write.batch(), weight);
        self.waiting.push_back(WaitingWrite { write, weight, rank, size });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn remove_withdrawn(&mut self) {
        self.waiting.retain(|waiting| !waiting.write.claim().is_withdrawn());
    }

    /// Claims the writes of a group that may start now, if there is one.
    pub(super) fn next_group(&mut self) -> Option<(RunningGroup, Vec<W>)> {
        let sizes = [WriteSize::Small, WriteSize::Medium, WriteSize::Large];
        let (size, group) = sizes.into_iter().find_map(|size| Some((size, self.take(size)?)))?;
        let batches = Vec::from_iter(group.iter().map(|write| Arc::clone(write.batch())));
        for batch in &batches {
            self.busy_keys.add(batch);
        }
        self.running.push(size);

        Some((RunningGroup { size, batches }, group))
    }

    pub(super) fn finish(&mut self, group: &RunningGroup) {
        for batch in &group.batches {
            self.busy_keys.remove(batch);
        }

        if let Some(index) = self.running.iter().position(|size| *size == group.size) {
            self.running.swap_remove(index);
        }
    }

    /// Removes the writes of one class that can start now from the queue.
    fn take(&mut self, size: WriteSize) -> Option<Vec<W>> {
        let is_small = size == WriteSize::Small;
        let limit = if is_small { DATABASE_SMALL_BATCH_GROUPS_MAX } else { self.bulk_groups_max };
        if self.running.iter().filter(|running| **running == size).count() >= limit {
            return None;
        }
        if !is_small {
            BulkRank::promote_cheapest(&mut self.waiting, |waiting| {
                (waiting.size == size).then_some(&mut waiting.rank)
            });
        }

        let last = self.waiting.iter().rposition(|waiting| waiting.size == size)?;
        let (mut group, mut bytes) = (Vec::new(), 0);
        let (mut skipped, mut skipped_keys) = (VecDeque::new(), KeySet::default());
        let mut has_skipped_large = false;
        for _ in 0..=last {
            if group.len() >= GROUP_BATCHES_MAX || skipped.len() >= DATABASE_QUEUE_SCAN_MAX {
                break;
            }

            let Some(next) = self.waiting.pop_front() else { break };
            let (batch, is_large) = (next.write.batch(), next.size == WriteSize::Large);
            if next.write.claim().is_withdrawn() {
                continue;
            }
            let is_blocked = || self.busy_keys.has_any_of(batch) || skipped_keys.has_any_of(batch);
            let is_full = !group.is_empty() && bytes + next.weight > GROUP_BYTES_MAX;
            if next.size == size && (is_full || is_large && is_blocked()) {
                skipped.push_back(next);
                break;
            } else if next.size != size || !is_large && is_blocked() {
                if !(is_large && has_skipped_large) {
                    skipped_keys.add(batch);
                }
                has_skipped_large |= is_large;
                skipped.push_back(next);
            } else if next.write.claim().take() {
                bytes += next.weight;
                group.push(next.write);
            }
        }
        skipped.append(&mut self.waiting);
        self.waiting = skipped;
        (!group.is_empty()).then_some(group)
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

#[cfg(test)]
mod tests;
