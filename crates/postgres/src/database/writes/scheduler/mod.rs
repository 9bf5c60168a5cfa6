//! Decides when the next commit group starts, and which size class it has. `group_builder.rs` then
//! selects its batches.
//!
//! Each batch is small, medium or large. Medium and large batches are *bulk* writes. A group
//! contains only one size class, and each class has its own limit of groups in flight. A small write
//! therefore does not wait for bulk writes to other keys. Concurrent groups never share a key.

use std::{collections::VecDeque, sync::Arc};

use kvstore_storage::{BulkRank, WriteSize};
use kvstore_types::WriteBatch;

use super::{
    group_builder::{QueuedWrite, WaitingWrite, take_group},
    key_set::KeySet,
};
use crate::database::limits::{DATABASE_GROUPS_MAX, DATABASE_SMALL_BATCH_GROUPS_MAX};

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
    pub(crate) fn new(connections: usize) -> Self {
        Self {
            waiting: VecDeque::new(),
            busy_keys: KeySet::default(),
            running: Vec::new(),
            bulk_groups_max: connections.saturating_sub(1).clamp(1, DATABASE_GROUPS_MAX),
        }
    }

    pub(crate) fn push(&mut self, write: W) {
        let weight = write.batch().weight();
        let size = WriteSize::of(write.batch(), weight);
        let rank = BulkRank::new(write.batch(), weight);
        self.waiting.push_back(WaitingWrite { write, weight, rank, size });
    }

    pub(crate) fn is_empty(&self) -> bool {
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

    pub(crate) fn finish(&mut self, group: &RunningGroup) {
        for batch in &group.batches {
            self.busy_keys.remove(batch);
        }

        if let Some(index) = self.running.iter().position(|size| *size == group.size) {
            self.running.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests;
