//! Decides which queued batches form the next commit group.
//!
//! Each batch has a size class: small, medium or large. Medium and large batches are *bulk* writes.
//! A group contains only one size class, and each class has its own limit of groups in flight. A
//! small write therefore does not wait for bulk writes to other keys.
//!
//! Concurrent groups never share a key. A batch that needs a key of an in-flight group waits for
//! that group, and later batches that need one of its keys wait behind it. No batch can starve, and
//! many writes to one key end up in the same group.
//!
//! There are two exceptions to the order of arrival:
//!
//! - A bulk write may pass the first write of its class if it costs at most half as much.
//!   `BulkRank` limits how much work may pass one write.
//! - Among the waiting large batches, only the first makes later batches wait for its keys, because
//!   comparing the keys of a large batch takes a while.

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

    /// Returns the flag that decides a race for a queued write. Either the scheduler *claims* the
    /// write for a group, or the caller *withdraws* the write, which is then never applied.
    fn claim(&self) -> &WriteClaim;
}

pub(super) struct WriteScheduler<W> {
    waiting: VecDeque<WaitingWrite<W>>,
    /// The keys of the groups in flight.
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
        let (size, group) = [WriteSize::Small, WriteSize::Medium, WriteSize::Large]
            .into_iter()
            .find_map(|size| self.take(size).map(|group| (size, group)))?;

        let batches: Vec<_> = group.iter().map(|write| Arc::clone(write.batch())).collect();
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
        if self.is_at_limit(size) {
            return None;
        }

        if size != WriteSize::Small {
            BulkRank::promote_cheapest(&mut self.waiting, |waiting| {
                (waiting.size == size).then_some(&mut waiting.rank)
            });
        }

        // No write behind the last one of this class can join, so the scan ends there.
        let last_of_class = self.waiting.iter().rposition(|waiting| waiting.size == size)?;
        let scan_count = last_of_class + 1;
        let mut builder = GroupBuilder::new(size);
        self.scan_queue(&mut builder, scan_count);

        // The skipped writes keep their places at the front of the queue.
        let GroupBuilder { group, mut skipped, .. } = builder;
        skipped.append(&mut self.waiting);
        self.waiting = skipped;

        (!group.is_empty()).then_some(group)
    }

    /// Returns whether no further group of this class may start.
    fn is_at_limit(&self, size: WriteSize) -> bool {
        let limit = if size == WriteSize::Small {
            DATABASE_SMALL_BATCH_GROUPS_MAX
        } else {
            self.bulk_groups_max
        };
        self.running.iter().filter(|running| **running == size).count() >= limit
    }

    /// Moves up to `count` writes from the front of the queue to `builder`, and drops those that
    /// have been withdrawn.
    fn scan_queue(&mut self, builder: &mut GroupBuilder<W>, count: usize) {
        for _ in 0..count {
            if builder.is_done() {
                break;
            }

            let Some(next) = self.waiting.pop_front() else { break };
            if next.write.claim().is_withdrawn() {
                continue;
            }

            match builder.placement(&next, &self.busy_keys) {
                Placement::Join => builder.join(next),
                Placement::Skip => builder.skip(next),
                Placement::EndGroup => {
                    builder.skipped.push_back(next);
                    break;
                }
            }
        }
    }
}

/// What happens to a queued write while a group is formed.
enum Placement {
    Join,
    /// The write stays queued, but later writes may still join.
    Skip,
    /// The write stays queued, and so do all later writes.
    EndGroup,
}

/// A group that is being formed, and the writes that were left out of it.
struct GroupBuilder<W> {
    size: WriteSize,
    group: Vec<W>,
    bytes: usize,
    skipped: VecDeque<WaitingWrite<W>>,
    /// The keys for which later writes must wait behind a skipped write.
    skipped_keys: KeySet,
    has_skipped_large: bool,
}

impl<W: QueuedWrite> GroupBuilder<W> {
    fn new(size: WriteSize) -> Self {
        Self {
            size,
            group: Vec::new(),
            bytes: 0,
            skipped: VecDeque::new(),
            skipped_keys: KeySet::default(),
            has_skipped_large: false,
        }
    }

    fn is_done(&self) -> bool {
        self.group.len() >= GROUP_BATCHES_MAX || self.skipped.len() >= DATABASE_QUEUE_SCAN_MAX
    }

    fn placement(&self, next: &WaitingWrite<W>, busy_keys: &KeySet) -> Placement {
        if next.size != self.size {
            return Placement::Skip;
        }

        let is_full = !self.group.is_empty() && self.bytes + next.weight > GROUP_BYTES_MAX;
        if is_full {
            return Placement::EndGroup;
        }

        let batch = next.write.batch();
        let is_blocked = busy_keys.has_any_of(batch) || self.skipped_keys.has_any_of(batch);
        if !is_blocked {
            Placement::Join
        } else if next.size == WriteSize::Large {
            // Large writes start in order, so no later one may pass a blocked one.
            Placement::EndGroup
        } else {
            Placement::Skip
        }
    }

    /// Adds a write to the group, unless its caller has just withdrawn it.
    fn join(&mut self, next: WaitingWrite<W>) {
        let is_claimed = next.write.claim().take();
        if is_claimed {
            self.bytes += next.weight;
            self.group.push(next.write);
        }
    }

    /// Leaves a write queued. Among large writes, only the first one holds back later writes.
    fn skip(&mut self, next: WaitingWrite<W>) {
        let is_large = next.size == WriteSize::Large;
        let is_later_large = is_large && self.has_skipped_large;
        if !is_later_large {
            self.skipped_keys.add(next.write.batch());
        }

        self.has_skipped_large |= is_large;
        self.skipped.push_back(next);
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
        if let Some((key, _)) = batch.idempotency() {
            self.idempotency_keys.insert(key.clone());
        }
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
