//! Metrics of the data tier. The recorder is installed by the binary; without one these are no-ops.

use std::collections::BTreeMap;

use metrics::{Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, gauge, histogram};
use parking_lot::Mutex;

const HELP: [(&str, &str); 44] = [
    ("kvstore_committer_queue_batches", "Writes that wait for the committer."),
    ("kvstore_committer_group_batches", "Batches in a commit group."),
    ("kvstore_committer_groups_total", "Commit groups, each written with one sync."),
    ("kvstore_committer_batches_total", "Batches in commit groups."),
    ("kvstore_reclaimed_entries_total", "Expired entries whose space was freed."),
    ("kvstore_clock_ahead_seconds", "How far store time is ahead of the system clock; below 0 behind it."),
    ("kvstore_entry_cache_hits_total", "Reads that the entry cache answered."),
    ("kvstore_entry_cache_misses_total", "Reads that the entry cache did not answer."),
    ("kvstore_entry_cache_bytes", "Bytes in the entry cache."),
    ("kvstore_idempotency_bytes", "Bytes of idempotency records."),
    ("kvstore_applied_revision", "The last revision."),
    ("kvstore_disk_free_bytes", "Free bytes on the disk of the data directory."),
    ("kvstore_changes_kept_seconds", "How long a client that follows the changes may be away at least."),
    ("kvstore_engine_memtable_bytes", "Write buffers of RocksDB."),
    ("kvstore_engine_table_files_bytes", "Table files on disk."),
    ("kvstore_engine_table_readers_bytes", "Memory of open tables outside the block cache, estimated."),
    ("kvstore_engine_block_cache_bytes", "Bytes in the block cache."),
    ("kvstore_engine_block_cache_pinned_bytes", "Bytes in the block cache that are in use."),
    ("kvstore_engine_pending_compaction_bytes", "What compaction has still to rewrite, estimated."),
    ("kvstore_engine_running_compactions", "Compactions under way."),
    ("kvstore_engine_running_flushes", "Flushes under way."),
    ("kvstore_engine_last_level_read_bytes_total", "Bytes read from the tables of the last level."),
    ("kvstore_engine_compaction_read_bytes_total", "Bytes that compaction read."),
    ("kvstore_engine_compaction_bytes_total", "Bytes that compaction wrote."),
    ("kvstore_engine_flush_bytes_total", "Bytes that flushes wrote."),
    ("kvstore_engine_wal_bytes_total", "Bytes written to the write-ahead log."),
    ("kvstore_engine_wal_syncs_total", "Syncs of the write-ahead log."),
    ("kvstore_engine_wal_size_bytes", "Size of the write-ahead log."),
    ("kvstore_engine_stall_seconds_total", "Time for which writes were held back since compaction was behind."),
    ("kvstore_engine_stall_microseconds_total", "The same in microseconds, for those who used it before there were seconds."),
    ("kvstore_engine_delayed_write_bytes_per_second", "The rate that RocksDB holds writes to; 0 without one."),
    ("kvstore_engine_write_stopped", "1 while RocksDB takes no writes."),
    ("kvstore_engine_background_errors", "Errors of flushes and compactions."),
    ("kvstore_cache_state", "The cache in Redis: 0 off, 1 closed, 2 on."),
    ("kvstore_cache_hits_total", "Reads that the cache answered."),
    ("kvstore_cache_misses_total", "Reads that the cache had nothing for."),
    ("kvstore_cache_bypassed_total", "Reads that did not ask the cache."),
    ("kvstore_cache_fills_total", "Entries that were put into the cache."),
    ("kvstore_cache_fills_refused_total", "Entries that were not put into the cache."),
    ("kvstore_cache_errors_total", "Errors of Redis, and cached entries that could not be used."),
    ("kvstore_cache_epoch", "The epoch of the cache's fence; grows by two at each outage."),
    ("kvstore_cache_closings_total", "How often this node closed the cache for all nodes."),
    ("kvstore_cache_compared_total", "Cache hits that were compared with the database."),
    ("kvstore_cache_mismatches_total", "Cache hits that were wrong: must be 0."),
];

/// Handles that the committer's hot path uses: looked up once.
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
    pub fn queued(&self, change: f64) {
        self.queue.increment(change);
    }

    /// Counts a batch as waiting for its outcome until this is dropped.
    pub fn waiting(&self) -> Waiting<'_> {
        self.queued(1.0);
        Waiting(self)
    }

    #[expect(clippy::cast_precision_loss, reason = "a group holds a few thousand batches at most")]
    pub fn group(&self, batches: usize) {
        self.groups.increment(1);
        self.batches.increment(batches as u64);
        self.group_size.record(batches as f64);
    }
}

pub fn reclaimed(entries: usize) {
    counter!("kvstore_reclaimed_entries_total").increment(entries as u64);
}

pub struct Waiting<'a>(&'a CommitterMetrics);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.queued(-1.0);
    }
}

/// The last values of what is counted.
static COUNTED: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

/// Publishes an engine's figures under `kvstore_<name>`: those named `_total` as counters, which go on where the engine is opened again
/// and begins at 0.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "counts are whole, and below 2^53")]
pub fn publish(stats: Vec<(&'static str, f64)>) {
    let mut counted = COUNTED.lock();
    for (name, value) in stats {
        let full_name = format!("kvstore_{name}");
        if name.ends_with("_total") {
            let value = value as u64;
            let before = counted.insert(name, value).filter(|before| *before <= value).unwrap_or(0);
            counter!(full_name).increment(value - before);
        } else {
            gauge!(full_name).set(value);
        }
    }
}

/// Tells a recorder what the metrics of this tier mean.
pub fn describe_metrics() {
    for (name, help) in HELP {
        if name.ends_with("_total") {
            describe_counter!(name, help);
        } else {
            describe_gauge!(name, help);
        }
    }
}
