//! Decides when the next commit group starts, and selects its batches.
//!
//! Each batch is small, medium or large. Medium and large batches are *bulk* writes. A group
//! contains only one size class, and each class has its own limit of groups in flight. A small write
//! therefore does not wait for bulk writes to other keys.
//!
//! Concurrent groups never share a key, so a write is skipped if it needs a key of a group in
//! flight. Later writes that need one of its keys must wait behind it, so that no write can starve.

use std::{collections::VecDeque, sync::Arc};

use foldhash::HashSet;
use kvstore_storage::{
    BulkRank, WriteSize,
    limits::{GROUP_BATCHES_MAX, GROUP_BYTES_MAX},
};
use kvstore_types::{IdempotencyKey, Key, WriteBatch};

use super::claim::WriteClaim;
use crate::database::limits::{
    DATABASE_GROUPS_MAX, DATABASE_QUEUE_SCAN_MAX, DATABASE_SKIPPED_KEYS_MAX,
    DATABASE_SMALL_BATCH_GROUPS_MAX,
};

pub(super) trait QueuedWrite {
    fn batch(&self) -> &Arc<WriteBatch>;

    /// Returns the flag that decides whether the scheduler takes the write or its caller withdraws
    /// it.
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

    /// Drops the waiting writes that their callers have withdrawn, which are never applied.
    pub(super) fn remove_withdrawn(&mut self) {
        self.waiting.retain(|waiting| !waiting.write.claim().is_withdrawn());
    }

    /// Claims the writes of a group that may start now, if there is one.
    pub(super) fn next_group(&mut self) -> Option<(RunningGroup, Vec<W>)> {
        for size in [WriteSize::Small, WriteSize::Medium, WriteSize::Large] {
            if self.is_at_limit(size) {
                continue;
            }
            if size != WriteSize::Small {
                self.promote_cheapest(size);
            }

            let group = take_group(&mut self.waiting, size, &self.busy_keys);
            if !group.is_empty() {
                return Some((self.start(size, &group), group));
            }
        }
        None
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

    /// Lets a bulk write pass the first write of its class if it costs at most half as much.
    /// `BulkRank` limits how much work may pass one write.
    fn promote_cheapest(&mut self, size: WriteSize) {
        BulkRank::promote_cheapest(&mut self.waiting, |waiting| {
            (waiting.size == size).then_some(&mut waiting.rank)
        });
    }

    fn start(&mut self, size: WriteSize, group: &[W]) -> RunningGroup {
        let batches: Vec<_> = group.iter().map(|write| Arc::clone(write.batch())).collect();
        for batch in &batches {
            self.busy_keys.add(batch);
        }
        self.running.push(size);

        RunningGroup { size, batches }
    }

    pub(super) fn finish(&mut self, group: &RunningGroup) {
        for batch in &group.batches {
            self.busy_keys.remove(batch);
        }

        if let Some(index) = self.running.iter().position(|size| *size == group.size) {
            self.running.swap_remove(index);
        }
    }
}

struct WaitingWrite<W> {
    write: W,
    weight: usize,
    rank: BulkRank,
    size: WriteSize,
}

/// Claims the writes of class `size` that can start now, and removes them from `queue`. Withdrawn
/// writes that it encounters are removed too. `busy_keys` are the keys of the groups in flight.
fn take_group<W: QueuedWrite>(
    queue: &mut VecDeque<WaitingWrite<W>>,
    size: WriteSize,
    busy_keys: &KeySet,
) -> Vec<W> {
    // No write after the last one of this class can join, so the scan ends there.
    let Some(last_of_class) = queue.iter().rposition(|waiting| waiting.size == size) else {
        return Vec::new();
    };

    let mut builder = GroupBuilder::new(size);
    for _ in 0..=last_of_class {
        if builder.is_done() {
            break;
        }

        let Some(next) = queue.pop_front() else { break };
        if next.write.claim().is_withdrawn() {
            continue;
        }

        match builder.placement(&next, busy_keys) {
            Placement::Join => builder.join(next),
            Placement::Skip => builder.skip(next),
            Placement::EndGroup => {
                builder.skipped.push_back(next);
                break;
            }
        }
    }

    // The skipped writes keep their places at the front of the queue.
    builder.skipped.append(queue);
    *queue = builder.skipped;
    builder.group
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
    /// The total number of keys in the large writes that were skipped.
    skipped_large_keys: usize,
}

impl<W: QueuedWrite> GroupBuilder<W> {
    fn new(size: WriteSize) -> Self {
        Self {
            size,
            group: Vec::new(),
            bytes: 0,
            skipped: VecDeque::new(),
            skipped_keys: KeySet::default(),
            skipped_large_keys: 0,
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
            return Placement::Join;
        }

        let skipped_keys = self.skipped_large_keys + batch.items().len();
        let has_compared_enough =
            next.size == WriteSize::Large && skipped_keys > DATABASE_SKIPPED_KEYS_MAX;
        if has_compared_enough { Placement::EndGroup } else { Placement::Skip }
    }

    /// Adds a write to the group, unless its caller has just withdrawn it.
    fn join(&mut self, next: WaitingWrite<W>) {
        let is_claimed = next.write.claim().take();
        if is_claimed {
            self.bytes += next.weight;
            self.group.push(next.write);
        }
    }

    /// Leaves a write queued. Among large writes, only the first one holds back later writes,
    /// because comparing the keys of a large write takes a while.
    fn skip(&mut self, next: WaitingWrite<W>) {
        let is_large = next.size == WriteSize::Large;
        let is_later_large = is_large && self.skipped_large_keys > 0;
        if !is_later_large {
            self.skipped_keys.add(next.write.batch());
        }

        if is_large {
            self.skipped_large_keys += next.write.batch().items().len();
        }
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
