//! A log-structured cache of byte strings, whose memory is known exactly and can be given back.
//!
//! Each shard appends its records to a ring of equally large segments, and finds them through a
//! hash table. To free space, it *cleans* its oldest segment: the records that were used recently
//! move to the newest segment, and the others are evicted. This is the CLOCK policy, applied to one
//! segment at a time.
//!
//! A cache library would allocate each record separately. Evicting such records leaves holes in the
//! allocator's pages, which only records of the same size can reuse. With `quick_cache` and
//! mimalloc, a full cache of 256 MiB freed no memory when its capacity was halved, and needed
//! 500 MiB while its values changed from 240 to 1,000 bytes. The price of segments is that a reader
//! must copy what it needs.

mod index_slot;
mod ring;
mod shard;
#[cfg(test)]
mod tests;

use std::{
    hash::BuildHasher,
    sync::atomic::{AtomicU64, Ordering},
};

use foldhash::fast::RandomState;
use parking_lot::RwLock;

use self::{index_slot::CHANCES_PER_USE, ring::NewRecord, shard::Shard};
use crate::limits::{CACHE_SHARD_BYTES_MAX, CACHE_SHARD_BYTES_MIN, CACHE_SHARDS_MAX};

pub(super) struct SegmentCache {
    shards: Box<[RwLock<Shard>]>,
    hasher: RandomState,
    /// Each shard's part of the cache's own share of the memory budget. Any capacity beyond it is
    /// borrowed, and [`Self::resize`] can take it back.
    own_shard_bytes: u64,
    shard_capacity: AtomicU64,
}

/// How a key that is not cached yet competes with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CacheAdmission {
    /// The key is evicted at the next cleaning of its segment, unless it is used again.
    FirstUse,
    /// The key starts with one use.
    Reused,
    /// The key may only use the free part of the cache's own share. It therefore evicts nothing,
    /// not even later when the cache returns borrowed memory.
    IntoFreeSpace,
}

impl SegmentCache {
    /// Creates a cache with a capacity of `own_bytes`, which [`Self::resize`] can change.
    pub(super) fn new(own_bytes: u64) -> Self {
        let count = (own_bytes / CACHE_SHARD_BYTES_MIN).clamp(1, CACHE_SHARDS_MAX);
        let shard_bytes = (own_bytes / count).min(CACHE_SHARD_BYTES_MAX);
        let hasher = RandomState::default();

        Self {
            shards: (0..count).map(|_| RwLock::new(Shard::new(hasher.clone()))).collect(),
            hasher,
            own_shard_bytes: shard_bytes,
            shard_capacity: AtomicU64::new(shard_bytes),
        }
    }

    /// Passes a key's payload to `read`, which runs under a lock and must be short.
    #[inline]
    pub(super) fn get<R>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> Option<R>) -> Option<R> {
        let hash = self.hasher.hash_one(key);
        read(self.shard(hash).read().get(hash, key)?)
    }

    /// Like [`Self::get`], but does not count as a use.
    #[inline]
    pub(super) fn peek<R>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> Option<R>) -> Option<R> {
        let hash = self.hasher.hash_one(key);
        read(self.shard(hash).read().peek(hash, key)?)
    }

    /// Stores a payload, which is given in two parts. Replacing a payload counts as a use. If no
    /// space can be freed quickly, the key is not cached afterward.
    pub(super) fn put(&self, key: &[u8], payload: [&[u8]; 2], admission: CacheAdmission) {
        let hash = self.hasher.hash_one(key);
        let record = NewRecord { key, payload };
        let capacity = self.shard_capacity.load(Ordering::Relaxed);

        let mut shard = self.shard(hash).write();
        let was_cached = shard.replace(hash, record, capacity);
        if was_cached {
            return;
        }

        let unborrowed_bytes = capacity.min(self.own_shard_bytes);
        if admission == CacheAdmission::IntoFreeSpace && !shard.fits(record, unborrowed_bytes) {
            return;
        }

        let chances = match admission {
            CacheAdmission::IntoFreeSpace | CacheAdmission::FirstUse => 0,
            CacheAdmission::Reused => CHANCES_PER_USE,
        };
        shard.insert(hash, record, chances, capacity);
    }

    pub(super) fn remove(&self, key: &[u8]) {
        let hash = self.hasher.hash_one(key);
        self.shard(hash).write().remove(hash, key);
    }

    /// Sets the capacity, and frees the memory beyond it. The cache always keeps a quarter of its own
    /// share. This can take tens of milliseconds, but it holds a lock for only one segment at a time.
    pub(super) fn resize(&self, capacity_bytes: u64) {
        let wanted = capacity_bytes / self.shards.len() as u64;
        let capacity = wanted.clamp(self.own_shard_bytes / 4, CACHE_SHARD_BYTES_MAX);
        self.shard_capacity.store(capacity, Ordering::Relaxed);

        for shard in &self.shards {
            if shard.read().exceeds(capacity) {
                shrink(shard, capacity);
            }
        }
    }

    /// Returns the memory that has been written to, including the indexes and replaced records.
    pub(super) fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.read().bytes()).sum()
    }

    #[expect(clippy::indexing_slicing, reason = "a fraction of the length is a valid index")]
    fn shard(&self, hash: u64) -> &RwLock<Shard> {
        // A shard's table uses the lowest bits of the hash and its highest seven. The shard is
        // chosen by bits 40 to 55, so that the keys of one shard still spread over its table. These
        // 16 bits are read as a fraction of the shard count.
        let fraction = usize::from((hash >> 40) as u16);
        &self.shards[(fraction * self.shards.len()) >> u16::BITS]
    }
}

/// Evicts records until the shard fits into `capacity`. The lock is released after each segment.
fn shrink(shard: &RwLock<Shard>, capacity: u64) {
    shard.write().age_until_half_is_unused();

    // Readers could keep all records in use, so the number of steps is limited. The next resize
    // continues the work.
    let steps = shard.read().segment_count();
    for _ in 0..steps {
        let mut shard = shard.write();
        if !shard.exceeds(capacity) {
            break;
        }
        shard.evict_from_oldest_segment();
    }
}
