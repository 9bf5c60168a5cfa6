//! Forms one commit group from the queue of `write_scheduler/mod.rs`. A group contains writes of
//! one size class.
//!
//! A write cannot join if it needs a key of a group in flight. It is then *skipped*, and later
//! writes that need one of its keys must wait behind it, so that no write can starve.

use std::{collections::VecDeque, sync::Arc};

use kvstore_storage::{
    BulkRank, WriteSize,
    limits::{GROUP_BATCHES_MAX, GROUP_BYTES_MAX},
};
use kvstore_types::WriteBatch;

use super::{claim::WriteClaim, key_set::KeySet};
use crate::database::limits::{DATABASE_QUEUE_SCAN_MAX, DATABASE_SKIPPED_KEYS_MAX};

pub(super) trait QueuedWrite {
    fn batch(&self) -> &Arc<WriteBatch>;

    /// Returns the flag that decides a race for a queued write. Either the scheduler *claims* the
    /// write for a group, or the caller *withdraws* the write, which is then never applied.
    fn claim(&self) -> &WriteClaim;
}

pub(super) struct WaitingWrite<W> {
    pub(crate) write: W,
    pub(crate) weight: usize,
    pub(super) rank: BulkRank,
    pub(crate) size: WriteSize,
}

/// Claims the writes of class `size` that can start now, and removes them from `queue`. Withdrawn
/// writes that it encounters are removed too. `busy_keys` are the keys of the groups in flight.
pub(super) fn take_group<W: QueuedWrite>(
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
