//! RocksDB's settings, and the resources that all database generations share: the block cache, the
//! write buffer manager and the statistics. A *generation* is one opened database. A cluster node
//! opens a new generation when it installs a snapshot, while readers may still use the old one.
//!
//! Compaction runs at a slightly lower priority than requests, and writes in small chunks because a
//! log sync has to wait for the current chunk. It writes through the page cache, because updates and
//! reads would otherwise have to fetch every new SST file from the disk.

use std::{
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use kvstore_storage::MemoryPlan;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, ColumnFamilyDescriptor, DBCompressionType, Env,
    LogLevel, Options, WriteBufferManager, WriteOptions, statistics::StatsLevel,
};

use super::{
    block_cache::BlockCache,
    column_families::{COLUMN_FAMILIES, ENTRIES, VALUES},
};
use crate::{
    disk::{
        file_system::keeps_preallocated,
        usage::{free_bytes_at, used_bytes_at},
    },
    limits::COMPACTION_THREADS_MAX,
};

/// Each startup creates a manifest. On a nearly full disk, the default preallocation of 4 MiB would
/// use all remaining space and make the next file creation fail.
const MANIFEST_PREALLOCATED_BYTES: usize = 64 << 10;
/// Larger values are stored in separate blob files (BlobDB), which the SST files reference.
pub(super) const BLOB_BYTES_MIN: u64 = 64 << 10;
/// A level 0 file count that is never reached, which disables RocksDB's own write stalls.
const LEVEL_0_FILES_UNLIMITED: i32 = 1 << 20;
/// The combined rate limit for flushes and one compaction thread, so that a burst of them cannot
/// starve log syncs. Each further thread adds a quarter.
const BACKGROUND_WRITE_BYTES_PER_SECOND: i64 = 128 << 20;
/// How much compaction raises its nice value. It then gets half the CPU time of a busy thread, whereas
/// at RocksDB's low priority it would get almost none.
const COMPACTION_NICENESS: i32 = 3;
/// Each concurrent compaction needs working space, which must stay a small share of the disk.
const FREE_BYTES_PER_COMPACTION: u64 = 32 << 30;
/// The file size in the upper levels. Their files are deleted often, and freeing a larger file can
/// delay log syncs.
const UPPER_FILE_BYTES_MAX: u64 = 16 << 20;

/// Makes the memtable start each insert search at the previous key with the same first byte. This
/// is faster because write-back inserts keys in sorted order.
const INSERT_HINT: &str = "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.1";

/// The resources that all generations of one engine share, so that replacing a database does not
/// double memory use.
pub(crate) struct SharedResources {
    pub(super) block_cache: BlockCache,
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
    /// The number of threads into which a compaction of level 0 is divided.
    threads: u64,
    /// The number of separate compactions that may run at once. This is at most `threads`, and is 0
    /// if the disk has less than `FREE_BYTES_PER_COMPACTION` of free space.
    concurrent_compactions: u64,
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
    /// The number of compactions that can run at once. This is `concurrent_compactions` of
    /// `SstFileOptions`, raised to at least 1.
    pub(super) concurrent: u64,
}

