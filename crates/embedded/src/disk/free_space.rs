//! Monitors free disk space. Every write compares a cached measurement with the free-space
//! threshold before it is queued. `durable/admission.rs` makes the exact check.
//!
//! - The *floor* is the configured minimum of free space.
//! - The *threshold* is the free space below which new data is rejected. It equals the floor unless
//!   the temporary space that compactions need (`rocksdb/working_space.rs`) is large. With a floor
//!   of 1,000 MiB, a working space of up to 500 MiB gives a threshold of 1,000 MiB, and a working
//!   space of 800 MiB gives 1,300 MiB.
//! - The *shortfall* is the amount of old log to delete in order to stay above the threshold.

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use kvstore_storage::{DiskShortage, limits::ESSENTIAL_FREE_BYTES_MIN};

use super::refresh_timer::RefreshTimer;
use crate::limits::SEGMENT_BYTES;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteAvailability {
    Available,
    /// Disk space is low, so batches of the class `SpaceClass::Ordinary` are rejected.
    Low(DiskShortage),
    /// A logged write is waiting for disk space. No writes are accepted until it has been applied.
    Full(DiskShortage),
    /// Background work found corruption. No writes are accepted until the engine is reopened. See
    /// [`Engine::corruption`](crate::Engine::corruption).
    Corrupt,
}

/// Below this number of free inodes, only deletes are accepted, because the storage engine needs an
/// inode for each SST file.
const FREE_INODES_MIN: u64 = 64;

/// Returns the free space below which new data is rejected. `floor_bytes` is the configured minimum
/// of free space, and `working_bytes` is the temporary space that compactions need.
///
/// Compactions may use half of the floor, and the other half is left for the log and for flushes.
/// If compactions need more than their half, the threshold is higher than the floor.
pub(crate) fn threshold_bytes(floor_bytes: u64, working_bytes: u64) -> u64 {
    // Half of a low floor would be too little for the log and for flushes.
    let log_and_flush_bytes_min = floor_bytes.min(ESSENTIAL_FREE_BYTES_MIN);
    let log_and_flush_bytes = (floor_bytes / 2).max(log_and_flush_bytes_min);
    floor_bytes.max(log_and_flush_bytes + working_bytes)
}

/// Monitors the disk that contains the data directory.
pub(crate) struct FreeSpaceMonitor {
    path: PathBuf,
    floor_bytes: u64,
    /// The most recent measurement in bytes, or `u64::MAX` before the first one.
    free: AtomicU64,
    /// The number of free inodes, or `u64::MAX` if it is unknown or the file system allocates
    /// inodes dynamically.
    free_inodes: AtomicU64,
    timer: RefreshTimer,
}

impl FreeSpaceMonitor {
    pub(crate) fn new(path: PathBuf, floor_bytes: u64) -> Self {
        Self {
            floor_bytes: effective_floor_bytes(&path, floor_bytes),
            path,
            free: AtomicU64::new(u64::MAX),
            free_inodes: AtomicU64::new(u64::MAX),
            timer: RefreshTimer::new(),
        }
    }

    pub(crate) fn write_availability(&self, working_bytes: u64) -> WriteAvailability {
        let threshold_bytes = threshold_bytes(self.floor_bytes, working_bytes);
        if self.free_bytes() < threshold_bytes {
            return WriteAvailability::Low(DiskShortage::Space { min_free_bytes: threshold_bytes });
        }

        let free = self.free_inodes.load(Ordering::Relaxed);
        if free < FREE_INODES_MIN {
            WriteAvailability::Low(DiskShortage::Inodes { free })
        } else {
            WriteAvailability::Available
        }
    }

    pub(crate) const fn floor_bytes(&self) -> u64 {
        self.floor_bytes
    }

    /// Returns how many bytes of old log files must be deleted so that the next log file and the
    /// output of a compaction fit above the threshold. Otherwise, each would cause rejected writes.
    pub(crate) fn shortfall_bytes(&self, working_bytes: u64) -> u64 {
        let margin_bytes = SEGMENT_BYTES / 4;
        let upcoming_bytes = working_bytes + SEGMENT_BYTES + margin_bytes;
        let wanted_free_bytes =
            threshold_bytes(self.floor_bytes, working_bytes).saturating_add(upcoming_bytes);
        wanted_free_bytes.saturating_sub(self.free_bytes())
    }

    /// Returns the cached free space, and measures it again if the cached value is too old.
    pub(crate) fn free_bytes(&self) -> u64 {
        if self.timer.claim_refresh() { self.measure() } else { self.free.load(Ordering::Relaxed) }
    }

    /// Returns the free space without using the cache.
    pub(crate) fn measure(&self) -> u64 {
        match rustix::fs::statvfs(&self.path) {
            Ok(disk) => {
                let free = disk.f_bavail.saturating_mul(disk.f_frsize);
                let has_inode_limit = disk.f_files > 0;
                let free_inodes = if has_inode_limit { disk.f_favail } else { u64::MAX };
                self.free.store(free, Ordering::Relaxed);
                self.free_inodes.store(free_inodes, Ordering::Relaxed);
                free
            }
            Err(error) => {
                tracing::warn!(%error, path = %self.path.display(), "could not read the free disk \
                    space");
                self.free.load(Ordering::Relaxed)
            }
        }
    }
}

/// Raises a configured floor to the level below which only removals are accepted. A floor of 0
/// turns the protection off and is not raised.
fn effective_floor_bytes(path: &Path, floor_bytes: u64) -> u64 {
    if floor_bytes == 0 {
        return 0;
    }

    // A tiny volume keeps three quarters of its space usable.
    let volume_bytes =
        rustix::fs::statvfs(path).map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
    let floor_bytes_min = ESSENTIAL_FREE_BYTES_MIN.min(volume_bytes / 4);
    floor_bytes.max(floor_bytes_min)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes that arrive before the first measurement has completed must not be rejected.
    #[test]
    fn disk_is_not_considered_full_before_first_measurement() {
        let space = FreeSpaceMonitor::new("/".into(), 1);
        // Simulate another thread that has started the first measurement but not finished it.
        space.timer.refreshed_at_ms.store(1, Ordering::Relaxed);
        assert_eq!(space.write_availability(0), WriteAvailability::Available);
    }
}
