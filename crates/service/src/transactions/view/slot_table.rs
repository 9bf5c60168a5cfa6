//! The slots of a transaction's view, with one slot for each key. They are in order of first use,
//! which is also their order in the batch and in the change feed.

use std::{
    collections::hash_map::Entry,
    ops::{Deref, DerefMut},
};

use foldhash::{HashMap, HashMapExt};
use kvstore_types::Key;
use smallvec::SmallVec;

use crate::transactions::view::slot::KeySlot;

pub(super) struct SlotTable {
    slots: SmallVec<[KeySlot; 1]>,
    /// The index of each slot but the first, so that a table of one key allocates no map.
    indexes: HashMap<Key, usize>,
    /// The index that was used last. The next access is usually to that slot or the following one.
    last_used: usize,
}

impl SlotTable {
    #[inline(always)]
    pub(super) fn with_capacity(keys: usize) -> Self {
        Self {
            slots: SmallVec::with_capacity(keys),
            indexes: HashMap::with_capacity(keys.saturating_sub(1)),
            last_used: 0,
        }
    }

    pub(super) fn index_of(&self, key: &Key) -> Option<usize> {
        match self.indexes.get(key) {
            Some(&index) => Some(index),
            // The map omits the first slot.
            None => self.has_key_at(0, key).then_some(0),
        }
    }

    /// Returns the index of a key's slot, which it adds if necessary. Keys are usually used in the
    /// order of their slots, so two comparisons avoid most lookups in the map.
    #[inline]
    pub(super) fn find_or_add(&mut self, key: &Key) -> usize {
        if self.has_key_at(self.last_used, key) {
            return self.last_used;
        }

        let following_slot = self.last_used + 1;
        self.last_used = if self.has_key_at(following_slot, key) {
            following_slot
        } else {
            self.index_of(key).unwrap_or_else(|| self.add_slot(key))
        };
        self.last_used
    }

    /// Adds a slot unless the key has one, and returns whether it did. This hashes the key only once.
    pub(super) fn add_if_new(&mut self, key: &Key) -> bool {
        if self.has_key_at(0, key) {
            return false;
        }

        let index = self.slots.len();
        if index > 0 {
            let Entry::Vacant(vacant) = self.indexes.entry(key.clone()) else { return false };
            vacant.insert(index);
        }
        self.slots.push(KeySlot::new(key.clone()));
        true
    }

    /// Returns the key with these bytes if it is in the slot that was used last or the following one.
    #[inline]
    pub(super) fn nearby_key(&self, bytes: &[u8]) -> Option<&Key> {
        self.key_at_if_equal(self.last_used + 1, bytes)
            .or_else(|| self.key_at_if_equal(self.last_used, bytes))
    }

    pub(super) fn into_slots(self) -> impl Iterator<Item = KeySlot> {
        self.slots.into_iter()
    }

    #[inline(never)]
    fn add_slot(&mut self, key: &Key) -> usize {
        let index = self.slots.len();
        if index > 0 {
            self.indexes.insert(key.clone(), index);
        }
        self.slots.push(KeySlot::new(key.clone()));
        index
    }

    #[inline]
    fn has_key_at(&self, index: usize, key: &Key) -> bool {
        self.slots.get(index).is_some_and(|slot| slot.key == *key)
    }

    fn key_at_if_equal(&self, index: usize, bytes: &[u8]) -> Option<&Key> {
        let key = &self.slots.get(index)?.key;
        (key.as_bytes() == bytes).then_some(key)
    }
}

impl Deref for SlotTable {
    type Target = [KeySlot];

    #[inline]
    fn deref(&self) -> &[KeySlot] {
        &self.slots
    }
}

impl DerefMut for SlotTable {
    #[inline]
    fn deref_mut(&mut self) -> &mut [KeySlot] {
        &mut self.slots
    }
}
