//! Slows down writes while RocksDB's compaction is behind. Bulk writes are delayed first, before
//! they reach the committer. If that is not enough, the committer itself sleeps. Only that second
//! stage applies to a cluster follower.
//!
//! RocksDB's own throttling is disabled in `options/mod.rs`, because it has no time limit and also
//! delays flushes.
//!
//! Compaction that falls behind sets an *allowed rate*: 64 MiB/s for 33 to 36 files in level 0,
//! half of that for 37 to 40 files, and so on. Each write adds its bytes to a *debt*, which drains
//! at that rate. The size of the debt determines who waits:
//!
//! | debt | rate of bulk writes | sleep before each commit |
//! |---|---|---|
//! | below 8 MiB | the allowed rate | none |
//! | 8 to 24 MiB | halved for each 8 MiB | none |
//! | 24 to 32 MiB | halved for each 8 MiB | the time to drain up to 64 KiB |
//! | above 32 MiB | halved for each 8 MiB | the time to drain to 32 MiB, at most 600 ms |

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rocksdb::DB;

use super::is_running;
use crate::{limits::DIRTY_BYTES_MAX, rocksdb::column_families::COLUMN_FAMILIES};

/// Writes are not throttled up to this number of level 0 SST files.
const LEVEL_0_FILES_MAX: u64 = 32;
/// The allowed write rate halves each time level 0 gains this many more files.
const FILES_PER_HALVING: u64 = 4;
/// The allowed write rate when throttling starts.
const BYTES_PER_SECOND: u64 = 64 << 20;
/// The longest sleep before one commit.
const DELAY_MAX: Duration = Duration::from_millis(600);
/// Writes reach RocksDB in batches of about this size, each with the bytes of many commits.
const BATCH_BYTES: u64 = DIRTY_BYTES_MAX;
/// The committer sleeps only for the debt beyond this amount.
const DEBT_BYTES_MAX: u64 = 3 * BATCH_BYTES;
/// The delay for one batch is spread over later commits, in installments of this size.
const INSTALLMENT_BYTES: u64 = 64 << 10;

/// Throttles writes to the rate at which compaction drains level 0.
#[derive(Default)]
pub(crate) struct CompactionThrottle {
    /// `None` while compaction keeps up.
    debt: Mutex<Option<CompactionDebt>>,
    waited_us: AtomicU64,
}

/// The bytes that were written faster than the allowed rate.
#[derive(Debug, Clone, Copy)]
struct CompactionDebt {
    bytes_per_second: u64,
    /// The time at which the allowed rate has caught up with the writes.
    paid_at: Instant,
}

impl CompactionThrottle {
    /// Sets the allowed rate from the number of level 0 files or from the size of the compaction
    /// backlog, whichever is worse. A `backlog_percent` of 100 counts like `LEVEL_0_FILES_MAX`
    /// files.
    pub(crate) fn measure(&self, db: &DB, backlog_percent: u64) {
        let backlog_as_files = LEVEL_0_FILES_MAX * backlog_percent / 100;
        let mut rate = allowed_rate(level_0_file_count(db).max(backlog_as_files));

        // While compactions are paused for lack of space, waiting would only delay deletes.
        if rate.is_some() && !is_running(db, "rocksdb.num-running-compactions") {
            rate = None;
        }
        self.set_rate(rate, Instant::now());
    }

    pub(crate) fn add(&self, bytes: u64) {
        if let Some(debt) = &mut *self.debt.lock() {
            debt.add(bytes, Instant::now());
        }
    }

    /// Returns the bytes per second that bulk writes may use, if they are limited.
    pub(crate) fn bulk_rate(&self) -> Option<u64> {
        self.debt.lock().map(|debt| debt.bulk_rate(Instant::now()))
    }

    /// Sleeps if the debt is above its limit.
    #[expect(clippy::disallowed_methods, reason = "throttling requires sleeping")]
    pub(crate) fn wait(&self) {
        let Some(debt) = *self.debt.lock() else { return };
        let delay = debt.commit_delay(Instant::now());
        self.waited_us.fetch_add(u64::try_from(delay.as_micros()).unwrap_or(0), Ordering::Relaxed);
        std::thread::sleep(delay);
    }

    /// Returns the total time that the committer has slept, in microseconds.
    pub(crate) fn waited_us(&self) -> u64 {
        self.waited_us.load(Ordering::Relaxed)
    }

    /// Changes the allowed rate and keeps the bytes that are owed. `None` ends the throttling and
    /// cancels the debt.
    fn set_rate(&self, rate: Option<u64>, now: Instant) {
        let mut debt = self.debt.lock();
        let Some(bytes_per_second) = rate else {
            *debt = None;
            return;
        };

        let mut new_debt = CompactionDebt { bytes_per_second, paid_at: now };
        if let Some(old_debt) = *debt {
            new_debt.add(old_debt.bytes(now), now);
        }
        *debt = Some(new_debt);
    }
}

