//! RocksDB's block cache, which shrinks when the [key filter](crate::rocksdb::key_filter) or the
//! entry cache needs its memory.
//!
//! RocksDB's write buffers are charged to the block cache too. Up to its limit, the block cache
//! always has space for the indexes and filters of the SST files, because a lookup would otherwise
//! load several blocks instead of one.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use rocksdb::{Cache, DB, LruCacheOptions};

use super::sst_metadata::SstMetadataSize;

/// One in this many lookups adds its blocks to a squeezed cache.
const LOOKUPS_PER_FILL: u32 = 16;

pub(crate) struct BlockCache {
    pub(crate) cache: Cache,
    /// The planned share of the memory budget, which never changes.
    bytes_max: u64,
    size: Mutex<BlockCacheSize>,
    /// Whether the entry cache has borrowed part of `bytes_max`.
    is_squeezed: AtomicBool,
    /// Counts the lookups while the cache is squeezed, in order to sample them.
    lookups: AtomicU32,
    /// The most memory that blocks have had since they were last dropped.
    peak_block_bytes: AtomicU64,
    metadata: SstMetadataSize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct BlockCacheSize {
    /// The part of the planned share that the entry cache currently leaves.
    limit_bytes: u64,
    /// The part of the limit that the key filter uses.
    key_filter_bytes: u64,
}

impl BlockCache {
    /// Creates a cache with large shards, because each shard evicts independently even if others
    /// are empty. By default, RocksDB creates shards as small as half a megabyte. The write buffer
    /// manager charges its memory to the cache with placeholder entries, and just two of them would
    /// fill such a shard and leave no space for data blocks.
    pub(crate) fn new(bytes_max: u64) -> Self {
        const SHARD_BYTES_MIN: u64 = 16 << 20;
        const SHARD_BITS_MAX: u32 = 6;
        let shards = (bytes_max / SHARD_BYTES_MIN).clamp(1, 1 << SHARD_BITS_MAX);

        let mut options = LruCacheOptions::default();
        options.set_capacity(usize::try_from(bytes_max).unwrap_or(usize::MAX));
        options.set_num_shard_bits(shards.ilog2().cast_signed());
        Self {
            cache: Cache::new_lru_cache_opts(&options),
            bytes_max,
            size: Mutex::new(BlockCacheSize { limit_bytes: bytes_max, key_filter_bytes: 0 }),
            is_squeezed: AtomicBool::new(false),
            lookups: AtomicU32::new(0),
            peak_block_bytes: AtomicU64::new(0),
            metadata: SstMetadataSize::default(),
        }
    }

    pub(crate) const fn key_filter_bytes_max(&self) -> u64 {
        self.bytes_max / 6
    }

    /// Returns the lowest limit at which lookups stay fast.
    pub(crate) fn required_bytes(&self) -> u64 {
        let key_filter_bytes = self.size.lock().key_filter_bytes;
        // The write buffers count as pinned.
        let pinned_bytes = self.cache.get_pinned_usage() as u64;
        // Indexes and filters enter the high-priority half of the cache, which blocks that are read
        // only once cannot displace. They share that half with every data block that has had a hit.
        let metadata_bytes = 2 * self.metadata.bytes();

        key_filter_bytes + pinned_bytes + metadata_bytes + self.data_block_bytes_min()
    }

    pub(crate) fn set_limit(&self, limit_bytes: u64) {
        let is_squeezed = limit_bytes < self.bytes_max;
        self.is_squeezed.store(is_squeezed, Ordering::Relaxed);
        self.resize(|size| size.limit_bytes = limit_bytes);

        let lost_block_bytes = self.block_bytes_lost_since_peak();
        if is_squeezed && lost_block_bytes > self.data_block_bytes_min() {
            // Shrinking evicts scattered blocks, whose memory the allocator cannot return to the
            // operating system. Drop the others too, so that the entry cache really gets memory.
            self.drop_data_blocks();
        }
    }

