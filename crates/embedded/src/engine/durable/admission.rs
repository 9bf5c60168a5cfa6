//! Admits each batch of a commit group by the bytes that are free on the disk.
//!
//! A write uses disk space twice: at once in the log, and later when it is flushed. Whatever it
//! replaces stays on the disk until a compaction, so its logical effect does not matter here. The
//! check runs on the committer, so concurrent writes cannot count on the same free bytes.
//!
//! Each batch has a `SpaceClass`, and each class has a *level* of free space below which its writes
//! are rejected:
//!
//! | Class | Writes | Level |
//! |---|---|---|
//! | `Ordinary` | New data | The threshold |
//! | `Reserve` | Writes that keep queue workers running | 64 MiB |
//! | `Essential` | Writes whose rejection would lose a job or block the recovery | 48 MiB |
//! | `Removal` | Deletes, pops and trims | 0 |
//!
//! [`free_space`](crate::disk::free_space) defines the threshold and the floor. A floor of zero
//! turns the check off for ordinary writes.
//!
//! A write above `SMALL_WRITE_BYTES_MAX` must also leave a remainder after it and all earlier data
//! have been flushed. For example, a `Reserve` write of 20 MiB with 10 MiB of unflushed data needs
//! 82 MiB: 20 for the log, 20 for its flush, 10 for the earlier data, and half of its level.

use kvstore_storage::{DiskShortage, EngineError, SpaceClass, limits::RESERVE_FREE_BYTES_MIN};

use super::database::DatabaseGeneration;
use crate::{
    disk::free_space::threshold_bytes,
    engine::PreparedWrite,
    limits::{
        EARLY_FLUSH_BYTES_MIN, EXACT_SPACE_CHECK_BYTES, REMAINING_FREE_BYTES_MIN,
        SMALL_WRITE_BYTES_MAX,
    },
    tables::StorageEngine,
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Measures the space for a group, or returns `None` if there is plenty or the floor is off.
    pub(super) fn space_budget(&self, group: &[PreparedWrite]) -> Option<SpaceBudget> {
        let floor_bytes = self.disk.space().floor_bytes();
        let threshold_bytes = threshold_bytes(floor_bytes, self.storage().working_bytes());
        // In a cluster, the group must also fit on the other nodes that a commit needs.
        let replica_free_bytes = self.log.replica_free_bytes();
        let estimated_free_bytes = self.disk.space().free_bytes().min(replica_free_bytes);

        let is_unguarded =
            floor_bytes == 0 && group.iter().all(|prepared| prepared.class == SpaceClass::Ordinary);
        let has_plenty =
            estimated_free_bytes.saturating_sub(threshold_bytes) > EXACT_SPACE_CHECK_BYTES;
        if is_unguarded || has_plenty {
            return None;
        }

        self.flush_unless_free(space_for_group(group, threshold_bytes));

        // Read the unflushed size before the free space. Data that is flushed between the two reads
        // then counts twice, which is safe. In the opposite order, it would not count at all.
        let unflushed_bytes = self.unflushed_bytes();
        let free_bytes = self.disk.space().measure();
        Some(SpaceBudget { free_bytes, replica_free_bytes, unflushed_bytes, threshold_bytes })
    }

    /// Flushes now if a later flush could leave less than `bytes` free. The size of unflushed data
    /// is only an upper bound, so flushing avoids rejecting a write that would fit.
    pub(super) fn flush_unless_free(&self, bytes: u64) {
        let unflushed = self.unflushed_bytes();
        if unflushed <= EARLY_FLUSH_BYTES_MIN {
            return;
        }

        let Some(left_after_flush) = self.disk.space().measure().checked_sub(unflushed) else {
            // The flush itself may not fit on the disk.
            return;
        };
        if left_after_flush < bytes {
            // If this fails, the next write reports the error.
            let _ = self.flush();
        }
    }

    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.dirty.bytes() + self.storage().unflushed_bytes()
    }
}

/// Returns the free space with which the whole group certainly fits, by treating the group as one
/// write of the class that must leave the most space.
fn space_for_group(group: &[PreparedWrite], threshold_bytes: u64) -> u64 {
    let bytes: u64 = group.iter().map(|prepared| prepared.weight() as u64).sum();
    let levels = group.iter().map(|prepared| prepared.class.min_free_bytes(threshold_bytes));
    let highest_level = levels.max().unwrap_or(0);
    needed_bytes(highest_level, bytes).max(RESERVE_FREE_BYTES_MIN)
}

