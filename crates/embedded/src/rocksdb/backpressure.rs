//! Backpressure: a write waits while write buffers take more than their share of the memory, and for a moment where compaction is behind.
//!
//! RocksDB can do both by itself. With `allow_stall` it waits for memory and flushes nothing, so where several column families hold it, each below
//! its own limit, nothing ends that wait (facebook/rocksdb#11780). And where tables wait to be merged, it slows writers down without a limit, and
//! lets flushes wait. So its own triggers are out of reach (`options.rs`), and no wait here is longer than a client should wait for its answer.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use rocksdb::{DB, WriteBatch, WriteBufferManager};

use super::{column_families::COLUMN_FAMILIES, options::without_wal};

const PAUSE: Duration = Duration::from_millis(1);
/// After so many pauses the write goes on: RocksDB has a limit for each family, and memory that is late is better than no writes.
const PAUSES_MAX: u32 = 1_000;

/// Waits until the write buffers have room, or nothing can be written.
#[expect(
    clippy::disallowed_methods,
    reason = "it is a wait for a condition with a deadline, and RocksDB tells nobody when the condition holds"
)]
pub(crate) fn wait_for_capacity(buffers: &WriteBufferManager, db: &DB) {
    for _ in 0..PAUSES_MAX {
        // With each write RocksDB looks whether a flush is due. An error is told to the write that follows.
        if buffers.get_usage() < buffers.get_buffer_size()
            || db.write_opt(WriteBatch::default(), &without_wal()).is_err()
        {
            return;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Tables at level 0 up to which writes are not held back.
const LEVEL_0_FILES_MAX: u64 = 32;
/// With so many tables more, writes are held back to half of the rate.
const FILES_PER_HALVING: u64 = 4;
/// The rate with one table more than that.
const BYTES_PER_SECOND: u64 = 64 << 20;
const DELAY_MAX: Duration = Duration::from_millis(600);
/// It is looked at the tables after so many bytes.
const CHECK_INTERVAL_BYTES: u64 = 256 << 10;

/// Holds writes back to the rate at which compaction takes tables off level 0.
#[derive(Default)]
pub(crate) struct CompactionDebt {
    /// Written since it was last looked.
    bytes: AtomicU64,
    waited_us: AtomicU64,
}

impl CompactionDebt {
    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Waits for as long as compaction needs for what was written, about, where it is behind.
    #[expect(clippy::disallowed_methods, reason = "a rate is held by waiting")]
    pub(crate) fn wait(&self, db: &DB) {
        let bytes = self.bytes.load(Ordering::Relaxed);
        if bytes >= CHECK_INTERVAL_BYTES {
            self.bytes.store(0, Ordering::Relaxed);
            let delay = delay(bytes, level_0_file_count(db));
            self.waited_us
                .fetch_add(u64::try_from(delay.as_micros()).unwrap_or(0), Ordering::Relaxed);
            std::thread::sleep(delay);
        }
    }

    /// For how long writes were held back, in microseconds.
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
    Duration::from_millis(bytes.saturating_mul(1_000) / rate).min(DELAY_MAX)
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
            "small writes make no tables"
        );
    }
}
