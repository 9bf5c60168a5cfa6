//! Figures of the engine. Their names, with `kvstore_` before them, are what an operator sees.

use rocksdb::statistics::Ticker;

use super::{layout::FAMILIES, options::Shared};
use crate::{disk::free_space::Space, durable::database::Database, engine::EngineStats};

/// A gauge that RocksDB keeps per column family, and its name here.
const SUMMED: [(&str, &str); 4] = [
    ("engine_memtable_bytes", "rocksdb.cur-size-all-mem-tables"),
    ("engine_table_files_bytes", "rocksdb.total-sst-files-size"),
    ("engine_pending_compaction_bytes", "rocksdb.estimate-pending-compaction-bytes"),
    ("engine_table_readers_bytes", "rocksdb.estimate-table-readers-mem"),
];

/// Counts since the start.
const COUNTED: [(&str, Ticker); 4] = [
    ("engine_last_level_read_bytes_total", Ticker::LastLevelReadBytes),
    ("engine_compaction_read_bytes_total", Ticker::CompactReadBytes),
    ("engine_compaction_bytes_total", Ticker::CompactWriteBytes),
    ("engine_flush_bytes_total", Ticker::FlushWriteBytes),
];

#[expect(clippy::cast_precision_loss, reason = "gauges are floating point; bytes below 2^53 are exact")]
pub(crate) fn collect(database: &Database, shared: &Shared, space: &Space) -> EngineStats {
    let db = &database.db;
    let per_family =
        |property: &str| -> u64 { FAMILIES.iter().filter_map(|name| db.property_int_value_cf(db.cf_handle(name)?, property).ok()?).sum() };
    let mut stats: EngineStats = SUMMED.iter().map(|(name, property)| (*name, per_family(property) as f64)).collect();
    stats.extend(COUNTED.iter().map(|(name, ticker)| (*name, shared.options.get_ticker_count(*ticker) as f64)));
    let whole = |property: &str| db.property_int_value(property).ok().flatten().unwrap_or(0) as f64;
    let log = database.log.figures();
    let stalled_us = shared.options.get_ticker_count(Ticker::StallMicros) + database.compaction_debt.waited_us();
    stats.extend([
        ("engine_stall_seconds_total", (stalled_us / 1_000_000) as f64),
        ("engine_stall_microseconds_total", stalled_us as f64),
        ("engine_block_cache_bytes", shared.cache.get_usage() as f64),
        ("engine_block_cache_pinned_bytes", shared.cache.get_pinned_usage() as f64),
        ("engine_running_compactions", whole("rocksdb.num-running-compactions")),
        ("engine_running_flushes", whole("rocksdb.num-running-flushes")),
        ("engine_write_stopped", whole("rocksdb.is-write-stopped")),
        ("engine_delayed_write_bytes_per_second", whole("rocksdb.actual-delayed-write-rate")),
        ("engine_background_errors", whole("rocksdb.background-errors")),
        ("engine_wal_size_bytes", log.bytes() as f64),
        ("engine_wal_bytes_total", log.written_bytes() as f64),
        ("engine_wal_syncs_total", log.synced() as f64),
        ("changes_kept_seconds", log.reaches_back().as_secs_f64()),
        ("entry_cache_bytes", database.cache.weight() as f64),
        ("idempotency_bytes", database.request_bytes() as f64),
        ("disk_free_bytes", space.free_bytes() as f64),
        ("applied_revision", database.position().revision.0 as f64),
    ]);
    stats
}
