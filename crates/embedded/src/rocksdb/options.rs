//! RocksDB's settings, and what every generation shares: the block cache, the write buffers' manager, statistics.
//!
//! Compaction gives way to writes: its threads have the lowest priority, it goes around the page cache (`O_DIRECT`), and it writes in
//! small pieces, since a sync of the log waits for the piece that is under way. The price: a table that was just written is read from disk.

use std::path::Path;

use kvstore_storage::MemoryPlan;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, Env,
    LogLevel, LruCacheOptions, Options, WriteBufferManager, WriteOptions, statistics::StatsLevel,
};
use rustix::fs::{Mode, OFlags};

use super::column_families::{COLUMN_FAMILIES, ENTRIES, VALUES};
use crate::disk::file_system::keeps_preallocated;

/// Each start makes a manifest. On a nearly full disk the default of 4 MiB takes all that is left, and the next file fails.
const MANIFEST_PREALLOCATED_BYTES: usize = 64 << 10;
/// Larger values lie in files of their own (BlobDB), which tables point into.
const BLOB_BYTES_MIN: u64 = 64 << 10;
/// The share of these files, the oldest first, that compaction copies what is in use out of.
const BLOB_FILES_COLLECTED: f64 = 0.75;
/// Once more than this share of them is garbage, they are compacted for that alone.
const BLOB_GARBAGE_MAX: f64 = 0.3;
/// Never reached.
const LEVEL_0_FILES_UNLIMITED: i32 = 1 << 20;
/// Compaction and flushes together write no faster than this: a burst of them must not starve the log's syncs.
const BACKGROUND_WRITE_BYTES_PER_SECOND: i64 = 128 << 20;

/// Write buffers look for the place of a key from that of the last one with the same first byte, and not from their beginning: a group is
/// written in the order of its keys.
const INSERT_HINT: &str = "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.1";

/// What all generations of one engine share, so that swapping one for another does not double the memory.
pub(crate) struct SharedResources {
    pub(crate) cache: Cache,
    plan: MemoryPlan,
    pub(crate) write_buffers: WriteBufferManager,
    /// The database-wide options; also the handle by which statistics are read.
    pub(crate) options: Options,
    /// What the options of all column families begin with.
    column_family_options: Options,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SstFileOptions {
    /// Written around the page cache (`O_DIRECT`).
    use_direct_io: bool,
    /// What was preallocated and not written is never given back.
    keep_preallocated: bool,
}

impl SstFileOptions {
    pub(super) fn detect(root: &Path) -> Self {
        let use_direct_io =
            rustix::fs::open(root.join("LOCK"), OFlags::RDWR | OFlags::DIRECT, Mode::empty())
                .is_ok();
        if !use_direct_io {
            tracing::warn!(
                "the file system takes no direct writes (O_DIRECT): writes wait longer while tables are compacted"
            );
        }
        Self { use_direct_io, keep_preallocated: keeps_preallocated(root) }
    }
}

impl SharedResources {
    pub(crate) fn new(plan: MemoryPlan, files: SstFileOptions) -> Result<Self, rocksdb::Error> {
        let mut env = Env::new()?;
        // Compaction takes the processor's idle time: requests come first. Flushes keep their priority, since
        // writes wait for them once the buffers are full.
        env.lower_thread_pool_cpu_priority();
        let cache = block_cache(plan.block_cache);
        // Not to stall writes by itself: see `backpressure.rs`.
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            bytes(plan.write_buffers),
            false,
            cache.clone(),
        );
        let column_family_options = Options::default().get_options_from_string(INSERT_HINT)?;
        let mut options = Options::default();
        if files.keep_preallocated {
            // First of all: what these options hold would not live as long as the new ones.
            options = options.get_options_from_string("allow_fallocate=false")?;
        }
        options.set_env(&env);
        options.create_if_missing(true);
        options.set_manifest_preallocation_size(MANIFEST_PREALLOCATED_BYTES);
        options.create_missing_column_families(true);
        options.set_write_buffer_manager(&write_buffers);
        // There is no log of RocksDB's own, so tables of all families must tell of the same writes.
        options.set_atomic_flush(true);
        options.set_paranoid_checks(true);
        // For databases of format 1: one that was written with this can't be opened for reading without it.
        options.set_track_and_verify_wals_in_manifest(true);
        // One thread writes.
        options.set_allow_concurrent_memtable_write(false);
        options.set_enable_write_thread_adaptive_yield(false);
        options.set_max_background_jobs(2);
        // Not auto-tuned: that begins at a twentieth of the rate, and a flush held back by it stops all writes.
        options.set_ratelimiter(BACKGROUND_WRITE_BYTES_PER_SECOND, 10_000, 10);
        options.set_bytes_per_sync(1 << 20);
        // Written through the page cache, what a compaction writes is copied and then written back at full priority, and a sync of
        // the log waits for it.
        options.set_use_direct_io_for_flush_and_compaction(files.use_direct_io);
        // Tables are written in pieces of this size, and a sync of the log waits for the piece that is under way.
        options.set_writable_file_max_buffer_size(256 << 10);
        // Each table that is merged has a buffer of this size, and there may be dozens.
        options.set_compaction_readahead_size(256 << 10);
        options.set_avoid_unnecessary_blocking_io(true);
        options.set_log_level(LogLevel::Warn);
        options.set_keep_log_file_num(3);
        options.set_max_log_file_size(1 << 20);
        options.enable_statistics();
        options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
        Ok(Self { cache, plan, write_buffers, options, column_family_options })
    }

