//! The hit rate of reads in memory, which decides whether a read asks memory first or goes to the disk at once.
//!
//! A look-up in memory that ends at a block which is not there has done most of a read's work, and the disk's thread does it
//! again. Where that happens nearly always, since the data is far larger than memory, it is better to go to the disk at once. So
//! the share of look-ups that memory answered is followed, and where it is small only one read in some asks memory still.

use std::sync::atomic::{AtomicU32, Ordering};

/// The share is kept in these units.
const ONE: u32 = 1 << 16;
/// Below this share memory is not worth asking.
const MIN_HIT_RATE: u32 = ONE / 3;
/// Each look-up moves the share by this part of the difference.
const WEIGHT: i64 = 32;
/// One read in so many asks all the same, so that a change is noticed.
const SAMPLE_INTERVAL: u32 = 32;

/// The share of look-ups that memory answered lately. Races between readers blur it a little, which does no harm.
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
    #[inline]
    pub(crate) fn should_try_memory(&self) -> bool {
        self.rate.load(Ordering::Relaxed) >= MIN_HIT_RATE
            || self.skipped.fetch_add(1, Ordering::Relaxed) % SAMPLE_INTERVAL == SAMPLE_INTERVAL - 1
    }

    #[inline]
    pub(crate) fn record(&self, is_hit: bool) {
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
    fn memory_is_skipped_while_the_hit_rate_is_low() {
        let hit_rate = MemoryHitRate::default();
        assert!(hit_rate.should_try_memory(), "at first it is asked");
        (0..200).for_each(|_| hit_rate.record(false));
        let attempts = (0..SAMPLE_INTERVAL * 10).filter(|_| hit_rate.should_try_memory()).count();
        assert_eq!(attempts, 10, "one in {SAMPLE_INTERVAL} tries all the same");
        (0..100).for_each(|_| hit_rate.record(true));
        assert!((0..100).all(|_| hit_rate.should_try_memory()), "what it answers it is asked for");
    }
}
