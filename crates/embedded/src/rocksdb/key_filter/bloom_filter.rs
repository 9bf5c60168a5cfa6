//! A Bloom filter that several threads can read and fill at once. All bits of a key are in one
//! word, so a lookup needs a single memory access.

use std::{
    hash::BuildHasher,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use foldhash::quality::RandomState;

use super::size::FilterSize;

/// Each key sets three bits of one word. The share of false positives is 1% with two bytes per key,
/// 4% with one byte, and 32% with a third of a byte.
pub(super) struct BloomFilter {
    words: Box<[AtomicU64]>,
    hasher: RandomState,
    /// The approximate number of keys, including those that have been deleted.
    keys: AtomicU64,
    /// Whether the keys that are older than the filter have been added. Until then, the filter
    /// excludes nothing.
    pub(super) is_complete: AtomicBool,
}

impl BloomFilter {
    pub(super) fn new(bytes: u64) -> Self {
        Self {
            words: (0..bytes / 8).map(|_| AtomicU64::new(0)).collect(),
            hasher: RandomState::default(),
            keys: AtomicU64::new(0),
            is_complete: AtomicBool::new(false),
        }
    }

    pub(super) fn size(&self) -> FilterSize {
        FilterSize {
            keys: self.keys.load(Ordering::Relaxed),
            bytes: size_of_val(&*self.words) as u64,
        }
    }

    pub(super) fn excludes(&self, key: &[u8]) -> bool {
        if !self.is_complete.load(Ordering::Acquire) {
            return false;
        }
        let Some((word, mask)) = self.bits(key) else { return false };
        let has_all_bits = word.load(Ordering::Acquire) & mask == mask;
        !has_all_bits
    }

    pub(super) fn insert(&self, key: &[u8]) {
        if let Some((word, mask)) = self.bits(key) {
            word.fetch_or(mask, Ordering::Release);
        }
    }

    /// Adds to the number of keys, which `insert` cannot do because a key may be inserted twice.
    pub(super) fn count_keys(&self, new_keys: u64) {
        self.keys.fetch_add(new_keys, Ordering::Relaxed);
    }

    /// The high bits of the hash choose the word, and its low bits choose the mask. Returns `None`
    /// only for a filter without words, which excludes nothing.
    fn bits(&self, key: &[u8]) -> Option<(&AtomicU64, u64)> {
        let hash = self.hasher.hash_one(key);
        // Multiplying and shifting scales the hash to the number of words without a division.
        let index = (u128::from(hash) * self.words.len() as u128) >> 64;

        // Each group of six bits selects one of the word's 64 bits.
        let first = hash & 63;
        let second = (hash >> 6) & 63;
        let third = (hash >> 12) & 63;
        let mask = (1 << first) | (1 << second) | (1 << third);
        Some((self.words.get(index as usize)?, mask))
    }
}
