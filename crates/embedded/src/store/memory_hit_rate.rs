//! Tracks the hit rate of in-memory reads, to decide whether a read should try memory before going
//! to a disk reader thread.
//!
//! An in-memory lookup that misses the block cache has already done most of the work of a read, and
//! the reader thread then repeats that work. So unless almost all attempts succeed, only an
//! occasional read still tries memory.

use std::sync::atomic::{AtomicU32, Ordering};

use kvstore_storage::EngineError;

/// The fixed-point representation of a 100% hit rate.
const ONE: u32 = 1 << 16;
/// Below this hit rate, too many reads would search the storage engine twice.
const MIN_HIT_RATE: u32 = ONE / 8 * 7;
/// Each lookup moves the average by `1 / WEIGHT` of the difference.
const WEIGHT: i64 = 32;
/// While the hit rate is low, one in this many reads still tries memory, so that an improvement is
/// noticed.
const SAMPLE_INTERVAL: u32 = 32;

/// A moving average of the in-memory hit rate. Races between readers make it slightly inexact,
/// which is harmless.
pub(crate) struct MemoryHitRate {
    rate: AtomicU32,
    skipped: AtomicU32,
}

impl Default for MemoryHitRate {
    fn default() -> Self {
        Self { rate: AtomicU32::new(ONE), skipped: AtomicU32::new(0) }
    }
}

impl MemoryHitRate {
    /// Runs an in-memory read if it is likely to succeed, and otherwise returns `WouldBlock`.
    #[inline]
    pub(crate) fn attempt<T>(
        &self,
        read: impl FnOnce() -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        if !self.should_try_memory() {
            return Err(EngineError::WouldBlock);
        }

        let result = read();
        let is_hit = !matches!(result, Err(EngineError::WouldBlock));
        self.record(is_hit);
        result
    }

    #[inline]
    fn should_try_memory(&self) -> bool {
        if self.rate.load(Ordering::Relaxed) >= MIN_HIT_RATE {
            return true;
        }

        // The last read of each interval is the sample.
        let skipped = self.skipped.fetch_add(1, Ordering::Relaxed);
        skipped % SAMPLE_INTERVAL == SAMPLE_INTERVAL - 1
    }

    #[inline]
    fn record(&self, is_hit: bool) {
        let rate = i64::from(self.rate.load(Ordering::Relaxed));
        let target = if is_hit { i64::from(ONE) } else { 0 };
        let step = (target - rate) / WEIGHT;
        self.rate.store(u32::try_from(rate + step).unwrap_or(ONE), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_reads_search_twice_at_any_hit_rate() {
        const READS: u32 = 100_000;
        for hit_percent in [0, 20, 40, 50, 70, 80, 90, 100] {
            let hit_rate = MemoryHitRate::default();
            let mut random = 1_u32;
            let mut failed_attempts = 0;
            for _ in 0..READS {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                let _ = hit_rate.attempt(|| {
                    if (random >> 8) % 100 < hit_percent {
                        return Ok(());
                    }
                    failed_attempts += 1;
                    Err(EngineError::WouldBlock)
                });
            }
            assert!(failed_attempts < READS / 20, "{failed_attempts} at {hit_percent}%");
        }
    }

    #[test]
    fn memory_is_skipped_while_the_hit_rate_is_low() {
        let hit_rate = MemoryHitRate::default();
        assert!(hit_rate.should_try_memory(), "memory should be tried initially");
        (0..200).for_each(|_| hit_rate.record(false));
        let attempts = (0..SAMPLE_INTERVAL * 10).filter(|_| hit_rate.should_try_memory()).count();
        assert_eq!(attempts, 10, "one in {SAMPLE_INTERVAL} reads should still try memory");
        (0..100).for_each(|_| hit_rate.record(true));
        assert!(
            (0..100).all(|_| hit_rate.should_try_memory()),
            "reads should return to memory once it hits"
        );
    }
}
