//! The keys that clients may have cached, each with its readers and the time at which it expires.
//!
//! A connection that closes stays in the lists of readers, because removing it from many keys would
//! delay other connections. It is removed with the key, or when a list has to grow.

use std::{cmp::Ordering, collections::BTreeSet};

use bytes::Bytes;
use foldhash::fast::RandomState;
use kvstore_service::{Budget, Reservation};
use kvstore_types::{Key, Revision, Timestamp};
use lru::LruCache;

/// The approximate memory of a key in addition to its text, and of a reader in addition to its name.
const KEY_OVERHEAD_BYTES: usize = 256;
const READER_OVERHEAD_BYTES: usize = 96;

/// Identifies a connection from `CLIENT TRACKING ON` until it stops tracking.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TrackerId(pub(super) u64);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reader {
    pub(super) id: TrackerId,
    /// The name under which it has read the key. Several databases can name the same key.
    pub(super) name: Bytes,
    /// The revision that its first read has found, unless the key was missing.
    pub(super) revision: Option<Revision>,
    /// Whether a broadcast reports the changes, so that this reader only needs the deadline.
    pub(super) gets_broadcast: bool,
}

impl Reader {
    fn order(&self, other: &Self) -> Ordering {
        self.id.cmp(&other.id).then_with(|| self.name.cmp(&other.name))
    }
}

struct TrackedKey {
    /// These are sorted.
    readers: Vec<Reader>,
    /// The earliest time at which the key or one of its fields expires.
    deadline: Option<Timestamp>,
}

pub(super) struct TrackedKeys {
    keys: LruCache<Key, TrackedKey, RandomState>,
    deadlines: BTreeSet<(Timestamp, Key)>,
    reader_count: usize,
    memory: Reservation,
}

/// The outcome of [`TrackedKeys::add_reader`].
pub(super) enum Addition {
    Added,
    AlreadyPresent,
    NoMemory,
}

impl TrackedKeys {
    pub(super) fn new(budget: &Budget) -> Self {
        Self {
            keys: LruCache::unbounded_with_hasher(RandomState::default()),
            deadlines: BTreeSet::new(),
            reader_count: 0,
            memory: budget.empty_reservation(),
        }
    }

    pub(super) fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub(super) const fn reader_count(&self) -> usize {
        self.reader_count
    }

    pub(super) fn has_reader(&self, key: &Key, id: TrackerId) -> bool {
        let Some(tracked) = self.keys.peek(key) else { return false };
        tracked.readers.binary_search_by_key(&id, |reader| reader.id).is_ok()
    }

    /// Adds a reader, and makes its key the most recently used one. `is_tracking` tells the
    /// connections that still track keys from those that may be removed.
    pub(super) fn add_reader(
        &mut self,
        key: &Key,
        reader: Reader,
        is_tracking: impl Fn(TrackerId) -> bool,
    ) -> Addition {
        let (is_new_key, is_list_full) = match self.keys.get(key) {
            Some(tracked)
                if tracked.readers.binary_search_by(|other| other.order(&reader)).is_ok() =>
            {
                return Addition::AlreadyPresent;
            }
            Some(tracked) => (false, tracked.readers.len() == tracked.readers.capacity()),
            None => (true, false),
        };

        let new_key_bytes = if is_new_key { key_bytes(key) } else { 0 };
        if !self.memory.grow(new_key_bytes + reader_bytes(&reader)) {
            return Addition::NoMemory;
        }

        let empty = || TrackedKey { readers: Vec::with_capacity(1), deadline: None };
        let readers = &mut self.keys.get_or_insert_mut(key.clone(), empty).readers;
        let position = readers.partition_point(|other| other.order(&reader).is_lt());
        readers.insert(position, reader);
        self.reader_count += 1;

        if is_list_full {
            self.remove_readers(key, |reader| !is_tracking(reader.id));
        }
        Addition::Added
    }

    /// Makes a tracked key expire no later than `deadline`.
    pub(super) fn expire_by(&mut self, key: &Key, deadline: Timestamp) {
        let Some(tracked) = self.keys.peek_mut(key) else { return };
        if tracked.deadline.is_some_and(|current| current <= deadline) {
            return;
        }

        if let Some(later) = tracked.deadline.replace(deadline) {
            self.deadlines.remove(&(later, key.clone()));
        }
        self.deadlines.insert((deadline, key.clone()));
    }

    /// Removes and returns the selected readers of a key. The key is removed with its last reader.
    pub(super) fn remove_readers(
        &mut self,
        key: &Key,
        mut is_selected: impl FnMut(&Reader) -> bool,
    ) -> Vec<Reader> {
        let Some(tracked) = self.keys.peek_mut(key) else { return Vec::new() };
        let removed: Vec<Reader> =
            tracked.readers.extract_if(.., |reader| is_selected(reader)).collect();
        tracked.readers.shrink_to(2 * tracked.readers.len());

        self.reader_count -= removed.len();
        let mut freed_bytes: u64 = removed.iter().map(reader_bytes).sum();

        if tracked.readers.is_empty() {
            if let Some(deadline) = tracked.deadline {
                self.deadlines.remove(&(deadline, key.clone()));
            }
            self.keys.pop(key);
            freed_bytes += key_bytes(key);
        }

        // Shrinking cannot fail.
        let _ = self.memory.resize(self.memory.bytes() - freed_bytes);
        removed
    }

    pub(super) fn least_recently_read(&self) -> Option<Key> {
        self.keys.peek_lru().map(|(key, _)| key.clone())
    }

    /// Returns a key whose deadline has passed.
    pub(super) fn expired(&self, now: Timestamp) -> Option<Key> {
        let (deadline, key) = self.deadlines.first()?;
        (*deadline <= now).then(|| key.clone())
    }
}

fn key_bytes(key: &Key) -> u64 {
    (KEY_OVERHEAD_BYTES + key.as_bytes().len()) as u64
}

const fn reader_bytes(reader: &Reader) -> u64 {
    (READER_OVERHEAD_BYTES + reader.name.len()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(id: u64) -> Reader {
        Reader { id: TrackerId(id), name: "a".into(), revision: None, gets_broadcast: false }
    }

    #[test]
    fn closed_connections_do_not_accumulate_on_a_key_that_never_changes() {
        let key = Key::new("a").unwrap();
        let mut keys = TrackedKeys::new(&Budget::default());
        for id in 0..1_000 {
            keys.add_reader(&key, reader(id), |other| other.0 == id);
        }
        assert!(keys.reader_count() <= 8, "{}", keys.reader_count());
        assert!(keys.has_reader(&key, TrackerId(999)));
    }

    #[test]
    fn key_expires_at_its_earliest_deadline_and_leaves_nothing_behind() {
        let key = Key::new("a").unwrap();
        let budget = Budget::default();
        let mut keys = TrackedKeys::new(&budget);
        keys.add_reader(&key, reader(1), |_| true);
        for micros in [20, 10, 30] {
            keys.expire_by(&key, Timestamp::from_micros(micros));
        }
        assert_eq!(keys.expired(Timestamp::from_micros(9)), None);
        assert_eq!(keys.expired(Timestamp::from_micros(10)), Some(key.clone()));

        assert_eq!(keys.remove_readers(&key, |_| true), [reader(1)]);
        assert_eq!(keys.expired(Timestamp::from_micros(99)), None);
        assert_eq!((keys.key_count(), budget.used()), (0, 0));
    }
}
