//! RocksDB's block cache, which shrinks when the key filter or the entry cache needs its memory.
//!
//! The *key filter* is one Bloom filter over all keys, and the *entry cache* keeps whole entries in
//! memory. RocksDB's write buffers are charged to the block cache too. Up to its limit, the block
//! cache always has space for the indexes and filters of the SST files, because a lookup would
//! otherwise load several blocks instead of one.
//!
//! The cache is *squeezed* while it has given part of its memory to the entry cache. The entry
//! cache then keeps the entries that lookups find, and their blocks would be evicted before anyone
//! needs them again. Only a sample of the lookups therefore adds blocks, which is enough to bring
//! in the indexes and filters.
//!
//! Three sizes are involved. `bytes_max` is the planned share, which never changes. The *limit* is
//! the part of that share that the entry cache currently leaves. The *capacity*, which RocksDB
//! enforces, is the limit minus the memory of the key filter.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use rocksdb::{Cache, DB, LruCacheOptions};

use super::column_families::{COLUMN_FAMILIES, property_sum};

/// `bytes_max` divided by this number is always available for data blocks.
const DATA_BLOCKS_DIVISOR: u64 = 12;
/// One in this many lookups adds its blocks to a squeezed cache.
const LOOKUPS_PER_FILL: u32 = 16;

pub(super) struct BlockCache {
    pub(super) cache: Cache,
    bytes_max: u64,
    size: Mutex<BlockCacheSize>,
    is_squeezed: AtomicBool,
    lookups: AtomicU32,
    /// The most memory that blocks have had since they were last dropped.
    peak_block_bytes: AtomicU64,
    /// The size of all indexes and filters.
    metadata_bytes: AtomicU64,
    /// The size of the SST files when `metadata_bytes` was measured.
    measured_table_bytes: AtomicU64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct BlockCacheSize {
    limit_bytes: u64,
    /// The part of the limit that the key filter uses.
    key_filter_bytes: u64,
}

impl BlockCache {
    /// Creates a cache with large shards, because each shard evicts independently even if others
    /// are empty. By default, RocksDB creates shards as small as half a megabyte. The write buffer
    /// manager charges its memory to the cache with placeholder entries, and just two of them would
    /// fill such a shard and leave no space for data blocks.
    pub(super) fn new(bytes_max: u64) -> Self {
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
            metadata_bytes: AtomicU64::new(0),
            measured_table_bytes: AtomicU64::new(0),
        }
    }

    pub(super) const fn key_filter_bytes_max(&self) -> u64 {
        self.bytes_max / 6
    }

    /// Returns the lowest limit at which lookups stay fast.
    pub(super) fn required_bytes(&self) -> u64 {
        let key_filter_bytes = self.size.lock().key_filter_bytes;
        // The write buffers count as pinned.
        let pinned_bytes = self.cache.get_pinned_usage() as u64;
        // RocksDB protects indexes and filters from data blocks in only half of the cache.
        let metadata_bytes = 2 * self.metadata_bytes.load(Ordering::Relaxed);

        key_filter_bytes + pinned_bytes + metadata_bytes + self.bytes_max / DATA_BLOCKS_DIVISOR
    }

    pub(super) fn set_limit(&self, limit_bytes: u64) {
        let is_squeezed = limit_bytes < self.bytes_max;
        self.is_squeezed.store(is_squeezed, Ordering::Relaxed);
        self.resize(|size| size.limit_bytes = limit_bytes);

        // Shrinking evicts scattered blocks, whose memory the allocator cannot return to the
        // operating system. Once the blocks have shrunk considerably since their peak, drop the
        // rest too, so that the entry cache really gets that memory.
        let block_bytes = self.block_bytes();
        let peak_bytes = self.peak_block_bytes.fetch_max(block_bytes, Ordering::Relaxed);
        let has_lost_many_blocks = peak_bytes > block_bytes + self.bytes_max / DATA_BLOCKS_DIVISOR;
        if is_squeezed && has_lost_many_blocks {
            self.drop_data_blocks();
        }
    }

    /// Returns whether the next lookup of a key should add its blocks to the cache.
    pub(super) fn admits_lookup(&self) -> bool {
        if !self.is_squeezed.load(Ordering::Relaxed) {
            return true;
        }

        let lookup_number = self.lookups.fetch_add(1, Ordering::Relaxed);
        lookup_number.is_multiple_of(LOOKUPS_PER_FILL)
    }

    pub(super) fn set_key_filter_bytes(&self, bytes: u64) {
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
    /// Measuring visits every file while it holds RocksDB's lock.
    pub(super) fn measure_metadata(&self, db: &DB) {
        let table_bytes = property_sum(db, "rocksdb.live-sst-files-size");
        let measured = self.measured_table_bytes.load(Ordering::Relaxed);
        if table_bytes.abs_diff(measured) <= measured / 16 {
            return;
        }

        let bytes = COLUMN_FAMILIES.iter().filter_map(|name| metadata_bytes(db, name)).sum();
        self.metadata_bytes.store(bytes, Ordering::Relaxed);
        self.measured_table_bytes.store(table_bytes, Ordering::Relaxed);
    }

    fn resize(&self, change: impl FnOnce(&mut BlockCacheSize)) {
        let mut size = self.size.lock();
        let before = *size;
        change(&mut size);

        if *size != before {
            self.set_capacity(size.capacity());
        }
    }

    /// Evicts all data blocks, to return their memory to the operating system. Evicting only some
    /// blocks leaves holes in the allocator's pages, which only other blocks can use.
    fn drop_data_blocks(&self) {
        let size = self.size.lock();
        let kept_bytes =
            self.cache.get_pinned_usage() as u64 + self.metadata_bytes.load(Ordering::Relaxed);
        // Shrinking the cache for a moment forces the eviction. Indexes and filters are evicted
        // last.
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
    const fn capacity(self) -> u64 {
        self.limit_bytes.saturating_sub(self.key_filter_bytes)
    }
}

/// Returns the size of a column family's indexes and filters, or `None` if a file is unreadable.
fn metadata_bytes(db: &DB, column_family: &str) -> Option<u64> {
    let family = db.cf_handle(column_family)?;
    let properties = db.property_value_cf(family, "rocksdb.aggregated-table-properties").ok()??;

    let index_bytes = table_property(&properties, "index block size")?;
    let filter_bytes = table_property(&properties, "filter block size")?;
    Some(index_bytes + filter_bytes)
}

/// Finds a number in a list of the form `name=1; other name=2`.
fn table_property(properties: &str, name: &str) -> Option<u64> {
    let property = properties.split("; ").find(|property| property.starts_with(name))?;
    let (_, value) = property.rsplit_once('=')?;
    value.parse().ok()
}

#[cfg(test)]
mod tests {
    use kvstore_storage::MemoryPlan;

    use super::*;
    use crate::rocksdb::{options::SharedResources, sst_file_options::SstFileOptions};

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
