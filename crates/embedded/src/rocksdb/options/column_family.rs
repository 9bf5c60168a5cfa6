//! The RocksDB settings of each column family. `ENTRIES` is the main column family, with one row
//! for each key, and `VALUES` holds the values that are too large for that row.

use kvstore_storage::MemoryPlan;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, Options, WriteBufferManager,
};

use super::sst_files::{SstFileOptions, UPPER_FILE_BYTES_MAX};
use crate::rocksdb::column_families::{ENTRIES, VALUES};

/// Larger values are stored in separate blob files (BlobDB), which the SST files reference.
pub(crate) const BLOB_BYTES_MIN: u64 = 64 << 10;
/// A level 0 file count that is never reached, which disables RocksDB's own write stalls.
const LEVEL_0_FILES_UNLIMITED: i32 = 1 << 20;
/// RocksDB takes a negative compression level as LZ4's acceleration.
const LZ4_FAST_LEVEL: i32 = -8;
const LZ4_DEFAULT_LEVEL: i32 = -1;

/// The inputs from which the options of each column family are built.
pub(super) struct ColumnFamilyOptions<'a> {
    pub(crate) base: &'a Options,
    pub(crate) block_cache: &'a Cache,
    pub(crate) write_buffers: &'a WriteBufferManager,
    pub(crate) plan: MemoryPlan,
    pub(crate) files: SstFileOptions,
}

impl ColumnFamilyOptions<'_> {
    /// Returns the options of the column family with this name.
    pub(super) fn build(&self, name: &str) -> Options {
        let mut options = self.base.clone();
        options.set_block_based_table_factory(&self.table_options());

        configure_compression(&mut options, name);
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
        table.set_block_cache(self.block_cache);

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
        options.set_write_buffer_size(usize::try_from(buffer).unwrap_or(usize::MAX));

        // Writes continue in another buffer while earlier ones are being flushed. The write buffer
        // manager bounds the total memory.
        options.set_max_write_buffer_number(6);
        options.set_write_buffer_manager(self.write_buffers);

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
        options.set_blob_cache(self.block_cache);
        options.set_blob_file_size(self.files.sizes().file_bytes.max(16 << 20));

        options.set_enable_blob_gc(true);
        // `relocation.rs` raises the cutoff while it relocates blobs.
        options.set_blob_gc_age_cutoff(0.0);
    }
}

fn configure_compression(options: &mut Options, name: &str) {
    options.set_compression_type(DBCompressionType::Lz4);
    if name != ENTRIES {
        options.set_bottommost_compression_type(DBCompressionType::Zstd);
        return;
    }

    // The main column family uses LZ4 at every level, because every write looks up its key there.
    // zstd would have to rebuild its decoding tables for each small block that a lookup reads.
    options.set_bottommost_compression_type(DBCompressionType::Lz4);

    // The upper levels hold a tenth of the data, but are rewritten most often. They use a faster
    // setting of LZ4, which finds fewer matches.
    let window_bits = -14;
    let strategy = 0;
    let dictionary_bytes = 0;
    options.set_compression_options(window_bits, LZ4_FAST_LEVEL, strategy, dictionary_bytes);
    let is_enabled = true;
    options.set_bottommost_compression_options(
        window_bits,
        LZ4_DEFAULT_LEVEL,
        strategy,
        dictionary_bytes,
        is_enabled,
    );
}

/// With few compaction threads, files accumulate at level 0. RocksDB's own write stalls have no
/// time limit and also delay flushes, so they are disabled, and `compaction_throttle.rs` throttles
/// writers instead.
fn disable_write_stalls(options: &mut Options) {
    options.set_level_zero_slowdown_writes_trigger(LEVEL_0_FILES_UNLIMITED);
    options.set_level_zero_stop_writes_trigger(LEVEL_0_FILES_UNLIMITED);
    options.set_soft_pending_compaction_bytes_limit(0);
    options.set_hard_pending_compaction_bytes_limit(0);
}
