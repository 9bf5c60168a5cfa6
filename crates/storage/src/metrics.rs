//! Metrics of the storage layer. They are no-ops unless the binary installs a recorder.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use parking_lot::Mutex;

/// Metric handles for the committer's hot path, cached to avoid repeated lookups.
#[derive(Clone)]
pub struct CommitterMetrics {
    queue: Gauge,
    group_size: Histogram,
    groups: Counter,
    batches: Counter,
}

impl Default for CommitterMetrics {
    fn default() -> Self {
        Self {
            queue: gauge!("kvstore_committer_queue_batches"),
            group_size: histogram!("kvstore_committer_group_batches"),
            groups: counter!("kvstore_committer_groups_total"),
            batches: counter!("kvstore_committer_batches_total"),
        }
    }
}

impl CommitterMetrics {
    pub fn adjust_queue_len(&self, change: f64) {
        self.queue.increment(change);
    }

    /// Counts a batch as queued until the returned guard is dropped.
    pub fn track_queued(&self) -> QueuedBatchGuard<'_> {
        self.adjust_queue_len(1.0);
        QueuedBatchGuard(self)
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "a commit group has at most a few thousand batches"
    )]
    pub fn record_group(&self, batches: usize) {
        self.groups.increment(1);
        self.batches.increment(batches as u64);
        self.group_size.record(batches as f64);
    }
}

pub fn record_reclaimed(entries: usize) {
    counter!("kvstore_reclaimed_entries_total").increment(entries as u64);
    RECLAIMED_ENTRIES.fetch_add(entries as u64, Ordering::Relaxed);
}

static RECLAIMED_ENTRIES: AtomicU64 = AtomicU64::new(0);

/// Returns the number of expired entries that this process has removed.
pub fn reclaimed_entries() -> u64 {
    RECLAIMED_ENTRIES.load(Ordering::Relaxed)
}

pub struct QueuedBatchGuard<'a>(&'a CommitterMetrics);

impl Drop for QueuedBatchGuard<'_> {
    fn drop(&mut self) {
        self.0.adjust_queue_len(-1.0);
    }
}

/// The last published value of each engine counter.
static LAST_COUNTS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