    /// Returns whether the next lookup of a key should add its blocks to the cache.
    ///
    /// A squeezed cache would evict most blocks before their next use, because the entry cache
    /// keeps what lookups find. A sample of the lookups is enough to load the indexes and filters.
    pub(crate) fn admits_lookup(&self) -> bool {
        if !self.is_squeezed.load(Ordering::Relaxed) {
            return true;
        }

        let lookup_number = self.lookups.fetch_add(1, Ordering::Relaxed);
        lookup_number.is_multiple_of(LOOKUPS_PER_FILL)
    }

    pub(crate) fn set_key_filter_bytes(&self, bytes: u64) {
        self.resize(|size| {
            // The capacity is the limit minus the filter, so a larger filter would evict blocks at
            // once. The limit therefore grows with the filter, and the cache keeps its blocks until
            // the entry cache has made room.
            let growth = bytes.saturating_sub(size.key_filter_bytes);
            size.limit_bytes = (size.limit_bytes + growth).min(self.bytes_max);
            size.key_filter_bytes = bytes;
        });
    }

    /// Measures the indexes and filters again if the SST files have grown or shrunk noticeably.
    pub(crate) fn measure_metadata(&self, db: &DB) {
        self.metadata.refresh(db);
    }

    fn resize(&self, change: impl FnOnce(&mut BlockCacheSize)) {
        let mut size = self.size.lock();
        let before = *size;
        change(&mut size);

        if *size != before {
            self.set_capacity(size.capacity());
        }
    }

    /// Returns the memory that is always available for data blocks.
    const fn data_block_bytes_min(&self) -> u64 {
        self.bytes_max / 12
    }

    /// Updates the peak of the blocks' memory, and returns how far they are below it now.
    fn block_bytes_lost_since_peak(&self) -> u64 {
        let block_bytes = self.block_bytes();
        let peak_bytes = self.peak_block_bytes.fetch_max(block_bytes, Ordering::Relaxed);
        peak_bytes.saturating_sub(block_bytes)
    }

    /// Evicts most blocks, to return their memory to the operating system. Evicting only a few of
    /// them leaves holes in the allocator's pages, which only other blocks can use.
    fn drop_data_blocks(&self) {
        let size = self.size.lock();
        let kept_bytes = self.cache.get_pinned_usage() as u64 + self.metadata.bytes();
        // Shrinking the cache for a moment forces the eviction. It keeps the most recently used
        // blocks of high priority. Those are indexes and filters, but also data blocks that have had
        // a hit, so later lookups may have to load some indexes and filters again.
        self.set_capacity(kept_bytes.min(size.capacity()));
        self.set_capacity(size.capacity());

        self.peak_block_bytes.store(self.block_bytes(), Ordering::Relaxed);
    }

    /// Returns the memory of the blocks that can be evicted.
    fn block_bytes(&self) -> u64 {
        self.cache.get_usage().saturating_sub(self.cache.get_pinned_usage()) as u64
    }

    fn set_capacity(&self, bytes: u64) {
        // The method needs a mutable handle, and a clone is a handle to the same cache.
        self.cache.clone().set_capacity(usize::try_from(bytes).unwrap_or(usize::MAX));
    }
}

impl BlockCacheSize {
    /// Returns the size that RocksDB enforces.
    const fn capacity(self) -> u64 {
        self.limit_bytes.saturating_sub(self.key_filter_bytes)
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::MemoryPlan;

    use super::*;
    use crate::rocksdb::options::{SharedResources, sst_files::SstFileOptions};

    #[test]
    fn required_memory_grows_with_indexes_and_filters() {
        const KEYS: u64 = 100_000;
        let dir = tempfile::TempDir::new().unwrap();
        let resources =
            SharedResources::new(MemoryPlan::from_mb(512), SstFileOptions::default()).unwrap();
        let families = resources.column_family_descriptors();
        let db = DB::open_cf_descriptors(&resources.options, dir.path(), families).unwrap();
        (0..KEYS).for_each(|number| db.put(number.to_be_bytes(), [0; 100]).unwrap());
        db.flush().unwrap();

        let before = resources.block_cache.required_bytes();
        resources.block_cache.measure_metadata(&db);
        let bytes_per_key = (resources.block_cache.required_bytes() - before) as f64 / KEYS as f64;
        // Ten bits for each key belong to the filter.
        assert!((2.5..5.0).contains(&bytes_per_key), "{bytes_per_key} bytes");
    }
}
