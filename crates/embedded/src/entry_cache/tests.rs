//! Tests that the cache returns only current states, and which entries it keeps.

use std::collections::HashMap;

use kvstore_types::{Revision, Timestamp};
use proptest::prelude::*;

use super::{
    write_admission::{BULK_ADMISSION_VERSION_MIN, BULK_UPDATES_PER_ADMISSION},
    *,
};
use crate::limits::{BULK_RECORD_KEYS_MIN, SMALL_VALUE_BYTES_MAX};

const CAPACITY: u64 = 4 << 20;
/// The cache cannot hold this many keys, even if they do not exist.
const OTHER_KEYS: usize = 150_000;

/// A cache in front of a map that stands for the storage engine.
struct CachedMap {
    cache: EntryCache,
    stored: HashMap<Key, Arc<CachedKeyState>>,
    latest: HashMap<Key, Arc<CachedKeyState>>,
    dirty: Vec<(Key, Arc<CachedKeyState>)>,
}

impl CachedMap {
    fn new() -> Self {
        Self {
            cache: EntryCache::new(CAPACITY, 0),
            stored: HashMap::new(),
            latest: HashMap::new(),
            dirty: Vec::new(),
        }
    }

    /// Writes one record with values of this length, or with deletes.
    fn write(&mut self, keys: &[Key], value_len: Option<usize>) {
        let record = self.cache.visible_record() + 1;
        let value = value_len.map(|length| Value::from(vec![record as u8; length]));
        let write = self.cache.begin_write(record, keys.len());
        for key in keys {
            let before = self.latest.get(key).and_then(|state| state.header());
            let header = Header {
                version: before.map_or(1, |header| header.version + 1),
                revision: Revision(record),
                created_at: Timestamp::ZERO,
                updated_at: Timestamp::ZERO,
                expires_at: None,
                value_len: value_len.unwrap_or(0) as u64,
            };
            let state = write.put(key, value.as_ref().map(|value| (header, value)));
            self.latest.insert(key.clone(), Arc::clone(&state));
            self.dirty.push((key.clone(), state));
        }
    }

    fn write_back(&mut self, count: usize) {
        for (key, state) in self.dirty.drain(..count.min(self.dirty.len())) {
            self.cache.mark_written(&key, &state);
            self.stored.insert(key, state);
        }
    }

    fn store(&mut self, keys: &[Key], value_len: usize) {
        self.write(keys, Some(value_len));
        self.write_back(usize::MAX);
    }

    /// Asserts that a read finds the latest write, and returns whether the read was a hit.
    fn read(&self, key: &Key) -> bool {
        let (found, is_hit) =
            match self.cache.find(key, Projection::Full, ReadTier::Disk).expect("a result") {
                EntryCacheLookup::Hit(state) => (state.entry, true),
                EntryCacheLookup::Miss(ticket) => {
                    let stored = self.stored.get(key).and_then(|state| state.entry.clone());
                    self.cache.fill(&ticket, key, stored.clone().map(|it| (it.header, it.value)));
                    (stored, false)
                }
            };
        let latest = self.latest.get(key).cloned().unwrap_or_default();
        assert!(found == latest.entry, "{key} is stale");
        let cached = self.cache.peek_header(key);
        assert!(!cached.is_known() || cached == CachedHeader::known(latest.header()));
        is_hit
    }

    fn uncached_count(&self, keys: &[Key]) -> usize {
        keys.iter().filter(|key| !self.cache.peek_header(key).is_known()).count()
    }

    fn fill_with_other_keys(&self) {
        for key in keys("other", OTHER_KEYS) {
            self.read(&key);
        }
    }
}

fn keys(prefix: &str, count: usize) -> Vec<Key> {
    (0..count).map(|n| Key::new(&format!("{prefix}/{n}")).expect("a key")).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn reads_are_current_and_memory_is_bounded(
        steps in prop::collection::vec((0..10, 0..4_usize, 0..7_usize), 150)
    ) {
        let lengths = [0, 100, SMALL_VALUE_BYTES_MAX, SMALL_VALUE_BYTES_MAX + 1, 500 << 10, 2 << 20];
        let mut map = CachedMap::new();
        let keys = keys("key", BULK_RECORD_KEYS_MIN);
        for (action, key, choice) in steps {
            let length = lengths.get(choice).copied();
            match action {
                0 | 1 => map.write(&keys[key..=key], length),
                2 if choice < 3 => map.write(&keys, length),
                2 => map.write_back(choice),
                3 | 4 => map.write_back(usize::MAX),
                _ => drop(map.read(&keys[key])),
            }
            prop_assert!(map.cache.bytes() <= CAPACITY);
        }
    }
}

