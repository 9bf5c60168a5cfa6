//! Divides `--memory-mb` among its uses.
//!
//! Requests and write buffers can always get their shares. The caches may borrow the memory that
//! requests and write buffers are not using, so a store that mostly reads spends most of its budget
//! on cached entries.
//!
//! For example, a budget of 1,024 MiB has these shares:
//!
//! ```text
//! block_cache 448 + entry_cache 128 + shared_pages 4 + process 64 + never_lent 128 + spare 252
//! ```
//!
//! In-flight data may reach 256 MiB. It has no term in this sum, because it uses `spare` and
//! `never_lent`, and in a large burst also part of the caches' shares. `shared_bytes` leaves the
//! caches 828 MiB on an idle server, 628 MiB with 100 MiB in flight, and 448 MiB with 256 MiB.

/// The memory for the program itself, its threads, compaction buffers and the allocator.
const PROCESS_BYTES: u64 = 64 << 20;
/// With a small budget, the process has fewer and smaller buffers.
const PROCESS_BYTES_MIN: u64 = 32 << 20;

/// How the memory budget is divided, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPlan {
    /// The limit for RocksDB's block cache, which also accounts for the write buffers and the key
    /// filter.
    pub block_cache: u64,
    /// The part of `block_cache` that write buffers may use.
    pub write_buffers: u64,
    /// The entry cache's own share. The cache keeps most of it except during the largest bursts of
    /// in-flight data.
    pub entry_cache: u64,
    /// The cache of the inner pages of collections that one read has checked and others reuse.
    pub shared_pages: u64,
    /// In-flight request bodies, queued batches, commit groups and pages.
    pub in_flight: u64,
    /// The part of `in_flight` that responses may use. This limit prevents clients that do not read
    /// their responses from blocking writes.
    pub responses: u64,
    /// The memory that the caches may borrow while no data is in flight.
    pub spare: u64,
    /// The memory for the caches and the in-flight data together.
    pub usable: u64,
}

impl MemoryPlan {
    /// Gives half of the budget to RocksDB and an eighth to the entry cache. The process overhead
    /// comes out of RocksDB's half, but takes at most an eighth of the budget. The remainder is
    /// mostly `never_lent` and `spare`, which hold the in-flight data and its copies.
    #[must_use]
    pub fn from_mb(memory_mb: u64) -> Self {
        let total = memory_mb << 20;
        let block_cache = total / 2 - PROCESS_BYTES.min(total / 8);
        let entry_cache = total / 8;
        let shared_pages = total / 256;
        let in_flight = total / 4;

        // The estimated process overhead may exceed the part that came out of RocksDB's half. The
        // difference reduces `spare`.
        let process = (total / 4).clamp(PROCESS_BYTES_MIN, PROCESS_BYTES);

        // The caches never borrow this memory, so a burst of requests can start while the caches
        // are still shrinking. An eighth of a small budget is too little for that, so a minimum
        // applies.
        let never_lent = (total / 8).max(process / 4 * 3);
        let assigned = block_cache + entry_cache + shared_pages + process + never_lent;
        Self {
            block_cache,
            write_buffers: block_cache / 2,
            entry_cache,
            shared_pages,
            in_flight,
            responses: in_flight / 4 * 3,
            spare: total.saturating_sub(assigned),
            usable: total.saturating_sub(process),
        }
    }

    /// Returns the memory that the entry cache and the storage engine may use together. In-flight
    /// data counts twice, because it is copied on its way to or from the disk.
    #[must_use]
    pub fn shared_bytes(&self, in_flight_bytes: u64) -> u64 {
        let with_copies = in_flight_bytes.saturating_mul(2);
        let borrowed = self.spare.saturating_sub(with_copies);
        let cache_shares = self.entry_cache + self.block_cache + borrowed;

        // During a large burst, less than the caches' own shares may be left. The caches then
        // shrink below those shares, except for the part that write buffers need.
        let left_after_in_flight = self.usable.saturating_sub(with_copies);
        cache_shares.min(left_after_in_flight)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_return_what_they_borrowed_before_requests_reach_their_limit() {
        for (memory_mb, idle_mb, busy_mb, full_mb) in [
            (64, 32, 16, 0),
            (128, 71, 64, 32),
            (256, 143, 128, 64),
            (512, 382, 256, 192),
            (4_096, 3_504, 2_496, 1_984),
        ] {
            let plan = MemoryPlan::from_mb(memory_mb);
            assert_eq!(plan.shared_bytes(0) >> 20, idle_mb);
            assert_eq!(plan.shared_bytes(plan.in_flight / 2) >> 20, busy_mb);
            assert_eq!(plan.shared_bytes(plan.in_flight) >> 20, full_mb);
            assert_eq!(plan.shared_bytes(u64::MAX), 0);
        }
    }
}