/// Publishes engine statistics as `kvstore_<name>`. Names that end in `_total` become counters,
/// which keep increasing even if the engine is reopened and restarts its own counts from 0.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the counts are non-negative integers below 2^53"
)]
pub fn publish(stats: Vec<(&'static str, f64)>) {
    let mut last_counts = LAST_COUNTS.lock();
    for (name, value) in stats {
        let full_name = format!("kvstore_{name}");
        if name.ends_with("_total") {
            let value = value as u64;
            let previous = last_counts.insert(name, value);
            // A count that has decreased was restarted from 0.
            let before = previous.filter(|previous| *previous <= value).unwrap_or(0);
            counter!(full_name).increment(value - before);
        } else {
            gauge!(full_name).set(value);
        }
    }
}

/// Registers the descriptions of the storage metrics with the recorder.
pub fn describe_metrics() {
    describe_committer_metrics();
    describe_background_metrics();
    describe_store_metrics();
    describe_engine_size_metrics();
    describe_engine_activity_metrics();
    describe_engine_stall_metrics();
    describe_redis_cache_metrics();
}

fn describe_committer_metrics() {
    describe_gauge!("kvstore_committer_queue_batches", "Write batches waiting to be committed.");
    describe_histogram!("kvstore_committer_group_batches", "Write batches per commit group.");
    describe_counter!(
        "kvstore_committer_groups_total",
        "Commit groups written. A commit group combines concurrent write batches so that they \
         share one disk sync."
    );
    describe_counter!(
        "kvstore_committer_batches_total",
        "Write batches processed. A write batch is a set of changes that is applied atomically, \
         such as one PUT or one batch request."
    );
}

fn describe_background_metrics() {
    describe_counter!("kvstore_reclaimed_entries_total", "Expired entries removed from storage.");
    describe_gauge!(
        "kvstore_failing_jobs",
        "Background jobs that have failed at least three times in a row. The log and the health \
         field `storage.problem` name them."
    );
    describe_gauge!(
        "kvstore_reclaim_lag_seconds",
        "On PostgreSQL, how long the oldest expired row has been waiting for cleanup. If this \
         value keeps growing, `expire` events are late and the table grows."
    );
}

fn describe_store_metrics() {
    describe_gauge!(
        "kvstore_clock_ahead_seconds",
        "How far the store clock, which timestamps writes and expires entries, is ahead of the \
         system clock. The value is negative if the store clock is behind."
    );

    describe_counter!(
        "kvstore_entry_cache_hits_total",
        "Keys that were read without a lookup in the storage engine."
    );
    describe_counter!(
        "kvstore_entry_cache_misses_total",
        "Keys that were not in the entry cache when they were read."
    );
    describe_gauge!(
        "kvstore_entry_cache_bytes",
        "Memory used by the entry cache, which keeps recently used entries."
    );

    describe_gauge!(
        "kvstore_idempotency_bytes",
        "Size of the records that the store keeps to recognize retried writes by their \
         idempotency key. Above 1 GiB, the oldest records are evicted, but none that is younger \
         than ten minutes."
    );
    describe_counter!(
        "kvstore_idempotency_evictions_total",
        "Idempotency records that were dropped before they were 24 hours old, because the records \
         had reached 1 GiB. A write that is retried after its record was dropped is applied again."
    );

    describe_gauge!(
        "kvstore_applied_revision",
        "Revision of the last applied write. On PostgreSQL, this is the last revision that any node has \
         allocated, even if its write was rejected."
    );

    describe_gauge!(
        "kvstore_disk_free_bytes",
        "Free space on the file system of the data directory."
    );
    describe_gauge!(
        "kvstore_disk_used_bytes",
        "Size of all files in the data directory, including the log and the reserve."
    );
    describe_gauge!(
        "kvstore_disk_threshold_bytes",
        "Free space below which new data is rejected. It is `--free-space-floor-mb`, or more if \
         compactions need more space."
    );

    describe_gauge!(
        "kvstore_changes_kept_seconds",
        "How far back in time the change feed is known to be complete. A client that has been \
         disconnected for less than this time can resume without missing changes. Older changes \
         may also still be available."
    );
}

fn describe_engine_size_metrics() {
    describe_gauge!(
        "kvstore_engine_key_filter_bytes",
        "Size of the filter that recognizes new keys, or 0 until many lookups have missed."
    );
    describe_gauge!("kvstore_engine_memtable_bytes", "Size of the RocksDB write buffers.");
    describe_gauge!("kvstore_engine_table_files_bytes", "Size of the SST files on disk.");
    describe_gauge!(
        "kvstore_engine_blob_files_bytes",
        "Size of the blob files, which store values of 64 KiB or more."
    );
    describe_gauge!(
        "kvstore_engine_table_readers_bytes",
        "Estimated memory that open SST files use outside the block cache."
    );
    describe_gauge!("kvstore_engine_block_cache_bytes", "Size of the block cache.");
    describe_gauge!(
        "kvstore_engine_block_cache_pinned_bytes",
        "Size of the part of the block cache that cannot be evicted. It includes the top-level \
         index and filter of each open SST file, so it grows with the data."
    );
}

fn describe_engine_activity_metrics() {
    describe_gauge!(
        "kvstore_engine_pending_compaction_bytes",
        "Estimated bytes that compaction still has to rewrite."
    );
    describe_gauge!("kvstore_engine_running_compactions", "Compactions in progress.");
    describe_gauge!("kvstore_engine_running_flushes", "Flushes in progress.");

    describe_counter!(
        "kvstore_engine_last_level_read_bytes_total",
        "Bytes read for any purpose from last-level SST files, which hold most of the data."
    );
    describe_counter!("kvstore_engine_compaction_read_bytes_total", "Bytes read by compactions.");
    describe_counter!("kvstore_engine_compaction_bytes_total", "Bytes written by compactions.");
    describe_counter!("kvstore_engine_flush_bytes_total", "Bytes written by flushes.");

    describe_counter!("kvstore_engine_wal_bytes_total", "Bytes written to the write-ahead log.");
    describe_counter!("kvstore_engine_wal_syncs_total", "Syncs of the write-ahead log.");
    describe_gauge!(
        "kvstore_engine_wal_size_bytes",
        "Size of the write-ahead log, including the part retained for the change feed."
    );
}

fn describe_engine_stall_metrics() {
    describe_counter!(
        "kvstore_engine_throttled_writes_total",
        "Bulk writes that were delayed because compaction or another background job was behind."
    );
    describe_counter!(
        "kvstore_engine_stall_seconds_total",
        "Time that all writes waited for compaction, in whole seconds."
    );
    describe_counter!(
        "kvstore_engine_stall_microseconds_total",
        "Time that all writes waited for compaction, in microseconds."
    );
    describe_gauge!(
        "kvstore_engine_delayed_write_bytes_per_second",
        "Rate to which RocksDB throttles writes, or 0 if it is not throttling."
    );
    describe_gauge!(
        "kvstore_engine_write_stopped",
        "1 while RocksDB has stopped accepting writes."
    );
    describe_gauge!("kvstore_engine_background_errors", "Errors during flushes and compactions.");
}

fn describe_redis_cache_metrics() {
    describe_gauge!(
        "kvstore_cache_state",
        "State of the Redis cache. 0 (off): this node cannot use Redis. 1 (`closed` in the health \
         response): this node can use Redis, but caching is suspended, for example because \
         another node cannot reach Redis. 2 (on): the cache serves reads. In states 0 and 1, all \
         reads go to PostgreSQL."
    );

    describe_counter!("kvstore_cache_hits_total", "Reads served from the Redis cache.");
    describe_counter!("kvstore_cache_misses_total", "Reads that missed the Redis cache.");
    describe_counter!("kvstore_cache_bypassed_total", "Reads that bypassed the Redis cache.");
    describe_counter!("kvstore_cache_fills_total", "Entries added to the Redis cache.");
    describe_counter!(
        "kvstore_cache_fills_refused_total",
        "Entries that were read from the database but not added to the Redis cache, for example \
         because the key was being written, another reader was already caching it, or Redis was \
         full."
    );
    describe_counter!(
        "kvstore_cache_errors_total",
        "Redis errors, including failed connections and unusable cached entries."
    );

    describe_gauge!(
        "kvstore_cache_epoch",
        "Generation number of the whole cache. It increases when caching is suspended and again \
         when it resumes."
    );
    describe_counter!(
        "kvstore_cache_closings_total",
        "Times that this node suspended caching on all nodes, for example because it could not \
         invalidate a key in Redis before a write."
    );

    describe_counter!(
        "kvstore_cache_compared_total",
        "Cache hits that were verified against the database."
    );
    describe_counter!(
        "kvstore_cache_mismatches_total",
        "Cache hits that differed from the database. Any value above 0 indicates a bug."
    );
}
