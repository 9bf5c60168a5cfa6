//! Derives the cache's limit from the disk, by subtracting the *other data* from the size that all live
//! data may reach.
//!
//! The size of the other data is unknown. The store's files also contain garbage, and every eviction adds
//! to it. If that garbage counted as other data, the limit would fall until the cache was empty. The
//! estimate therefore never exceeds what the files hold besides the cache, and rises only for two reasons:
//!
//! - Durable keys were written, by at most the size of those writes.
//! - The cache has been still for long enough that the store has reclaimed its garbage.

use std::collections::VecDeque;

use kvstore_storage::CacheRoom;
use tokio::time::Instant;

use crate::limits::{
    CACHE_BYTES_MIN, CACHE_CLEAN_ROUNDS_MIN, CACHE_GARBAGE_BYTES_MIN, CACHE_ROOM_SMOOTHING,
    CACHE_WRITE_VISIBLE_AFTER,
};

/// The bytes that this node has admitted since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct WrittenBytes {
    pub(super) cache: u64,
    pub(super) durable: u64,
}

/// The limits that the disk imposes at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskGrant {
    pub(super) cache_bytes_max: u64,
    /// The counts at which writes must wait.
    pub(super) written_max: WrittenBytes,
    /// Whether the cache has no space, and also nothing that could be freed.
    pub(super) is_exhausted: bool,
}

impl DiskGrant {
    pub(super) const UNLIMITED: Self = Self {
        cache_bytes_max: u64::MAX,
        written_max: WrittenBytes { cache: u64::MAX, durable: u64::MAX },
        is_exhausted: false,
    };
}

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    room: CacheRoom,
    cache_bytes: Option<u64>,
    written: WrittenBytes,
}

#[derive(Default)]
pub(super) struct DiskShare {
    /// The recent samples, with the oldest first.
    samples: VecDeque<Sample>,
    other_bytes: u64,
    /// The store's count of clean rounds when the cache last changed.
    changed_in_round: u64,
}

impl DiskShare {
    /// `cache_bytes` is `None` until the cache has been measured.
    pub(super) fn update(
        &mut self,
        at: Instant,
        room: CacheRoom,
        cache_bytes: Option<u64>,
        written: WrittenBytes,
    ) -> DiskGrant {
        let sample = Sample { at, room, cache_bytes, written };
        self.estimate_other_data(sample);
        // The measured space does not show the latest writes yet, so they are charged against it.
        let visible = self.visible_writes(at).unwrap_or(written);

        self.samples.push_back(sample);
        while self.samples.pop_front_if(|old| at - old.at > CACHE_ROOM_SMOOTHING).is_some() {}

        // A compaction lowers the available space for a moment, which must not evict anything.
        let recent_limits = self.samples.iter().map(|sample| sample.room.live_bytes_max);
        let live_bytes_max = recent_limits.max().unwrap_or(room.live_bytes_max);
        let share_bytes = live_bytes_max.saturating_sub(self.other_bytes);
        // A small cache is better than one that forgets every write at once.
        let small_bytes = CACHE_BYTES_MIN.min(room.cache_free_bytes / 4);

        let has_garbage =
            room.data_bytes.saturating_sub(self.other_bytes) > CACHE_GARBAGE_BYTES_MIN;
        let holds_space = cache_bytes != Some(0) || has_garbage;
        let durable_max = if holds_space {
            visible.durable.saturating_add(room.durable_free_bytes)
        } else {
            u64::MAX
        };

        DiskGrant {
            cache_bytes_max: share_bytes.max(small_bytes),
            written_max: WrittenBytes {
                cache: visible.cache.saturating_add(room.cache_free_bytes),
                durable: durable_max,
            },
            is_exhausted: room.cache_free_bytes == 0 && share_bytes == 0 && cache_bytes == Some(0),
        }
    }

