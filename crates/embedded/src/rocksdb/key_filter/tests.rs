//! Tests that the filter never hides a key, and when it is built.

use std::{
    hash::BuildHasher,
    ops::Range,
    time::{Duration, Instant},
};

use kvstore_types::{Item, Key, Mutation, Projection, Timestamp, WriteBatch};

use super::*;
use crate::{
    config::EmbeddedConfig,
    engine::{Engine, PreparedWrite},
    read_tier::ReadTier,
    rocksdb::RocksEngine,
};

const NOW: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);

/// Returns keys in scattered order, so that they land on both sides of a running scan.
fn key(number: u64) -> Key {
    Key::new(&format!("{:016x}", number.reverse_bits())).expect("a key")
}

/// Puts incompressible values of `length` bytes, or deletes the keys.
fn write(engine: &RocksEngine, numbers: Range<u64>, length: Option<u64>) {
    let hasher = foldhash::quality::FixedState::default();
    let item = |number| {
        let mutation = length.map_or(Mutation::Delete, |length| {
            let bytes = (0..length / 8).flat_map(|at| hasher.hash_one((number, at)).to_le_bytes());
            Mutation::Put { value: bytes.collect::<Vec<_>>().into(), ttl: None }
        });
        Item { key: key(number), mutation, condition: None }
    };
    let batch = WriteBatch::new(numbers.map(item).collect(), None).expect("a batch");
    let headers = engine.prefetch(&batch, ReadTier::Disk).expect("headers");
    engine.apply(&[PreparedWrite::new(batch.into(), Some(headers))], NOW).expect("a commit");
    // Each call waits only briefly for the background thread.
    assert!((0..60).any(|_| engine.database.load().try_write_back()));
}

fn version(engine: &RocksEngine, number: u64) -> Option<u64> {
    let entry = engine.get(&key(number), Projection::Header, NOW, ReadTier::Disk);
    entry.expect("a result").map(|entry| entry.header.version)
}

#[test]
fn keys_written_before_during_and_after_a_scan_keep_their_versions() {
    let dir = tempfile::TempDir::new().unwrap();
    let engine = RocksEngine::open(&EmbeddedConfig::new(dir.path())).unwrap();
    let database = engine.database.load_full();
    let storage = database.storage();
    // The scan needs several steps.
    let mut count = 3_000;
    write(&engine, 0..count, Some(3_000));
    engine.flush().unwrap();
    for _ in 0..10 {
        std::thread::scope(|scope| {
            let scan = scope.spawn(|| {
                storage
                    .key_filter
                    .rebuild(&storage.db, 1 << 20, &StopSignal::default())
                    .expect("intact")
            });
            for is_last in std::iter::repeat_with(|| scan.is_finished()) {
                write(&engine, count..count + 100, Some(8));
                write(&engine, count..count + 100, Some(8));
                count += 100;
                if is_last {
                    break;
                }
            }
        });
        let excluded = |numbers: Range<u64>| {
            numbers.filter(|number| storage.key_filter.excludes(key(*number).as_bytes())).count()
        };
        assert_eq!(excluded(0..count), 0);
        assert!(excluded(count..count + 1_000) > 900);
    }
    assert!((3_000..count).all(|number| version(&engine, number) == Some(2)));
}

#[test]
fn snapshot_keeps_keys_that_a_new_filter_lacks() {
    let dir = tempfile::TempDir::new().unwrap();
    let engine = RocksEngine::open(&EmbeddedConfig::new(dir.path())).unwrap();
    write(&engine, 0..2, Some(8));
    let snapshot = engine.snapshot(NOW).unwrap().unwrap();
    write(&engine, 0..2, None);
    let database = engine.database.load();
    let storage = database.storage();
    storage.key_filter.rebuild(&storage.db, 1_024, &StopSignal::default()).expect("intact");
    assert!(storage.key_filter.excludes(key(0).as_bytes()));
    for keys in [&[key(0)][..], &[key(0), key(1)]] {
        assert!(snapshot.get_many(keys, keys.len()).unwrap().value.iter().all(Option::is_some));
    }
}

#[test]
fn misses_build_the_filter_after_a_restart_unless_a_file_is_corrupt() {
    for is_corrupt in [false, true] {
        let dir = tempfile::TempDir::new().unwrap();
        let config = EmbeddedConfig::new(dir.path());
        let engine = RocksEngine::open(&config).unwrap();
        write(&engine, 0..2_000, Some(3_000));
        engine.flush().unwrap();
        let db = Arc::clone(&engine.database.load().storage().db);
        let largest = db.live_files().unwrap().into_iter().max_by_key(|file| file.size).unwrap();
        let path = format!("{}{}", db.path().display(), largest.name);
        drop((db, engine));
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[largest.size / 2] ^= u8::from(is_corrupt);
        std::fs::write(&path, bytes).unwrap();

        let engine = RocksEngine::open(&config).unwrap();
        let database = engine.database.load();
        let filter = &database.storage().key_filter;
        assert_eq!(filter.bytes(), 0);
        filter.misses.store(KEY_FILTER_MISSES_MIN - 1, Ordering::Relaxed);
        let missing = Key::new("missing").unwrap();
        assert_eq!(engine.get(&missing, Projection::Full, NOW, ReadTier::Disk).unwrap(), None);
        let deadline = Instant::now() + Duration::from_secs(30);
        while filter.misses.load(Ordering::Relaxed) > 0 {
            assert!(Instant::now() < deadline, "no scan has ended");
            StopSignal::default().wait(Duration::from_millis(10));
        }
        assert_eq!(filter.bytes() == 0, is_corrupt);
        assert_eq!(filter.excludes(missing.as_bytes()), !is_corrupt);
        assert!((0..2_000).all(|number| !filter.excludes(key(number).as_bytes())));
    }
}

#[test]
fn false_positives_grow_gradually() {
    let bloom = BloomFilter::new(40_000);
    bloom.is_complete.store(true, Ordering::Relaxed);
    let name = |number: u64| format!("key:{number:012}").into_bytes();
    for (keys, percent_max) in [(20_000, 2), (40_000, 6), (120_000, 37)] {
        (0..keys).for_each(|number| bloom.insert(&name(number)));
        let passed = (keys..keys + 10_000).filter(|number| !bloom.excludes(&name(*number))).count();
        assert!(passed < percent_max * 100, "{passed} of 10,000 passed {keys} keys");
    }
}

#[test]
fn filter_is_replaced_only_by_a_much_better_one() {
    for (case, live_millions, mib_max, current_millions, expected) in [
        ("there is no filter", 50, 24, None, true),
        ("any filter would be full", 200, 24, None, false),
        ("the filter is sparse", 1, 1_000, Some(20), false),
        ("the store has grown", 30, 1_000, Some(30), true),
        ("the filter cannot grow", 60, 24, Some(60), false),
        ("most keys were deleted", 10, 24, Some(30), true),
    ] {
        let wanted = FilterSize::for_keys(live_millions * 1_000_000, mib_max << 20);
        let current = current_millions
            .map(|millions| FilterSize { keys: millions * 1_000_000, bytes: 24 << 20 });
        assert_eq!(wanted.improves_on(current), expected, "{case}");
        assert!(wanted.bytes <= mib_max << 20);
    }
}
