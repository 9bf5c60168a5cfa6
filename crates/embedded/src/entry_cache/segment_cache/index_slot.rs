//! The entry that a shard's hash table has for one cached record: its address and its recent uses.
//!
//! A record survives while it has *chances* left. Each use adds two chances, up to four, and each
//! eviction pass over the record takes one away (*aging*). For example, a record that starts
//! without chances and is read once survives two passes, and the third one evicts it.

use std::{
    hash::BuildHasher,
    sync::atomic::{AtomicU8, Ordering},
};

use foldhash::fast::RandomState;

use super::ring::{RecordAddress, SegmentRing};

/// Each use lets a record survive this many more passes.
pub(super) const CHANCES_PER_USE: u8 = 2;
/// A low limit lets a new working set replace an old one quickly.
const CHANCES_MAX: u8 = 4;

pub(super) struct IndexSlot {
    pub(super) address: RecordAddress,
    /// The number of passes that the record will survive without another use.
    chances: AtomicU8,
}

impl IndexSlot {
    pub(super) const fn new(address: RecordAddress, chances: u8) -> Self {
        Self { address, chances: AtomicU8::new(chances) }
    }

    /// Returns the new number of chances. Concurrent uses may count as one, which is harmless.
    #[inline]
    pub(super) fn record_use(&self) -> u8 {
        let before = self.chances.load(Ordering::Relaxed);
        let after = (before + CHANCES_PER_USE).min(CHANCES_MAX);
        // Readers of a busy key should not keep writing to its slot.
        if after != before {
            self.chances.store(after, Ordering::Relaxed);
        }
        after
    }

    pub(super) fn is_unused(&self) -> bool {
        self.chances.load(Ordering::Relaxed) == 0
    }

    /// Ages the record, and returns whether it had a chance left.
    pub(super) fn spend_chance(&mut self) -> bool {
        let had_chance = !self.is_unused();
        self.age();
        had_chance
    }

    pub(super) fn age(&mut self) {
        let chances = self.chances.get_mut();
        *chances = chances.saturating_sub(1);
    }

    pub(super) fn hash(&self, ring: &SegmentRing, hasher: &RandomState) -> u64 {
        let record = ring.get(self.address).expect("each slot refers to a record in the ring");
        hasher.hash_one(record.key)
    }
}
