//! Tests what the segment cache returns, what it evicts, and how much memory it needs.

use std::{collections::HashMap, ops::Range};

use proptest::prelude::*;

use super::{CacheAdmission::*, *};

const MIB: u64 = 1 << 20;

fn key(number: u32) -> Vec<u8> {
    format!("key:{number:08}").into_bytes()
}

fn put_all(cache: &SegmentCache, numbers: Range<u32>, length: usize, admission: CacheAdmission) {
    let payload = vec![1; length];
    numbers.for_each(|number| cache.put(&key(number), [&[], &payload], admission));
}

/// Reads each key, and stores it after a miss.
fn read_all(cache: &SegmentCache, numbers: Range<u32>, length: usize) {
    for number in numbers {
        if cache.get(&key(number), |_| Some(())).is_none() {
            put_all(cache, number..number + 1, length, FirstUse);
        }
    }
}

fn cached_count(cache: &SegmentCache, numbers: Range<u32>) -> usize {
    numbers.filter_map(|number| cache.peek(&key(number), |_| Some(()))).count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn hits_are_current_and_memory_is_bounded(
        steps in prop::collection::vec((0..16, 0..200_u32, 0..6_usize), 2_000)
    ) {
        let cache = SegmentCache::new(MIB);
        let mut latest = HashMap::new();
        let mut capacity = MIB;
        for (step, (action, number, choice)) in steps.into_iter().enumerate() {
            let key = key(number);
            match action {
                0 => {
                    cache.remove(&key);
                    latest.remove(&key);
                }
                1 => {
                    capacity = MIB + choice as u64 * MIB / 2;
                    (0..3).for_each(|_| cache.resize(capacity));
                }
                2..9 => {
                    let prefix = step.to_le_bytes();
                    let rest = vec![step as u8; [0, 1, 100, 4_000, 66_000, 66_000][choice]];
                    let admission = if action == 2 { IntoFreeSpace } else { FirstUse };
                    cache.put(&key, [&prefix, &rest], admission);
                    latest.insert(key, [&prefix[..], &rest].concat());
                }
                _ => {
                    let found = cache.get(&key, |payload| Some(payload.to_vec()));
                    prop_assert!(found.is_none_or(|found| latest.get(&key) == Some(&found)));
                }
            }
            prop_assert!(cache.bytes() <= capacity);
        }
    }
}

#[test]
fn record_needs_little_memory_beyond_its_key_and_payload() {
    for length in [8, 200, 2_000] {
        let cache = SegmentCache::new(MIB);
        cache.resize(4 * MIB);
        let record_bytes = key(0).len() + length;
        let count = (12 * MIB) as usize / (record_bytes + 30);
        put_all(&cache, 0..count as u32, length, FirstUse);

        assert!(cache.bytes() <= 4 * MIB);
        let overhead =
            cache.bytes() as usize / cached_count(&cache, 0..count as u32) - record_bytes;
        assert!(overhead <= 34, "{overhead} bytes for payloads of {length}");

        // The capacity is rounded down to whole segments, of which the newest may be almost empty.
        let usable_segments = (4 * MIB / u64::from(ring::SEGMENT_BYTES)) - 2;
        assert!(cache.bytes() > usable_segments * (250 << 10), "only {} bytes", cache.bytes());
    }
}

#[test]
fn shrinking_frees_memory_and_keeps_the_keys_in_use() {
    for passes in [1, 2] {
        let cache = SegmentCache::new(2 * MIB);
        cache.resize(16 * MIB);
        (0..passes).for_each(|_| read_all(&cache, 0..60_000, 200));
        (0..2).for_each(|_| read_all(&cache, 0..3_000, 200));
        assert_eq!(cached_count(&cache, 0..60_000), 60_000);

        cache.resize(4 * MIB);
        assert!(cache.bytes() <= 4 * MIB);
        assert_eq!(cached_count(&cache, 0..3_000), 3_000, "after {passes} passes");
    }
}

#[test]
fn new_working_set_replaces_the_old_one_whatever_their_sizes() {
    for (old_length, new_length) in [(200, 200), (20, 5_000), (5_000, 20)] {
        let cache = SegmentCache::new(MIB);
        cache.resize(4 * MIB);
        let count = |length: usize| (3 * MIB as usize / (length + 50)) as u32;
        (0..3).for_each(|_| read_all(&cache, 0..count(old_length), old_length));

        let new = 1_000_000..1_000_000 + count(new_length);
        // The old records have four chances, and each pass cleans their segments at least once.
        (0..5).for_each(|_| read_all(&cache, new.clone(), new_length));
        assert_eq!(cached_count(&cache, new.clone()), new.len(), "{new_length} bytes");
    }
}

#[test]
fn replaced_records_neither_grow_the_cache_nor_evict_others() {
    let cache = SegmentCache::new(MIB);
    cache.resize(64 * MIB);
    put_all(&cache, 0..2_000, 200, FirstUse);

    (0..20_000).for_each(|step| put_all(&cache, 0..1, 1_000 + step % 2, FirstUse));
    assert_eq!(cached_count(&cache, 0..2_000), 2_000);
    assert!(cache.bytes() < MIB, "{} bytes", cache.bytes());
}

#[test]
fn free_space_ends_at_the_own_share() {
    let cache = SegmentCache::new(2 * MIB);
    cache.resize(16 * MIB);
    put_all(&cache, 0..1_000, 200, FirstUse);
    put_all(&cache, 1_000..50_000, 200, IntoFreeSpace);
    let cached = cached_count(&cache, 0..50_000);
    assert!(cached > 3_000);

    cache.resize(2 * MIB);
    assert_eq!(cached_count(&cache, 0..1_000), 1_000);
    assert_eq!(cached_count(&cache, 0..50_000), cached);
}

#[test]
fn cache_shrinks_to_a_quarter_of_its_share_and_a_load_still_evicts_nothing() {
    let cache = SegmentCache::new(2 * MIB);
    put_all(&cache, 0..50_000, 200, FirstUse);

    (0..3).for_each(|_| cache.resize(0));
    assert!((1..=MIB / 2).contains(&cache.bytes()), "{} bytes", cache.bytes());

    let kept = cached_count(&cache, 0..50_000);
    put_all(&cache, 50_000..100_000, 200, IntoFreeSpace);
    assert_eq!(cached_count(&cache, 0..50_000), kept);
}