    fn estimate_other_data(&mut self, sample: Sample) {
        let Sample { room, written, .. } = sample;
        let Some(cache_bytes) = sample.cache_bytes else { return };
        let besides_cache = room.data_bytes.saturating_sub(cache_bytes);

        let Some(last) = self.samples.back().filter(|last| last.cache_bytes.is_some()) else {
            // After a restart or a failover, the files may still hold the garbage of evictions.
            self.other_bytes = besides_cache.saturating_sub(cache_bytes / 2);
            self.changed_in_round = room.clean_rounds;
            return;
        };

        if last.cache_bytes != sample.cache_bytes || last.written.cache != written.cache {
            self.changed_in_round = room.clean_rounds;
        }
        let is_clean = room.clean_rounds != last.room.clean_rounds
            && room.clean_rounds >= self.changed_in_round + CACHE_CLEAN_ROUNDS_MIN;
        if is_clean {
            self.other_bytes = besides_cache;
            return;
        }

        // A write that the files do not show yet must not be cut off by their size.
        let visible = self.visible_writes(sample.at).unwrap_or(last.written);
        let other_bytes_max = besides_cache + (written.durable - visible.durable);
        let added_bytes = written.durable - last.written.durable;
        self.other_bytes = (self.other_bytes + added_bytes).min(other_bytes_max);
    }

    /// Returns the counts of a time that is so long ago that those writes have reached the store.
    fn visible_writes(&self, now: Instant) -> Option<WrittenBytes> {
        let is_old = |sample: &&Sample| now - sample.at >= CACHE_WRITE_VISIBLE_AFTER;
        let sample = self.samples.iter().rev().find(is_old).or(self.samples.front())?;
        Some(sample.written)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// A disk for 1,000 MiB of live data, with a full cache. All sizes are in MiB.
    struct Disk {
        share: DiskShare,
        at: Instant,
        data: u64,
        cache: u64,
        durable_written: u64,
        clean_rounds: u64,
    }

    impl Disk {
        fn full() -> Self {
            let (share, at) = (DiskShare::default(), Instant::now());
            let mut disk =
                Self { share, at, data: 1_000, cache: 1_000, durable_written: 0, clean_rounds: 0 };
            assert_eq!(disk.limit(), 1_000);
            disk
        }

        fn limit(&mut self) -> u64 {
            self.at += Duration::from_secs(1);
            let room = CacheRoom {
                data_bytes: self.data * MIB,
                live_bytes_max: 1_000 * MIB,
                clean_rounds: self.clean_rounds,
                ..CacheRoom::default()
            };
            let written = WrittenBytes { cache: 0, durable: self.durable_written * MIB };
            self.share.update(self.at, room, Some(self.cache * MIB), written).cache_bytes_max / MIB
        }
    }

    #[test]
    fn garbage_of_evictions_does_not_lower_the_limit() {
        let mut disk = Disk { data: 1_500, cache: 800, ..Disk::full() };
        for _ in 0..1_000 {
            assert_eq!(disk.limit(), 1_000);
        }
    }

    #[test]
    fn limit_follows_the_durable_data_in_both_directions() {
        let mut disk = Disk { data: 1_300, cache: 800, durable_written: 300, ..Disk::full() };
        assert_eq!([disk.limit(), disk.limit()], [700, 700]);
        disk.data = 900;
        assert_eq!(disk.limit(), 900);
    }

    #[test]
    fn uncounted_data_lowers_the_limit_once_the_store_is_clean() {
        let mut disk = Disk { data: 1_400, cache: 999, ..Disk::full() };
        let limits = [0, 1, 2, 3].map(|rounds| {
            disk.clean_rounds = rounds;
            disk.limit()
        });
        assert_eq!(limits, [1_000, 1_000, 1_000, 599]);
    }

    #[test]
    fn garbage_from_before_a_restart_does_not_shrink_the_cache() {
        let mut disk =
            Disk { share: DiskShare::default(), data: 1_400, cache: 800, ..Disk::full() };
        assert_eq!(disk.limit(), 800);
    }
}