    /// Options by which a table that can't be opened is an error of the reads that need it, and of no others.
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
        // Filters and indexes are charged to the cache too: there is one budget.
        table.set_cache_index_and_filter_blocks(true);
        table.set_cache_index_and_filter_blocks_with_high_priority(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        // In parts of a block's size, which come and go one by one; level 0 and the lists of parts stay in the cache. Whole, those of a table take a megabyte, and where memory does
        // not hold those of all tables, which may be far larger than it, nearly every read would read and unpack such a megabyte.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_bloom_filter(10.0, false);
        table.set_optimize_filters_for_memory(true);
        table.set_format_version(6);
        table.set_block_size(4 << 10);
        let mut options = self.column_family_options.clone();
        options.set_block_based_table_factory(&table);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_bottommost_compression_type(DBCompressionType::Zstd);
        // Four buffers of the main family fill the write buffers' share.
        let buffer = (self.plan.write_buffers / 4).clamp(4 << 20, 64 << 20);
        options.set_write_buffer_size(bytes(if name == ENTRIES {
            buffer
        } else {
            buffer.min(16 << 20)
        }));
        // Writes go on into another buffer while some are being flushed. Their manager bounds the memory of all.
        options.set_max_write_buffer_number(6);
        // With few threads for compaction, tables wait at level 0 for a while. `backpressure.rs` holds writers back for that: RocksDB has no
        // limit for how long, and lets flushes wait too.
        options.set_level_zero_slowdown_writes_trigger(LEVEL_0_FILES_UNLIMITED);
        options.set_level_zero_stop_writes_trigger(LEVEL_0_FILES_UNLIMITED);
        // Tables with many deletes are compacted soon: pages, and the search for what has expired, must pass over them.
        options.add_compact_on_deletion_collector_factory(16 << 10, 8 << 10, 0.5);
        if name == VALUES {
            // Merging tables takes a block of each into memory, and there may be dozens: 16 MiB each, if such values lay in them.
            options.set_enable_blob_files(true);
            options.set_min_blob_size(BLOB_BYTES_MIN);
            options.set_blob_compression_type(DBCompressionType::Lz4);
            options.set_blob_cache(&self.cache);
            options.set_enable_blob_gc(true);
            options.set_blob_gc_age_cutoff(BLOB_FILES_COLLECTED);
            options.set_blob_gc_force_threshold(BLOB_GARBAGE_MAX);
        }
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.02);
        options.set_write_buffer_manager(&self.write_buffers);
        options
    }
}

/// For writes to a database without a log of RocksDB's own.
pub(crate) fn without_wal() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}

/// A shard evicts by itself, however empty the others are. Left to itself RocksDB makes shards as small as half a megabyte, which
/// two of its reservations for write buffers fill.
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
