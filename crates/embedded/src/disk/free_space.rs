//! Monitors free disk space. Every write compares a cached measurement with the free-space
//! threshold before it is queued. `durable/admission.rs` makes the exact check.

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use kvstore_storage::{DiskShortage, limits::ESSENTIAL_FREE_BYTES_MIN};

use crate::{engine::WriteAvailability, log::wal::SEGMENT_BYTES};

/// How long a measurement is cached.
const CACHE_DURATION: Duration = Duration::from_millis(100);

/// Below this number of free inodes, only deletes are accepted, because the storage engine needs an
/// inode for each SST file.
const FREE_INODES_MIN: u64 = 64;

/// Returns the free space below which new data is rejected. Compactions may use half of the floor,
/// and the other half is left for the log and for flushes. If they need more `working_bytes` than
/// that, the threshold is higher than the floor.
pub(crate) fn threshold_bytes(floor_bytes: u64, working_bytes: u64) -> u64 {
    // Half of a low floor would be too little for the log and for flushes.
    let kept_bytes = (floor_bytes / 2).max(floor_bytes.min(ESSENTIAL_FREE_BYTES_MIN));
    floor_bytes.max(kept_bytes + working_bytes)
}

/// Raises a configured floor to the level below which only removals are accepted. A tiny volume
/// keeps three quarters of its space usable, and a floor of 0 turns the protection off.
fn effective_floor_bytes(path: &Path, floor_bytes: u64) -> u64 {
    let volume_bytes =
        rustix::fs::statvfs(path).map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
    if floor_bytes == 0 {
        0
    } else {
        floor_bytes.max(ESSENTIAL_FREE_BYTES_MIN.min(volume_bytes / 4))
    }
}

/// Monitors the disk that contains the data directory.
pub(crate) struct FreeSpaceMonitor {
    path: PathBuf,
    floor_bytes: u64,
    started: Instant,
    /// The most recent measurement in bytes, or `u64::MAX` before the first one.
    free: AtomicU64,
    /// The number of free inodes, or `u64::MAX` if it is unknown or the file system allocates
    /// inodes dynamically.
    free_inodes: AtomicU64,
    /// When `free` was last measured, in milliseconds since `started`, or 0 if never.
    measured_at: AtomicU64,
}

impl FreeSpaceMonitor {
    pub(crate) fn new(path: PathBuf, floor_bytes: u64) -> Self {
        Self {
            floor_bytes: effective_floor_bytes(&path, floor_bytes),
            path,
            started: Instant::now(),
            free: AtomicU64::new(u64::MAX),
            free_inodes: AtomicU64::new(u64::MAX),
            measured_at: AtomicU64::new(0),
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
        threshold_bytes(self.floor_bytes, working_bytes)
            .saturating_add(working_bytes + SEGMENT_BYTES + SEGMENT_BYTES / 4)
            .saturating_sub(self.free_bytes())
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        // Adding 1 keeps 0 free to mean that nothing has been measured.
        let elapsed_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let now = elapsed_ms.saturating_add(1);

        let measured_at = self.measured_at.load(Ordering::Relaxed);
        let is_fresh =
            measured_at != 0 && now.saturating_sub(measured_at) < CACHE_DURATION.as_millis() as u64;
        if is_fresh {
            return self.free.load(Ordering::Relaxed);
        }

        // If several threads find the value stale, only one refreshes it.
        let claim = self.measured_at.compare_exchange(
            measured_at,
            now,
            Ordering::AcqRel,
            Ordering::Relaxed,
        );
        if claim.is_err() {
            return self.free.load(Ordering::Relaxed);
        }
        self.measure()
    }

    /// Returns the free space without using the cache.
    pub(crate) fn measure(&self) -> u64 {
        match rustix::fs::statvfs(&self.path) {
            Ok(disk) => {
                let free = disk.f_bavail.saturating_mul(disk.f_frsize);
                let free_inodes = if disk.f_files == 0 { u64::MAX } else { disk.f_favail };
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes that arrive before the first measurement has completed must not be rejected.
    #[test]
    fn disk_is_not_considered_full_before_first_measurement() {
        let space = FreeSpaceMonitor::new("/".into(), 1);
        // Simulate another thread that has started the first measurement but not finished it.
        space.measured_at.store(1, Ordering::Relaxed);
        assert_eq!(space.write_availability(0), WriteAvailability::Available);
    }
}
