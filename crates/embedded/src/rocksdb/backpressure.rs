//! Backpressure for RocksDB. A write waits while the write buffers exceed their memory budget, and
//! is delayed briefly if compaction has fallen behind.
//!
//! RocksDB's built-in mechanisms are unsuitable. With `allow_stall`, it waits for memory without
//! triggering a flush, so it can hang if several column families each stay below their own limit
//! (facebook/rocksdb#11780). When compaction is behind, it slows writers without bound and delays
//! flushes. `options.rs` therefore sets RocksDB's triggers too high to be reached, and every wait
//! in this module is short enough for a client to tolerate.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use rocksdb::{DB, WriteBatch, WriteBufferManager};

use super::{column_families::COLUMN_FAMILIES, options::without_wal};
use crate::limits::DIRTY_BYTES_MAX;

const PAUSE: Duration = Duration::from_millis(1);
/// After this many pauses the write proceeds anyway. RocksDB still limits each column family, and
/// exceeding the budget briefly is better than blocking all writes.
const PAUSES_MAX: u32 = 1_000;

/// Waits until the write buffers have free capacity, a write fails, or the wait times out.
#[expect(
    clippy::disallowed_methods,
    reason = "this polls with a deadline, because RocksDB provides no notification"
)]
pub(crate) fn wait_for_capacity(buffers: &WriteBufferManager, db: &DB) {
    for _ in 0..PAUSES_MAX {
        // An empty write makes RocksDB check whether a flush is due. If it fails, the next real
        // write reports the error.
        if buffers.get_usage() < buffers.get_buffer_size()
            || db.write_opt(WriteBatch::default(), &without_wal()).is_err()
        {
            return;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Writes are not throttled up to this number of level 0 SST files.
const LEVEL_0_FILES_MAX: u64 = 32;
/// The allowed write rate halves each time level 0 gains this many more files.
const FILES_PER_HALVING: u64 = 4;
/// The allowed write rate when throttling starts.
const BYTES_PER_SECOND: u64 = 64 << 20;
const DELAY_MAX: Duration = Duration::from_millis(600);
/// The number of level 0 files is checked each time this many bytes have been written.
const CHECK_INTERVAL_BYTES: u64 = 256 << 10;
/// Write-back adds the bytes of many commits at once, so their delay is spread over later commits.
const INSTALLMENT_BYTES: u64 = 64 << 10;

/// Throttles writes to the rate at which compaction drains level 0.
#[derive(Default)]
pub(crate) struct CompactionDebt {
    /// The bytes that were written and have not been paid for with a delay.
    bytes: AtomicU64,
    waited_us: AtomicU64,
}

impl CompactionDebt {
    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// If compaction is behind, sleeps for roughly the time that it needs to process the recent
    /// writes. A `backlog_percent` of 100 counts like the maximum number of level 0 files.
    #[expect(clippy::disallowed_methods, reason = "throttling requires sleeping")]
    pub(crate) fn wait(&self, db: &DB, backlog_percent: u64) {
        let bytes = self.bytes.load(Ordering::Relaxed);
        if bytes >= CHECK_INTERVAL_BYTES {
            let files = level_0_file_count(db).max(LEVEL_0_FILES_MAX * backlog_percent / 100);
            // While compactions are paused for lack of space, waiting would only delay deletes.
            let running = db.property_int_value("rocksdb.num-running-compactions");
            if files <= LEVEL_0_FILES_MAX || running == Ok(Some(0)) {
                self.bytes.store(0, Ordering::Relaxed);
                return;
            }
            let paid = bytes.saturating_sub(DIRTY_BYTES_MAX).max(INSTALLMENT_BYTES);
            self.bytes.update(Ordering::Relaxed, Ordering::Relaxed, |all| all.saturating_sub(paid));
            let delay = delay(paid, files);
            self.waited_us
                .fetch_add(u64::try_from(delay.as_micros()).unwrap_or(0), Ordering::Relaxed);
            std::thread::sleep(delay);
        }
    }

    /// Returns the total time that writes were throttled, in microseconds.
    pub(crate) fn waited_us(&self) -> u64 {
        self.waited_us.load(Ordering::Relaxed)
    }
}

fn delay(bytes: u64, files: u64) -> Duration {
    let Some(excess_files) = files.checked_sub(LEVEL_0_FILES_MAX + 1) else {
        return Duration::ZERO;
    };
    let halvings = u32::try_from(excess_files / FILES_PER_HALVING).unwrap_or(u32::MAX);
    let rate = BYTES_PER_SECOND.checked_shr(halvings).unwrap_or(0).max(1);
    Duration::from_micros(bytes.saturating_mul(1_000_000) / rate).min(DELAY_MAX)
}

fn level_0_file_count(db: &DB) -> u64 {
    let file_count = |name: &&str| {
        db.property_value_cf(db.cf_handle(name)?, "rocksdb.num-files-at-level0").ok()??.parse().ok()
    };
    COLUMN_FAMILIES.iter().filter_map(file_count).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_with_level_0_files_and_is_capped() {
        let delays = [
            0,
            LEVEL_0_FILES_MAX,
            LEVEL_0_FILES_MAX + 1,
            LEVEL_0_FILES_MAX + 9,
            LEVEL_0_FILES_MAX + 17,
        ]
        .map(|files| delay(1 << 20, files).as_millis());
        assert_eq!(delays, [0, 0, 15, 62, 250]);
        assert_eq!(delay(8 << 20, 1_000_000), DELAY_MAX);
        assert!(
            delay(1_000, LEVEL_0_FILES_MAX + 17) < Duration::from_millis(1),
            "small writes should barely be delayed"
        );
    }
}
