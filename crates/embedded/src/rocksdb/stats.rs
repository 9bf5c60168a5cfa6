//! Collects RocksDB's metrics. They are exported under these names with the prefix `kvstore_`.

use rocksdb::{DB, statistics::Ticker};

use super::{
    column_families::{BLOB_BYTES, MEMTABLE_BYTES, property_sum},
    options::SharedResources,
};
use crate::tables::EngineStats;

/// Metric names and the RocksDB properties that are summed over all column families to compute
/// them.
const SUMMED_PROPERTIES: [(&str, &str); 5] = [
    ("engine_blob_files_bytes", BLOB_BYTES),
    ("engine_memtable_bytes", MEMTABLE_BYTES),
    ("engine_table_files_bytes", "rocksdb.total-sst-files-size"),
    ("engine_pending_compaction_bytes", "rocksdb.estimate-pending-compaction-bytes"),
    ("engine_table_readers_bytes", "rocksdb.estimate-table-readers-mem"),
];

const TICKERS: [(&str, Ticker); 4] = [
    ("engine_last_level_read_bytes_total", Ticker::LastLevelReadBytes),
    ("engine_compaction_read_bytes_total", Ticker::CompactReadBytes),
    ("engine_compaction_bytes_total", Ticker::CompactWriteBytes),
    ("engine_flush_bytes_total", Ticker::FlushWriteBytes),
];

/// Metric names and the RocksDB properties of the whole database that they report.
const DATABASE_PROPERTIES: [(&str, &str); 5] = [
    ("engine_running_compactions", "rocksdb.num-running-compactions"),
    ("engine_running_flushes", "rocksdb.num-running-flushes"),
    ("engine_write_stopped", "rocksdb.is-write-stopped"),
    ("engine_delayed_write_bytes_per_second", "rocksdb.actual-delayed-write-rate"),
    ("engine_background_errors", "rocksdb.background-errors"),
];

#[expect(
    clippy::cast_precision_loss,
    reason = "gauges are floating point, and byte counts below 2^53 are exact"
)]
pub(super) fn collect(db: &DB, resources: &SharedResources, throttled_us: u64) -> EngineStats {
    let mut stats = EngineStats::new();
    stats.extend(
        SUMMED_PROPERTIES.map(|(name, property)| (name, property_sum(db, property) as f64)),
    );
    stats.extend(
        TICKERS.map(|(name, ticker)| (name, resources.options.get_ticker_count(ticker) as f64)),
    );

    let stalled_us = resources.options.get_ticker_count(Ticker::StallMicros) + throttled_us;
    stats.extend([
        ("engine_stall_seconds_total", (stalled_us / 1_000_000) as f64),
        ("engine_stall_microseconds_total", stalled_us as f64),
        ("engine_block_cache_bytes", resources.block_cache.cache.get_usage() as f64),
        ("engine_block_cache_pinned_bytes", resources.block_cache.cache.get_pinned_usage() as f64),
    ]);

    stats.extend(DATABASE_PROPERTIES.map(|(name, property)| {
        let value = db.property_int_value(property).ok().flatten().unwrap_or(0);
        (name, value as f64)
    }));
    stats
}

/// Returns how many tombstones this thread skips while running `read`.
#[cfg(test)]
pub(crate) fn deletes_skipped_by(read: impl FnOnce()) -> u64 {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut perf = PerfContext::default();
    perf.reset();
    read();
    set_perf_stats(PerfStatsLevel::Disable);
    perf.metric(PerfMetric::InternalDeleteSkippedCount)
}
