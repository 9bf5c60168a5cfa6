//! Measures the free disk space before a commit group, from which `space_budget.rs` admits each
//! batch.
//!
//! The *floor* is the configured minimum of free space, and a floor of zero turns the check off for
//! ordinary writes. The *threshold* is the floor, raised if compactions need much working space.
//! *Unflushed* data is in the log, but has yet to take up its space in the storage engine's files.

use std::sync::atomic::Ordering;

use kvstore_storage::{SpaceClass, limits::RESERVE_FREE_BYTES_MIN};

use super::{
    database::DatabaseGeneration,
    space_budget::{SpaceBudget, needed_bytes},
};
use crate::{
    disk::free_space::threshold_bytes,
    engine::WriteProposal,
    limits::{EARLY_FLUSH_BYTES_MIN, EXACT_SPACE_CHECK_BYTES},
    tables::StorageEngine,
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Measures the space for a group, or returns `None` if there is plenty or the floor is off.
    pub(super) fn space_budget(&self, group: &[WriteProposal]) -> Option<SpaceBudget> {
        let floor_bytes = self.space.floor_bytes();
        let threshold_bytes = threshold_bytes(floor_bytes, self.storage.working_bytes());
        // In a cluster, the group must also fit on the other nodes that a commit needs.
        let replica_free_bytes = self.log.replica_free_bytes();
        let estimated_free_bytes = self.space.free_bytes().min(replica_free_bytes);

        let is_unguarded =
            floor_bytes == 0 && group.iter().all(|proposal| proposal.class == SpaceClass::Ordinary);
        let has_plenty =
            estimated_free_bytes.saturating_sub(threshold_bytes) > EXACT_SPACE_CHECK_BYTES;
        if is_unguarded || has_plenty {
            return None;
        }

        self.flush_unless_free(space_for_group(group, threshold_bytes));

        // Read the unflushed size before the free space. Data that is flushed between the two reads
        // then counts twice, which is safe. In the opposite order, it would not count at all.
        let unflushed_bytes = self.unflushed_bytes();
        let free_bytes = self.space.measure();
        Some(SpaceBudget { free_bytes, replica_free_bytes, unflushed_bytes, threshold_bytes })
    }

    /// Flushes now if a later flush could leave less than `bytes` free. The size of unflushed data
    /// is only an upper bound, so flushing avoids rejecting a write that would fit.
    pub(super) fn flush_unless_free(&self, bytes: u64) {
        let unflushed = self.unflushed_bytes();
        if unflushed <= EARLY_FLUSH_BYTES_MIN {
            return;
        }

        let Some(left_after_flush) = self.space.measure().checked_sub(unflushed) else {
            // The flush itself may not fit on the disk.
            return;
        };
        if left_after_flush < bytes {
            // If this fails, the next write reports the error.
            let _ = self.flush();
        }
    }

    fn unflushed_bytes(&self) -> u64 {
        self.dirty_bytes.load(Ordering::Relaxed) + self.storage.unflushed_bytes()
    }
}

/// Returns the free space with which the whole group certainly fits, by treating the group as one
/// write of the class that must leave the most space.
fn space_for_group(group: &[WriteProposal], threshold_bytes: u64) -> u64 {
    let bytes: u64 = group.iter().map(|proposal| proposal.weight() as u64).sum();
    let levels = group.iter().map(|proposal| proposal.class.min_free_bytes(threshold_bytes));
    let highest_level = levels.max().unwrap_or(0);
    needed_bytes(highest_level, bytes).max(RESERVE_FREE_BYTES_MIN)
}
