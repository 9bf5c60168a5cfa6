//! Finds the oldest entries of the cache without remembering them. One pass counts the bytes of each
//! age, and the next pass evicts everything above a cutoff.
//!
//! An entry that is larger than everything the cache keeps counts as the oldest. It would otherwise push out
//! all other entries, and then be evicted as well.

use std::cmp::Ordering;

use kvstore_types::Timestamp;

/// An age keeps this many binary digits after its first, so a bucket spans less than 1% of its age.
const PRECISION_BITS: u32 = 7;
const BUCKETS: usize = (u64::BITS as usize) << PRECISION_BITS;

/// The bytes of the cache by the time since their last write.
pub(super) struct AgeHistogram {
    scale: AgeScale,
    /// The youngest bucket comes first.
    buckets: Vec<u64>,
    total_bytes: u64,
}

impl AgeHistogram {
    pub(super) fn new(now: Timestamp, entry_bytes_max: u64) -> Self {
        Self { scale: AgeScale { now, entry_bytes_max }, buckets: vec![0; BUCKETS], total_bytes: 0 }
    }

    pub(super) fn add(&mut self, written_at: Timestamp, bytes: u64) {
        self.total_bytes += bytes;
        if let Some(bucket) = self.buckets.get_mut(self.scale.bucket_of(written_at, bytes)) {
            *bucket += bytes;
        }
    }

    pub(super) const fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the cutoff that leaves the newest `kept_bytes`.
    pub(super) fn cutoff(&self, kept_bytes: u64) -> AgeCutoff {
        let mut excess_bytes = self.total_bytes.saturating_sub(kept_bytes);
        for (bucket, bytes) in self.buckets.iter().enumerate().rev() {
            if *bytes >= excess_bytes {
                return AgeCutoff { scale: self.scale, bucket, bucket_bytes: excess_bytes };
            }
            excess_bytes -= bytes;
        }
        AgeCutoff { scale: self.scale, bucket: 0, bucket_bytes: 0 }
    }
}

pub(super) struct AgeCutoff {
    scale: AgeScale,
    /// The youngest bucket that loses entries, and how many bytes it has yet to lose.
    bucket: usize,
    bucket_bytes: u64,
}

impl AgeCutoff {
    /// Returns whether to evict an entry.
    pub(super) fn selects(&mut self, written_at: Timestamp, bytes: u64) -> bool {
        match self.scale.bucket_of(written_at, bytes).cmp(&self.bucket) {
            Ordering::Greater => true,
            Ordering::Equal if self.bucket_bytes > 0 => {
                self.bucket_bytes = self.bucket_bytes.saturating_sub(bytes);
                true
            }
            Ordering::Equal | Ordering::Less => false,
        }
    }
}

#[derive(Clone, Copy)]
struct AgeScale {
    now: Timestamp,
    entry_bytes_max: u64,
}

impl AgeScale {
    /// A write after `now` has the age zero.
    fn bucket_of(self, written_at: Timestamp, bytes: u64) -> usize {
        if bytes > self.entry_bytes_max {
            return BUCKETS - 1;
        }

        let age =
            self.now.as_micros().saturating_sub(written_at.as_micros()).max(0).cast_unsigned();
        let dropped_bits = age.bit_width().saturating_sub(PRECISION_BITS + 1);
        ((dropped_bits as usize) << PRECISION_BITS) + (age >> dropped_bits) as usize
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn cutoff_keeps_the_newest_bytes(
            entries in prop::collection::vec((0..50u32, 0..1_000i64, 1..5_000u64), 0..300),
            kept_percent in 0..=120u64,
        ) {
            let now = Timestamp::from_micros(1 << 61);
            let entries: Vec<_> =
                entries.iter().map(|(scale, age, bytes)| ((age - 5) << scale, *bytes)).collect();
            let written_at = |age| Timestamp::from_micros(now.as_micros() - age);

            let mut histogram = AgeHistogram::new(now, u64::MAX);
            for (age, bytes) in &entries {
                histogram.add(written_at(*age), *bytes);
            }
            let wanted = histogram.total_bytes() * kept_percent / 100;
            let mut cutoff = histogram.cutoff(wanted);
            let (evicted, kept): (Vec<(i64, u64)>, Vec<_>) =
                entries.iter().partition(|(age, bytes)| cutoff.selects(written_at(*age), *bytes));

            let kept_bytes: u64 = kept.iter().map(|(_, bytes)| bytes).sum();
            prop_assert!(kept_bytes <= wanted);
            prop_assert!(evicted.is_empty() || kept_bytes + 5_000 > wanted);

            let oldest_kept = kept.iter().map(|(age, _)| *age).max().unwrap_or(0);
            for (age, _) in evicted {
                prop_assert!(age.max(0) >= oldest_kept - oldest_kept / 100);
            }
        }
    }
}
