//! RocksDB's settings, and the resources that all database generations share: the block cache, the
//! write buffer manager and the statistics.
//!
//! Compaction is configured to yield to client writes. Its threads have the lowest priority, it
//! bypasses the page cache (`O_DIRECT`), and it writes in small chunks because a log sync has to
//! wait for the current chunk. The cost is that a newly written SST file must be read from disk.

use std::path::Path;

use kvstore_storage::MemoryPlan;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, Env,
    LogLevel, LruCacheOptions, Options, WriteBufferManager, WriteOptions, statistics::StatsLevel,
};
use rustix::fs::{Mode, OFlags};

use super::column_families::{COLUMN_FAMILIES, ENTRIES, VALUES};
use crate::disk::{
    file_system::keeps_preallocated,
    usage::{free_bytes_at, used_bytes_at},
};

/// Each startup creates a manifest. On a nearly full disk, the default preallocation of 4 MiB would
/// use all remaining space and make the next file creation fail.
const MANIFEST_PREALLOCATED_BYTES: usize = 64 << 10;
/// Larger values are stored in separate blob files (BlobDB), which the SST files reference.
pub(super) const BLOB_BYTES_MIN: u64 = 64 << 10;
/// A level 0 file count that is never reached, which disables RocksDB's own write stalls.
const LEVEL_0_FILES_UNLIMITED: i32 = 1 << 20;
/// The combined rate limit for compactions and flushes, so that a burst of them cannot starve log
/// syncs.
const BACKGROUND_WRITE_BYTES_PER_SECOND: i64 = 128 << 20;

/// Makes the memtable start each insert search at the previous key with the same first byte. This
/// is faster because write-back inserts keys in sorted order.
const INSERT_HINT: &str = "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.1";

/// The resources that all generations of one engine share, so that replacing a database does not
/// double memory use.
pub(crate) struct SharedResources {
    pub(crate) cache: Cache,
    plan: MemoryPlan,
    pub(super) files: SstFileOptions,
    pub(crate) write_buffers: WriteBufferManager,
    /// The database-wide options, which also provide access to the statistics.
    pub(crate) options: Options,
    /// The base options for all column families.
    column_family_options: Options,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SstFileOptions {
    /// Whether SST files can be written with `O_DIRECT`, bypassing the page cache.
    use_direct_io: bool,
    /// Whether the file system never frees unused preallocated space.
    keep_preallocated: bool,
    /// The size that the data directory could reach, as of startup.
    capacity_bytes: u64,
    /// Whether a compaction might not fit on the disk, or might read a corrupt file. None may then
    /// start before `working_space.rs` has checked it.
    pub(super) starts_paused: bool,
}

/// The sizes that determine how much space a compaction needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct CompactionSizes {
    pub(super) file_bytes: u64,
    pub(super) base_level_bytes: u64,
    /// RocksDB cuts files so that a compaction below level 0 rarely exceeds this size.
    pub(super) compaction_bytes: u64,
}

impl SstFileOptions {
    pub(super) fn detect(root: &Path) -> Self {
        let use_direct_io =
            rustix::fs::open(root.join("LOCK"), OFlags::RDWR | OFlags::DIRECT, Mode::empty())
                .is_ok();
        if !use_direct_io {
            tracing::warn!(
                "the file system does not support direct I/O (O_DIRECT), so writes will be slower \
                 during compaction"
            );
        }
        let (free, used) = (free_bytes_at(root), used_bytes_at(root));
        Self {
            use_direct_io,
            keep_preallocated: keeps_preallocated(root),
            capacity_bytes: free.saturating_add(used),
            starts_paused: free / 2 < used,
        }
    }

    /// Returns RocksDB's default sizes, scaled down for a volume of less than 32 GiB.
    pub(super) fn sizes(self) -> CompactionSizes {
        let file_bytes = (self.capacity_bytes / 512).clamp(1 << 20, 64 << 20);
        CompactionSizes {
            file_bytes,
            base_level_bytes: (16 * file_bytes).min(256 << 20),
            compaction_bytes: 25 * file_bytes,
        }
    }
}

