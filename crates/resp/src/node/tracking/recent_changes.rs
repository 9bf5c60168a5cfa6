//! Detects a change that falls between a read and the moment at which its key is tracked.
//!
//! A key is tracked only after it has been read, because a script's keys are not known in advance.
//! The table may have seen a change of the key in between, when the key had no reader yet. Changes
//! are therefore numbered, and each of a fixed number of slots has the number of the last change to
//! its keys. Keys that share a slot only cause an unnecessary invalidation.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use kvstore_types::{Key, Revision};

const SLOTS: usize = 1 << 15;

/// The number of changes that had been seen at some moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangeCount(u64);

#[derive(Clone, Copy, Default)]
struct LastChange {
    number: ChangeCount,
    /// The revision of the entry that the change has stored, if any.
    stored: Option<Revision>,
}

#[derive(Default)]
pub(super) struct RecentChanges {
    count: ChangeCount,
    /// The last change that may have affected any key.
    last_of_all_keys: ChangeCount,
    /// This is allocated at the first change, so that it is free for a node without tracking.
    last_by_slot: Vec<LastChange>,
    hasher: RandomState,
}

impl RecentChanges {
    pub(super) const fn count(&self) -> ChangeCount {
        self.count
    }

    pub(super) fn add(&mut self, key: &Key, stored: Option<Revision>) {
        self.count.0 += 1;
        self.last_by_slot.resize(SLOTS, LastChange::default());

        let slot = self.slot_of(key);
        if let Some(last) = self.last_by_slot.get_mut(slot) {
            *last = LastChange { number: self.count, stored };
        }
    }

    pub(super) const fn add_to_all_keys(&mut self) {
        self.count.0 += 1;
        self.last_of_all_keys = self.count;
    }

    /// Returns whether a read that began at `since` and has found the revision `read` may be stale.
    pub(super) fn may_have_changed(
        &self,
        key: &Key,
        read: Option<Revision>,
        since: ChangeCount,
    ) -> bool {
        if self.last_of_all_keys > since {
            return true;
        }

        let Some(last) = self.last_by_slot.get(self.slot_of(key)) else { return false };
        let has_read_last_change = read.is_some() && read == last.stored;
        last.number > since && !has_read_last_change
    }

    fn slot_of(&self, key: &Key) -> usize {
        self.hasher.hash_one(key) as usize % SLOTS
    }
}
