//! The index and the eviction policy of one shard. The [module above](super) describes how a shard
//! cleans a segment, and `index_slot.rs` which records survive that.
//!
//! A replaced or removed record stays in its segment as *garbage*. A cleaning that only collects
//! garbage keeps all other records and does not age them.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::{
    index_slot::IndexSlot,
    ring::{NewRecord, SEGMENT_BYTES, SegmentRing, StoredRecord},
};
use crate::limits::CLEANED_SEGMENTS_MAX;

pub(super) struct Shard {
    ring: SegmentRing,
    index: HashTable<IndexSlot>,
    hasher: RandomState,
    /// The size of the records that the index refers to. The others are garbage.
    live_bytes: usize,
}

/// The records that stay in the cache when their segment is cleaned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Survivors {
    All,
    RecentlyUsed,
}

impl Shard {
    pub(super) fn new(hasher: RandomState) -> Self {
        Self { ring: SegmentRing::default(), index: HashTable::new(), hasher, live_bytes: 0 }
    }

    #[inline]
    pub(super) fn get(&self, hash: u64, key: &[u8]) -> Option<&[u8]> {
        let (slot, record) = self.find(hash, key)?;
        slot.record_use();
        Some(record.payload)
    }

    #[inline]
    pub(super) fn peek(&self, hash: u64, key: &[u8]) -> Option<&[u8]> {
        self.find(hash, key).map(|(_, record)| record.payload)
    }

    /// Adds a key that the shard does not have.
    pub(super) fn insert(&mut self, hash: u64, record: NewRecord<'_>, chances: u8, capacity: u64) {
        if self.index.len() == self.index.capacity() {
            self.rebuild_index();
        }
        let has_room = self.make_room(record, capacity);
        if !has_room {
            return;
        }

        let Some(address) = self.ring.append(record) else { return };
        self.live_bytes += record.size();
        let slot = IndexSlot::new(address, chances);
        self.index.insert_unique(hash, slot, |slot| slot.hash(&self.ring, &self.hasher));
    }

    /// Replaces the payload of a key. Returns `false` if the shard does not have the key.
    pub(super) fn replace(&mut self, hash: u64, record: NewRecord<'_>, capacity: u64) -> bool {
        let Some((slot, _)) = self.find(hash, record.key) else { return false };
        let chances = slot.record_use();

        // Only a payload of the same size can be overwritten in place.
        let is_overwritten = self.ring.overwrite(slot.address, record).is_some();
        if !is_overwritten {
            self.remove(hash, record.key);
            self.insert(hash, record, chances, capacity);
        }
        true
    }

    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) {
        let Some((slot, record)) = self.find(hash, key) else { return };
        let address = slot.address;
        self.live_bytes -= record.size();

        if let Ok(entry) = self.index.find_entry(hash, |slot| slot.address == address) {
            entry.remove();
        }
    }

    pub(super) fn evict_from_oldest_segment(&mut self) {
        self.clean_oldest_segment(Survivors::RecentlyUsed);
    }

    /// Ages all records until half of them can be evicted, so that cleaning frees memory at once.
    /// If all records were in use, cleaning would copy each several times before the first
    /// eviction.
    pub(super) fn age_until_half_is_unused(&mut self) {
        while self.unused_count() < self.index.len() / 2 {
            for slot in &mut self.index {
                slot.age();
            }
        }
    }

    fn unused_count(&self) -> usize {
        self.index.iter().filter(|slot| slot.is_unused()).count()
    }

    /// Returns whether the shard stays within `capacity` if it adds a record and evicts nothing.
    pub(super) fn fits(&self, record: NewRecord<'_>, capacity: u64) -> bool {
        let segment_bytes = if self.ring.has_room_for(record) { 0 } else { SEGMENT_BYTES };
        // The record may double the size of the index.
        let index_growth_bytes = self.index.allocation_size() as u64;
        self.allocated_bytes() + u64::from(segment_bytes) + index_growth_bytes <= capacity
    }

    /// Returns whether the shard must shrink to fit into `capacity`. It may always keep one
    /// segment.
    pub(super) fn exceeds(&self, capacity: u64) -> bool {
        self.segment_count() > 1 && self.allocated_bytes() > capacity
    }

    pub(super) fn segment_count(&self) -> usize {
        self.ring.segment_count()
    }

    pub(super) fn bytes(&self) -> u64 {
        (self.ring.bytes() + self.index.allocation_size()) as u64
    }

    /// Returns whether another segment fits. The first one always does.
    fn can_grow(&self, capacity: u64) -> bool {
        self.segment_count() == 0 || self.allocated_bytes() + u64::from(SEGMENT_BYTES) <= capacity
    }

    fn allocated_bytes(&self) -> u64 {
        self.segment_count() as u64 * u64::from(SEGMENT_BYTES) + self.index.allocation_size() as u64
    }

    #[inline]
    fn find(&self, hash: u64, key: &[u8]) -> Option<(&IndexSlot, StoredRecord<'_>)> {
        self.index.iter_hash(hash).find_map(|slot| {
            let record = self.ring.get(slot.address)?;
            (record.key == key).then_some((slot, record))
        })
    }

    /// Cleans segments until the record may be appended, and returns whether that has succeeded.
    /// The work is limited, because an async worker may be running this or waiting for the lock.
    fn make_room(&mut self, record: NewRecord<'_>, capacity: u64) -> bool {
        for _ in 0..CLEANED_SEGMENTS_MAX {
            if self.ring.has_room_for(record) {
                return true;
            }

            // Prefer collecting garbage to growing, and growing to evicting.
            if self.has_much_garbage() {
                self.clean_oldest_segment(Survivors::All);
            } else if self.can_grow(capacity) {
                return true;
            } else {
                self.clean_oldest_segment(Survivors::RecentlyUsed);
            }
        }
        self.ring.has_room_for(record) || self.can_grow(capacity)
    }

    /// Returns whether more than a quarter of the ring is garbage. Collecting the garbage then
    /// copies at most three bytes for each byte that it frees.
    const fn has_much_garbage(&self) -> bool {
        self.live_bytes < self.ring.bytes() / 4 * 3
    }

    fn clean_oldest_segment(&mut self, survivors: Survivors) {
        let Some(segment) = self.ring.remove_oldest() else { return };

        for (address, record) in segment.records() {
            let hash = self.hasher.hash_one(record.key);
            // A record that was replaced or removed has no slot.
            let Ok(mut entry) = self.index.find_entry(hash, |slot| slot.address == address) else {
                continue;
            };

            let slot = entry.get_mut();
            let survives = survivors == Survivors::All || slot.spend_chance();

            let new_address = if survives { self.ring.append(record.to_new()) } else { None };
            if let Some(new_address) = new_address {
                slot.address = new_address;
            } else {
                entry.remove();
                self.live_bytes -= record.size();
            }
        }

        if self.index.len() < self.index.capacity() / 4 {
            self.rebuild_index();
        }
    }

    /// Sizes the table for its records. The table never shrinks on its own, and the tombstones that
    /// evictions leave behind would make it grow until it is less than half full.
    fn rebuild_index(&mut self) {
        let slot_hash = |slot: &IndexSlot| slot.hash(&self.ring, &self.hasher);
        // At least one slot must be free, because `insert` may be about to add a record.
        let spare_slots = self.index.len() / 4 + 1;
        let mut rebuilt = HashTable::with_capacity(self.index.len() + spare_slots);
        for slot in self.index.drain() {
            rebuilt.insert_unique(slot_hash(&slot), slot, slot_hash);
        }
        self.index = rebuilt;
    }
}