/// The disk space that is left for the batches of one commit group.
pub(super) struct SpaceBudget {
    free_bytes: u64,
    /// The free space of the other cluster nodes that a commit needs.
    replica_free_bytes: u64,
    /// The data that is logged, but has yet to take up its space in the storage engine's files.
    unflushed_bytes: u64,
    threshold_bytes: u64,
}

impl SpaceBudget {
    /// Takes the space for a batch from the budget.
    pub(super) fn admit(&mut self, prepared: &PreparedWrite) -> Result<(), EngineError> {
        let bytes = prepared.weight() as u64;
        if !prepared.batch.only_deletes() {
            let level = prepared.class.min_free_bytes(self.threshold_bytes);
            self.check(self.free_bytes, level, bytes).map_err(EngineError::LowSpace)?;

            // Each replica has its own threshold, which the cluster checks before this point. That
            // check uses delayed reports, so a burst of writes can pass it. Stop such a burst well
            // above the level of `SpaceClass::Reserve`, so that writes of that class still fit.
            let replica_level = level.min(2 * RESERVE_FREE_BYTES_MIN);
            self.check(self.replica_free_bytes, replica_level, bytes)
                .map_err(EngineError::LowSpace)?;
        }

        self.free_bytes = self.free_bytes.saturating_sub(bytes);
        self.replica_free_bytes = self.replica_free_bytes.saturating_sub(bytes);
        self.unflushed_bytes += bytes;
        Ok(())
    }

    /// Checks that a disk with `free_bytes` can take a write of `bytes` whose class has this level.
    fn check(&self, free_bytes: u64, level: u64, bytes: u64) -> Result<(), DiskShortage> {
        let needed_bytes = needed_bytes(level, bytes) + self.unflushed_bytes;
        if free_bytes < level {
            Err(DiskShortage::Space { min_free_bytes: level })
        } else if bytes > SMALL_WRITE_BYTES_MAX && free_bytes < needed_bytes {
            Err(DiskShortage::LargeWrite { needed_bytes })
        } else {
            Ok(())
        }
    }
}

/// Returns the free space that is needed to log and flush `bytes` of a class with this level,
/// including the remainder but not the data that is already waiting for a flush.
fn needed_bytes(level: u64, bytes: u64) -> u64 {
    let logged_and_flushed_bytes = 2 * bytes;

    // Half of the level must remain for the classes with lower levels. The remainder is at least
    // `REMAINING_FREE_BYTES_MIN`, unless the level itself is lower.
    let remaining_bytes_min = level.min(REMAINING_FREE_BYTES_MIN);
    let remaining_bytes = (level / 2).max(remaining_bytes_min);
    logged_and_flushed_bytes + remaining_bytes
}

#[cfg(test)]
mod tests {
    use kvstore_types::{Item, Key, Mutation, WriteBatch};

    use super::*;

    fn put(bytes: usize, class: SpaceClass) -> PreparedWrite {
        let mutation = Mutation::Put { value: vec![0; bytes].into(), ttl: None };
        let item = Item { key: Key::new("k").unwrap(), mutation, condition: None };
        PreparedWrite { batch: WriteBatch::one(item, None).into(), headers: None, class }
    }

    #[test]
    fn burst_of_new_data_leaves_space_for_workers_on_every_needed_node() {
        for bytes in [100_000, 1_000_000, 16_000_000] {
            for (free_bytes, replica_free_bytes) in [(300 << 20, u64::MAX), (1 << 40, 300 << 20)] {
                let mut budget = SpaceBudget {
                    free_bytes,
                    replica_free_bytes,
                    unflushed_bytes: 0,
                    threshold_bytes: 256 << 20,
                };
                let new_data = put(bytes, SpaceClass::Ordinary);
                assert!(budget.admit(&new_data).is_ok());
                while budget.admit(&new_data).is_ok() {}
                assert!(budget.admit(&put(100_000, SpaceClass::Reserve)).is_ok(), "{bytes}");
            }
        }
    }
}