impl CompactionDebt {
    fn add(&mut self, bytes: u64, now: Instant) {
        self.paid_at = self.paid_at.max(now) + self.time_for(bytes);
    }

    fn bytes(self, now: Instant) -> u64 {
        let micros = self.paid_at.saturating_duration_since(now).as_micros();
        u64::try_from(micros * u128::from(self.bytes_per_second) / 1_000_000).unwrap_or(u64::MAX)
    }

    fn time_for(self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_second)
    }

    /// The rate shrinks as the debt grows, which leaves room for the writes that are not throttled.
    fn bulk_rate(self, now: Instant) -> u64 {
        let owed_batches = self.bytes(now) / BATCH_BYTES;
        halved(self.bytes_per_second, owed_batches)
    }

    /// Returns how long the committer must sleep before one commit.
    fn commit_delay(self, now: Instant) -> Duration {
        let excess = self.bytes(now).saturating_sub(DEBT_BYTES_MAX);

        // An excess of up to one batch is paid in installments. Anything beyond that is due at
        // once.
        let installment = excess.min(INSTALLMENT_BYTES);
        let overdue = excess.saturating_sub(BATCH_BYTES);
        self.time_for(installment.max(overdue)).min(DELAY_MAX)
    }
}

/// Returns the allowed bytes per second for this number of level 0 files, or `None` for no limit.
fn allowed_rate(files: u64) -> Option<u64> {
    const FIRST_THROTTLED_COUNT: u64 = LEVEL_0_FILES_MAX + 1;

    let further_files = files.checked_sub(FIRST_THROTTLED_COUNT)?;
    Some(halved(BYTES_PER_SECOND, further_files / FILES_PER_HALVING))
}

/// Halves a rate repeatedly. The result is at least 1, because rates are used as divisors.
fn halved(rate: u64, times: u64) -> u64 {
    const SHIFT_MAX: u64 = u64::BITS as u64 - 1;

    (rate >> times.min(SHIFT_MAX)).max(1)
}

/// Returns the highest number of level 0 files in any column family.
fn level_0_file_count(db: &DB) -> u64 {
    let counts = COLUMN_FAMILIES.iter().filter_map(|name| {
        let family = db.cf_handle(name)?;
        let count = db.property_value_cf(family, "rocksdb.num-files-at-level0").ok()??;
        count.parse().ok()
    });
    counts.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn rate_halves_as_level_0_grows() {
        let rates = [0, 32, 33, 41, 49, 1_000_000].map(allowed_rate);
        assert_eq!(rates, [None, None, Some(64 * MIB), Some(16 * MIB), Some(4 * MIB), Some(1)]);
    }

    /// Simulates a minute at an allowed rate of 8 MiB per second, with bulk writers that use all of
    /// their rate. Returns the MiB that were written, and the time that the committer slept.
    fn simulate(small_mib_per_second: u64, bulk_classes: u64) -> (u64, Duration) {
        let start = Instant::now();
        let mut debt = CompactionDebt { bytes_per_second: 8 * MIB, paid_at: start };
        let (mut now, mut slept) = (start, Duration::ZERO);
        let (mut dirty, mut written) = (0, 0);
        while now < start + Duration::from_secs(60) {
            let delay = debt.commit_delay(now);
            slept += delay;
            now += delay + Duration::from_millis(1);
            dirty += (small_mib_per_second * MIB + bulk_classes * debt.bulk_rate(now)) / 1_000;
            if dirty >= DIRTY_BYTES_MAX {
                written += dirty;
                debt.add(std::mem::take(&mut dirty), now);
            }
        }
        (written / MIB, slept)
    }

    #[test]
    fn committer_sleeps_only_if_small_writes_exceed_the_rate() {
        for (small, bulk_classes) in [(0, 1), (0, 2), (1, 1), (5, 1), (20, 0), (20, 2), (200, 0)] {
            let (written, slept) = simulate(small, bulk_classes);
            let case =
                format!("{small} MiB/s and {bulk_classes} classes: {written} MiB, {slept:?}");
            assert!((440..540).contains(&written), "{case}");
            assert_eq!(slept.is_zero(), small < 8, "{case}");
        }
    }

    #[test]
    fn debt_survives_a_change_of_rate_but_not_the_end_of_the_backlog() {
        let (throttle, now) = (CompactionThrottle::default(), Instant::now());
        throttle.set_rate(Some(1), now);
        throttle.debt.lock().as_mut().unwrap().add(1_000 * MIB, now);
        throttle.set_rate(Some(MIB), now);
        let debt = throttle.debt.lock().unwrap();
        assert_eq!((debt.bytes(now), debt.commit_delay(now)), (1_000 * MIB, DELAY_MAX));
        throttle.set_rate(None, now);
        throttle.add(1_000 * MIB);
        assert_eq!(throttle.bulk_rate(), None);
    }
}
