//! Tracks recently changed keys, to decide whether a header that was prefetched before its batch
//! was queued is still current.
//!
//! Keys are hashed into a fixed table that holds the latest revision for each slot. A collision can
//! only make a current header look stale, in which case the header is read again. A change is never
//! missed, and recording one costs a single memory write.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use kvstore_types::{Key, Revision};

use crate::limits::RECENT_CHANGE_SLOTS;

/// The revision of the latest change to any key in each slot.
#[derive(Debug)]
pub struct RecentChanges {
    /// A slot holds 0 if none of its keys has changed since the table was created.
    slots: Vec<u64>,
    hasher: RandomState,
}

impl RecentChanges {
    pub(crate) fn new() -> Self {
        Self { slots: vec![0; RECENT_CHANGE_SLOTS], hasher: RandomState::default() }
    }

    /// Returns `true` only if the key has definitely not changed after `revision`.
    pub(crate) fn unchanged_since(&self, key: &Key, revision: Revision) -> bool {
        self.slots.get(self.slot(key)).is_some_and(|changed| *changed <= revision.0)
    }

    pub(crate) fn record(&mut self, key: &Key, revision: Revision) {
        let slot = self.slot(key);
        if let Some(changed) = self.slots.get_mut(slot) {
            *changed = revision.0.max(*changed);
        }
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "only the low bits are needed to choose a slot"
    )]
    fn slot(&self, key: &Key) -> usize {
        self.hasher.hash_one(key) as usize % RECENT_CHANGE_SLOTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_is_detected_after_many_later_changes() {
        let key = |n: usize| Key::new(&format!("k{n}")).expect("a key");
        let mut recent = RecentChanges::new();
        assert!(recent.unchanged_since(&key(0), Revision(10)));
        recent.record(&key(0), Revision(11));
        assert!(!recent.unchanged_since(&key(0), Revision(10)));
        assert!(recent.unchanged_since(&key(0), Revision(11)));
        for n in 1..=RECENT_CHANGE_SLOTS * 2 {
            recent.record(&key(n), Revision(11 + n as u64));
        }
        assert!((0..100).all(|n| !recent.unchanged_since(&key(n), Revision(10))));
    }

    #[test]
    fn false_positive_rate_is_low() {
        let key = |n: usize| Key::new(&format!("k{n}")).expect("a key");
        let mut recent = RecentChanges::new();
        let changed = RECENT_CHANGE_SLOTS / 8;
        for n in 0..changed {
            recent.record(&key(n), Revision(1 + n as u64));
        }
        let false_positives = (changed..changed + 10_000)
            .filter(|n| !recent.unchanged_since(&key(*n), Revision(0)))
            .count();
        assert!(false_positives < 2_000, "{false_positives} of 10,000 keys");
    }
}
