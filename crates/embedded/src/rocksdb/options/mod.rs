//! RocksDB's settings, and the resources that all database generations share: the block cache, the
//! write buffer manager and the statistics. A cluster node opens a new generation when it installs
//! a snapshot, while readers may still use the old one.
//!
//! Compaction runs at a slightly lower priority than requests, and writes in small chunks because a
//! log sync has to wait for the current chunk. It writes through the page cache, because updates and
//! reads would otherwise have to fetch every new SST file from the disk.

pub(crate) mod block_cache;
pub(crate) mod column_family;
pub(crate) mod sst_files;
mod sst_metadata;

use std::{
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use kvstore_storage::{MemoryPlan, creating_directories};
use rocksdb::{
    ColumnFamilyDescriptor, DB, Env, LogLevel, Options, WriteBufferManager, WriteOptions,
    statistics::StatsLevel,
};

use self::{
    block_cache::BlockCache, column_family::ColumnFamilyOptions, sst_files::SstFileOptions,
};
use super::column_families::COLUMN_FAMILIES;

/// Each startup creates a manifest. On a nearly full disk, the default preallocation of 4 MiB would
/// use all remaining space and make the next file creation fail.
const MANIFEST_PREALLOCATED_BYTES: usize = 64 << 10;
/// The combined rate limit for flushes and one compaction thread, so that a burst of them cannot
/// starve log syncs. It is a little more than that thread and the flushes of a bulk load can write,
/// because a lower limit leaves compaction behind while a core is idle. Each further thread adds a
/// quarter.
const BACKGROUND_WRITE_BYTES_PER_SECOND: i64 = 320 << 20;
/// How much compaction raises its nice value. It then gets half the CPU time of a busy thread,
/// whereas at RocksDB's low priority it would get almost none.
const COMPACTION_NICENESS: i32 = 3;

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

impl SharedResources {
    pub(crate) fn new(plan: MemoryPlan, files: SstFileOptions) -> Result<Self, rocksdb::Error> {
        let env = start_compaction_threads(files.sizes().concurrent)?;
        let block_cache = BlockCache::new(plan.block_cache);
        // Disable the manager's own write stalls (see `backpressure/mod.rs`).
        let allow_stall = false;
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            usize::try_from(plan.write_buffers).unwrap_or(usize::MAX),
            allow_stall,
            block_cache.cache.clone(),
        );
        let column_family_options = Options::default().get_options_from_string(INSERT_HINT)?;

        let mut options = Options::default();
        if files.keep_preallocated {
            // This file system never frees unused preallocated space, so turn preallocation off.
            // That must come before the other settings. `get_options_from_string` returns a new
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

    /// Opens a database for writing. RocksDB first creates its directory with all missing parents.
    pub(super) fn open(&self, options: &Options, path: &Path) -> Result<DB, rocksdb::Error> {
        let families = self.column_family_descriptors();
        creating_directories(|| DB::open_cf_descriptors(options, path, families))
    }

    /// Opens a database without changing its files, even if it has a RocksDB log to replay.
    pub(super) fn open_read_only(&self, path: &Path) -> Result<DB, rocksdb::Error> {
        const FAIL_IF_LOG_EXISTS: bool = false;
        let families = self.column_family_descriptors();
        creating_directories(|| {
            DB::open_cf_descriptors_read_only(&self.options, path, families, FAIL_IF_LOG_EXISTS)
        })
    }

    pub(crate) fn column_family_descriptors(&self) -> Vec<ColumnFamilyDescriptor> {
        let options = ColumnFamilyOptions {
            base: &self.column_family_options,
            block_cache: &self.block_cache.cache,
            write_buffers: &self.write_buffers,
            plan: self.plan,
            files: self.files,
        };
        COLUMN_FAMILIES
            .iter()
            .map(|name| ColumnFamilyDescriptor::new(*name, options.build(name)))
            .collect()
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

#[cfg(test)]
mod tests;