impl SharedResources {
    pub(crate) fn new(plan: MemoryPlan, files: SstFileOptions) -> Result<Self, rocksdb::Error> {
        let mut env = Env::new()?;
        // Run compaction at the lowest CPU priority, so that requests come first. Flushes keep
        // their priority, because writes wait for them once the buffers are full.
        env.lower_thread_pool_cpu_priority();
        let cache = block_cache(plan.block_cache);
        // Disable the manager's own write stalls (see `backpressure.rs`).
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            bytes(plan.write_buffers),
            false,
            cache.clone(),
        );
        let column_family_options = Options::default().get_options_from_string(INSERT_HINT)?;
        let mut options = Options::default();
        if files.keep_preallocated {
            // This must come before the other settings. `get_options_from_string` returns a new
            // `Options` value, which would not keep objects such as `env` and the write buffer
            // manager alive if they had already been set.
            options = options.get_options_from_string("allow_fallocate=false")?;
        }
        options.set_env(&env);
        options.create_if_missing(true);
        options.set_manifest_preallocation_size(MANIFEST_PREALLOCATED_BYTES);
        options.create_missing_column_families(true);
        options.set_write_buffer_manager(&write_buffers);
        // RocksDB's own log is disabled, so all column families must be flushed up to the same
        // write.
        options.set_atomic_flush(true);
        options.set_paranoid_checks(true);
        // Format 1 databases were written with this option and cannot be opened read-only without
        // it.
        options.set_track_and_verify_wals_in_manifest(true);
        // Only one thread writes.
        options.set_allow_concurrent_memtable_write(false);
        options.set_enable_write_thread_adaptive_yield(false);
        options.set_max_background_jobs(2);
        // Do not auto-tune the limit, because auto-tuning starts at a twentieth of the rate, and a
        // throttled flush blocks all writes.
        options.set_ratelimiter(BACKGROUND_WRITE_BYTES_PER_SECOND, 10_000, 10);
        options.set_bytes_per_sync(1 << 20);
        // Without direct I/O, compaction output would be copied into the page cache and then
        // written to disk at full priority, which delays log syncs.
        options.set_use_direct_io_for_flush_and_compaction(files.use_direct_io);
        // SST files are written in chunks of this size, and a log sync has to wait for the current
        // chunk.
        options.set_writable_file_max_buffer_size(256 << 10);
        // Each compaction input file gets a buffer of this size, and there may be dozens of them.
        options.set_compaction_readahead_size(256 << 10);
        options.set_avoid_unnecessary_blocking_io(true);
        options.set_log_level(LogLevel::Warn);
        options.set_keep_log_file_num(3);
        options.set_max_log_file_size(1 << 20);
        options.enable_statistics();
        options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
        Ok(Self { cache, plan, files, write_buffers, options, column_family_options })
    }

    /// Returns options under which a corrupt SST file fails only the reads that need it.
    pub(crate) fn lenient(&self) -> Options {
        let mut options = self.options.clone();
        options.set_paranoid_checks(false);
        options
    }

    pub(crate) fn column_family_descriptors(&self) -> Vec<ColumnFamilyDescriptor> {
        COLUMN_FAMILIES
            .iter()
            .map(|name| ColumnFamilyDescriptor::new(*name, self.column_family_options(name)))
            .collect()
    }

    fn column_family_options(&self, name: &str) -> Options {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.cache);
        // Charge filters and indexes to the cache too, so that one budget covers everything.
        table.set_cache_index_and_filter_blocks(true);
        table.set_cache_index_and_filter_blocks_with_high_priority(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        // Partition indexes and filters into block-sized pieces that are cached individually. Level
        // 0 and the top-level indexes stay pinned. Without partitioning, the index and filter of
        // each SST file take about a megabyte. If they did not all fit in memory, nearly every read
        // would load and decompress that megabyte.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_bloom_filter(10.0, false);
        table.set_optimize_filters_for_memory(true);
        table.set_format_version(6);
        table.set_block_size(4 << 10);
        let mut options = self.column_family_options.clone();
        options.set_block_based_table_factory(&table);
        options.set_compression_type(DBCompressionType::Lz4);
        // The main column family uses LZ4 at every level, because every write looks up its key
        // there. zstd would have to rebuild its decoding tables for each small block that a lookup
        // reads.
        if name != ENTRIES {
            options.set_bottommost_compression_type(DBCompressionType::Zstd);
        }
        // Four write buffers of the main column family fill the write buffer budget.
        let buffer = (self.plan.write_buffers / 4).clamp(4 << 20, 64 << 20);
        options.set_write_buffer_size(bytes(if name == ENTRIES {
            buffer
        } else {
            buffer.min(16 << 20)
        }));
        // Writes continue in another buffer while earlier ones are being flushed. The write buffer
        // manager bounds the total memory.
        options.set_max_write_buffer_number(6);
        // With few compaction threads, files accumulate at level 0. RocksDB's own write stalls have
        // no time limit and also delay flushes, so they are disabled, and `backpressure.rs`
        // throttles writers instead.
        options.set_level_zero_slowdown_writes_trigger(LEVEL_0_FILES_UNLIMITED);
        options.set_level_zero_stop_writes_trigger(LEVEL_0_FILES_UNLIMITED);
        let sizes = self.files.sizes();
        options.set_target_file_size_base(sizes.file_bytes);
        options.set_max_bytes_for_level_base(sizes.base_level_bytes);
        options.set_max_compaction_bytes(sizes.compaction_bytes);
        options.set_disable_auto_compactions(self.files.starts_paused);
        // Compact files with many tombstones early, because range scans and the expiry sweeper must
        // skip over them.
        options.add_compact_on_deletion_collector_factory(16 << 10, 8 << 10, 0.5);
        if name == VALUES {
            // Compaction holds one block of each input file in memory, and there may be dozens of
            // files. A value is never split across blocks, so without blob files a 16 MiB value
            // would need a 16 MiB block.
            options.set_enable_blob_files(true);
            options.set_min_blob_size(BLOB_BYTES_MIN);
            options.set_blob_compression_type(DBCompressionType::Lz4);
            options.set_blob_cache(&self.cache);
            options.set_enable_blob_gc(true);
            // `reclaim.rs` raises the cutoff while it relocates blobs.
            options.set_blob_gc_age_cutoff(0.0);
            options.set_blob_file_size(sizes.file_bytes.max(16 << 20));
        }
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.02);
        options.set_write_buffer_manager(&self.write_buffers);
        options
    }
}

/// Returns write options that disable RocksDB's own log.
pub(crate) fn without_wal() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}

/// Creates a block cache with large shards, because each shard evicts independently even if others
/// are empty. By default, RocksDB creates shards as small as half a megabyte. The write buffer
/// manager charges its memory to the cache with placeholder entries, and just two of them would
/// fill such a shard and leave no room for data blocks.
fn block_cache(capacity: u64) -> Cache {
    const SHARD_BYTES_MIN: u64 = 8 << 20;
    const SHARD_BITS_MAX: u32 = 6;
    let shards = (capacity / SHARD_BYTES_MIN).clamp(1, 1 << SHARD_BITS_MAX);
    let mut options = LruCacheOptions::default();
    options.set_capacity(bytes(capacity));
    options.set_num_shard_bits(shards.ilog2().cast_signed());
    Cache::new_lru_cache_opts(&options)
}

fn bytes(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}