impl SstFileOptions {
    pub(super) fn detect(root: &Path, plan: MemoryPlan) -> Self {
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
    pub(super) fn sizes(self) -> CompactionSizes {
        let file_bytes = (self.capacity_bytes / 512).clamp(1 << 20, 64 << 20);
        CompactionSizes {
            file_bytes,
            base_level_bytes: (16 * file_bytes).min(256 << 20),
            compaction_bytes: 25 * file_bytes,
            concurrent: self.concurrent_compactions.max(1),
        }
    }
}

impl SharedResources {
    pub(crate) fn new(plan: MemoryPlan, files: SstFileOptions) -> Result<Self, rocksdb::Error> {
        let env = start_compaction_threads(files.sizes().concurrent)?;
        let block_cache = BlockCache::new(plan.block_cache);
        // Disable the manager's own write stalls (see `backpressure.rs`).
        let allow_stall = false;
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            bytes(plan.write_buffers),
            allow_stall,
            block_cache.cache.clone(),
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
        // Databases in format 1, which is kvstore's first data format, were written with this
        // option and cannot be opened read-only without it.
        options.set_track_and_verify_wals_in_manifest(true);

        // Only one thread writes.
        options.set_allow_concurrent_memtable_write(false);
        options.set_enable_write_thread_adaptive_yield(false);

        configure_background_work(&mut options, files);
        configure_diagnostics(&mut options);
        Ok(Self { block_cache, plan, files, write_buffers, options, column_family_options })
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
        let mut options = self.column_family_options.clone();
        options.set_block_based_table_factory(&self.table_options());

        options.set_compression_type(DBCompressionType::Lz4);
        // The main column family uses LZ4 at every level, because every write looks up its key
        // there. zstd would have to rebuild its decoding tables for each small block that a lookup
        // reads.
        if name != ENTRIES {
            options.set_bottommost_compression_type(DBCompressionType::Zstd);
        }

        self.configure_write_buffers(&mut options, name);
        disable_write_stalls(&mut options);
        self.configure_compaction(&mut options);
        if name == VALUES {
            self.configure_blob_files(&mut options);
        }
        options
    }

    fn table_options(&self) -> BlockBasedOptions {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.block_cache.cache);

        // Charge filters and indexes to the cache too, so that one budget covers everything.
        table.set_cache_index_and_filter_blocks(true);
        table.set_cache_index_and_filter_blocks_with_high_priority(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);

        // Partition indexes and filters into small pieces that are cached individually. Level
        // 0 and the top-level indexes stay pinned. Without partitioning, the index and filter of
        // each SST file take about a megabyte. If they did not all fit in memory, nearly every read
        // would load and decompress that megabyte.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        // With smaller partitions, finding the right one causes more CPU cache misses. The cost is
        // that a read which finds neither partition in the cache loads up to 32 KiB for them.
        table.set_metadata_block_size(16 << 10);

        let bits_per_key = 10.0;
        let is_block_based = false;
        table.set_bloom_filter(bits_per_key, is_block_based);
        table.set_optimize_filters_for_memory(true);
        table.set_format_version(6);
        table.set_block_size(4 << 10);
        table
    }

    fn configure_write_buffers(&self, options: &mut Options, name: &str) {
        // Three write buffers of the main column family fill the write buffer budget.
        let main_buffer = (self.plan.write_buffers / 3).clamp(4 << 20, 64 << 20);
        let buffer = if name == ENTRIES { main_buffer } else { main_buffer.min(16 << 20) };
        options.set_write_buffer_size(bytes(buffer));

        // Writes continue in another buffer while earlier ones are being flushed. The write buffer
        // manager bounds the total memory.
        options.set_max_write_buffer_number(6);
        options.set_write_buffer_manager(&self.write_buffers);

        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.02);
    }

    fn configure_compaction(&self, options: &mut Options) {
        let sizes = self.files.sizes();
        options.set_target_file_size_base(sizes.file_bytes.min(UPPER_FILE_BYTES_MAX));
        if sizes.file_bytes > UPPER_FILE_BYTES_MAX {
            options.set_target_file_size_multiplier(2);
        }

        options.set_max_bytes_for_level_base(sizes.base_level_bytes);
        options.set_max_compaction_bytes(sizes.compaction_bytes);
        options.set_disable_auto_compactions(self.files.starts_paused);

        // Compact files with many tombstones early, because range scans and the expiry sweeper must
        // skip over them.
        let window_entries = 16 << 10;
        let tombstones_per_window = 8 << 10;
        let tombstone_share_of_file = 0.5;
        options.add_compact_on_deletion_collector_factory(
            window_entries,
            tombstones_per_window,
            tombstone_share_of_file,
        );
    }

    fn configure_blob_files(&self, options: &mut Options) {
        // Compaction holds one block of each input file in memory, and there may be dozens of
        // files. A value is never split across blocks, so without blob files a 16 MiB value
        // would need a 16 MiB block.
        options.set_enable_blob_files(true);
        options.set_min_blob_size(BLOB_BYTES_MIN);
        options.set_blob_compression_type(DBCompressionType::Lz4);
        options.set_blob_cache(&self.block_cache.cache);
        options.set_blob_file_size(self.files.sizes().file_bytes.max(16 << 20));

        options.set_enable_blob_gc(true);
        // `reclaim.rs` raises the cutoff while it relocates blobs.
        options.set_blob_gc_age_cutoff(0.0);
    }
}

