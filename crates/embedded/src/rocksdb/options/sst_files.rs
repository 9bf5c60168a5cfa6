//! Derives the size of SST files and the parallelism of compactions from the machine's cores,
//! memory and disk space. `options/mod.rs` passes the result to RocksDB.

use std::path::Path;

use kvstore_storage::MemoryPlan;

use crate::{
    disk::{
        file_system::keeps_preallocated,
        usage::{free_bytes_at, used_bytes_at},
    },
    limits::COMPACTION_THREADS_MAX,
};

/// Each concurrent compaction needs working space, which must stay a small share of the disk.
const FREE_BYTES_PER_COMPACTION: u64 = 32 << 30;
/// The file size in the upper levels. Their files are deleted often, and freeing a larger file can
/// delay log syncs.
pub(super) const UPPER_FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SstFileOptions {
    /// The number of threads into which a compaction of level 0 is divided.
    pub(crate) threads: u64,
    /// The number of separate compactions that may run at once. This is at most `threads`, and is 0
    /// if the disk has less than `FREE_BYTES_PER_COMPACTION` of free space.
    pub(super) concurrent_compactions: u64,
    /// Whether the file system never frees unused preallocated space.
    pub(super) keep_preallocated: bool,
    /// The size that the data directory could reach, as of startup.
    pub(super) capacity_bytes: u64,
    /// Whether a compaction might not fit on the disk, or might read a corrupt file. None may then
    /// start before `working_space.rs` has checked it.
    pub(crate) starts_paused: bool,
}

/// The sizes that determine how much space a compaction needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CompactionSizes {
    pub(crate) file_bytes: u64,
    pub(crate) base_level_bytes: u64,
    /// RocksDB cuts files so that a compaction below level 0 rarely exceeds this size. That also
    /// limits a step of a sweep, because even a small file can overlap this much of the next level.
    pub(crate) compaction_bytes: u64,
    /// The number of compactions that can run at once. This is `concurrent_compactions` of
    /// `SstFileOptions`, raised to at least 1.
    pub(crate) concurrent: u64,
}

impl SstFileOptions {
    pub(crate) fn detect(root: &Path, plan: MemoryPlan) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        let threads = compaction_threads(cores, plan);
        let free = free_bytes_at(root);
        let used = used_bytes_at(root);

        Self {
            threads,
            concurrent_compactions: threads.min(free / FREE_BYTES_PER_COMPACTION),
            keep_preallocated: keeps_preallocated(root),
            capacity_bytes: free.saturating_add(used),
            // With twice as much free space as data, even a compaction of all data fits.
            starts_paused: free / 2 < used,
        }
    }

    /// Returns RocksDB's default sizes, scaled down for a volume of less than 32 GiB.
    pub(crate) fn sizes(self) -> CompactionSizes {
        let file_bytes = (self.capacity_bytes / 512).clamp(1 << 20, 64 << 20);
        CompactionSizes {
            file_bytes,
            base_level_bytes: (16 * file_bytes).min(256 << 20),
            compaction_bytes: 25 * file_bytes.min(UPPER_FILE_BYTES_MAX),
            concurrent: self.concurrent_compactions.max(1),
        }
    }
}

/// Uses half of the cores, as far as the memory budget covers the buffers of each thread.
pub(super) fn compaction_threads(cores: u64, plan: MemoryPlan) -> u64 {
    const CACHE_BYTES_PER_THREAD: u64 = 96 << 20;
    (cores / 2).min(plan.block_cache / CACHE_BYTES_PER_THREAD).clamp(1, COMPACTION_THREADS_MAX)
}