/// If a write removed and reinserted its key, a stream of one-off writes would evict frequently
/// written keys, and their next writes would have to read from disk.
#[test]
fn one_off_writes_do_not_evict_frequently_written_keys() {
    let mut map = CachedMap::new();
    let often = keys("often", 2_000);
    for round in 0..20 {
        // Each round writes as much as the cache holds.
        for (often, once) in often.chunks(2).zip(keys(&format!("once{round}"), 1_000)) {
            assert!(round < 3 || map.uncached_count(often) == 0, "round {round}");
            map.store(often, 100);
            map.store(&[once], 4_000);
        }
    }
}

#[test]
fn bulk_load_fills_free_space_and_evicts_nothing() {
    for batch_size in [BULK_RECORD_KEYS_MIN, 1_024, 32_768] {
        for value_len in [0, 200] {
            let mut map = CachedMap::new();
            let hot = keys("hot", 100);
            hot.chunks(1).for_each(|key| map.store(key, 100));

            let load = keys("load", 65_536);
            for batch in load.chunks(batch_size) {
                map.write(batch, Some(value_len));
                assert_eq!(map.uncached_count(batch), 0, "dirty keys must be in memory");
                map.write_back(usize::MAX);
            }

            assert_eq!(map.uncached_count(&hot), 0);
            assert_eq!(map.uncached_count(&load[..5_000]), 0);
            assert_eq!(map.uncached_count(&load[60_000..]), 5_536);
            assert!(map.cache.bytes() <= CAPACITY);
        }
    }
}

#[test]
fn reads_before_write_back_make_a_key_hot() {
    for (count, length) in [(BULK_RECORD_KEYS_MIN, 100), (1, 512 << 10)] {
        let mut map = CachedMap::new();
        map.fill_with_other_keys();
        let keys = keys("key", count);
        map.write(&keys, Some(length));
        assert!(map.read(&keys[0]) && map.read(&keys[0]));
        map.write_back(usize::MAX);
        assert!(map.read(&keys[0]), "{length} bytes");
    }
}

#[test]
fn keys_that_batches_keep_updating_enter_a_full_cache() {
    let mut map = CachedMap::new();
    map.fill_with_other_keys();
    let batch = keys("batch", 200);
    (0..BULK_ADMISSION_VERSION_MIN).for_each(|_| map.store(&batch, 10));
    assert!(map.uncached_count(&batch) > 150, "a repeated load admits only a sample");
    (1..BULK_UPDATES_PER_ADMISSION).for_each(|_| map.store(&batch, 10));
    assert_eq!(map.uncached_count(&batch), 0);
}

#[test]
fn large_values_are_cached_without_evicting_small_entries() {
    for length in [SMALL_VALUE_BYTES_MAX + 1, 300 << 10, 700 << 10] {
        let mut map = CachedMap::new();
        map.fill_with_other_keys();
        let small = keys("other", OTHER_KEYS);
        let uncached = map.uncached_count(&small);
        for large in keys("large", 20).chunks(1) {
            map.store(large, length);
            assert_eq!([(); 3].map(|()| map.read(&large[0])), [false, false, true]);
            map.store(large, length + 1);
            assert!(map.read(&large[0]), "an update keeps the value in the cache");
        }
        assert_eq!(map.uncached_count(&small), uncached, "values of {length} bytes");
        assert!(map.cache.bytes() <= CAPACITY);
    }
}

#[test]
fn changes_of_one_record_become_visible_atomically() {
    let cache = EntryCache::new(CAPACITY, 0);
    let keys = keys("key", 2);
    let pending_write = cache.begin_write(1, 2);
    pending_write.put(&keys[0], None);
    assert!(
        matches!(
            cache.find(&keys[0], Projection::Full, ReadTier::Memory),
            Err(EngineError::WouldBlock)
        ),
        "the other key of the record is not cached yet"
    );
    std::thread::scope(|scope| {
        let is_hit = |key| {
            matches!(
                cache.find(key, Projection::Full, ReadTier::Disk),
                Ok(EntryCacheLookup::Hit(_))
            )
        };
        let reader = scope.spawn({
            let keys = &keys;
            move || keys.iter().all(is_hit)
        });
        pending_write.put(&keys[1], None);
        drop(pending_write);
        assert!(reader.join().unwrap(), "the reads should succeed once the write has finished");
    });
}