/// Returns write options that disable RocksDB's own log.
pub(crate) fn without_wal() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}

/// Sets the threads, the write rate and the buffers of flushes and compactions.
fn configure_background_work(options: &mut Options, files: SstFileOptions) {
    // One of the jobs is for flushes.
    options.set_max_background_jobs(1 + files.sizes().concurrent as i32);
    options.set_max_subcompactions(files.threads.max(1) as u32);

    // Do not auto-tune the limit, because auto-tuning starts at a twentieth of the rate, and a
    // throttled flush blocks all writes.
    let further_threads = files.threads.saturating_sub(1).cast_signed();
    let rate =
        BACKGROUND_WRITE_BYTES_PER_SECOND + BACKGROUND_WRITE_BYTES_PER_SECOND / 4 * further_threads;
    let refill_period_us = 10_000;
    let fairness = 10;
    options.set_ratelimiter(rate, refill_period_us, fairness);

    // SST files reach the disk in chunks of this size.
    options.set_bytes_per_sync(256 << 10);
    options.set_writable_file_max_buffer_size(256 << 10);
    // Each compaction input file gets a buffer of this size, and there may be dozens of them.
    options.set_compaction_readahead_size(256 << 10);
    options.set_avoid_unnecessary_blocking_io(true);
}

fn configure_diagnostics(options: &mut Options) {
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(3);
    options.set_max_log_file_size(1 << 20);

    options.enable_statistics();
    options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
}

/// With few compaction threads, files accumulate at level 0. RocksDB's own write stalls have no
/// time limit and also delay flushes, so they are disabled, and `backpressure.rs` throttles writers
/// instead.
fn disable_write_stalls(options: &mut Options) {
    options.set_level_zero_slowdown_writes_trigger(LEVEL_0_FILES_UNLIMITED);
    options.set_level_zero_stop_writes_trigger(LEVEL_0_FILES_UNLIMITED);
    options.set_soft_pending_compaction_bytes_limit(0);
    options.set_hard_pending_compaction_bytes_limit(0);
}

/// Uses half of the cores, as far as the memory budget covers the buffers of each thread.
fn compaction_threads(cores: u64, plan: MemoryPlan) -> u64 {
    const CACHE_BYTES_PER_THREAD: u64 = 96 << 20;
    (cores / 2).min(plan.block_cache / CACHE_BYTES_PER_THREAD).clamp(1, COMPACTION_THREADS_MAX)
}

/// Starts the threads from a thread with the wanted priority, which they inherit. Flushes keep the
/// normal priority, because writes wait for them once the buffers are full.
fn start_compaction_threads(count: u64) -> Result<Env, rocksdb::Error> {
    // The pool belongs to the process, so opening a checkpoint must not shrink it.
    static STARTED: AtomicU64 = AtomicU64::new(0);
    let started_before = STARTED.fetch_max(count, Ordering::Relaxed);
    let pool_size = count.max(started_before);

    let mut env = Env::new()?;
    std::thread::scope(|scope| {
        // If either call fails, compaction runs at the normal priority.
        let _ = std::thread::Builder::new().spawn_scoped(scope, || {
            let _ = rustix::process::nice(COMPACTION_NICENESS);
            env.set_low_priority_background_threads(pool_size as i32);
        });
    });
    Ok(env)
}

fn bytes(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests;
