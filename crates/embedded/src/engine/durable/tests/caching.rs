//! Tests what the entry cache and write-back save, and that reads cannot observe them.

use std::sync::atomic::AtomicBool;

use kvstore_storage::{Budget, MemoryPlan};
use kvstore_types::{Item, Mutation};

use super::{
    queued_groups::{START, open, test_key},
    *,
};
use crate::{limits::LOG_BYTES_MAX, tables::stored_meta::last_flushed_record};

pub(super) fn put_all(engine: &RocksEngine, keys: &[Key], value: Vec<u8>) {
    let mutation = Mutation::Put { value: value.into(), ttl: None };
    let item = |key: &Key| Item { key: key.clone(), mutation: mutation.clone(), condition: None };
    let batch = WriteBatch::new(keys.iter().map(item).collect(), None).expect("a batch");
    let outcomes = engine.apply(&[PreparedWrite::new(batch.into(), None)], START);
    assert!(matches!(outcomes.as_deref(), Ok([Ok(Outcome::Applied(_))])), "{outcomes:?}");
}

pub(super) fn test_keys(numbers: std::ops::Range<u64>) -> Vec<Key> {
    numbers.map(test_key).collect()
}

#[test]
fn reads_of_several_keys_do_not_cause_write_back() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    engine.context.signal.stop();
    let database = engine.database.load();
    for (count, length) in [(2, 10), (1_000, 10), (10, 5_000), (4, 100_000)] {
        let keys = test_keys(0..count);
        put_all(&engine, &keys, vec![0; length]);
        engine.flush().expect("a flush");
        let written_back = database.dirty.written_back();
        for round in 1..3 {
            put_all(&engine, &keys[..keys.len() / 2], vec![round; length]);
            let found = engine.get_many(&keys, START).expect("entries").value;
            for (index, entry) in found.into_iter().enumerate() {
                let byte = if index < keys.len() / 2 { round } else { 0 };
                assert!(entry.and_then(|entry| entry.value) == Some(vec![byte; length].into()));
            }
        }
        assert_eq!(database.dirty.written_back(), written_back, "{count} keys");
    }
}

#[test]
fn reads_of_several_keys_see_whole_batches_in_order() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let mut config = EmbeddedConfig::new(dir.path());
    // Entries are evicted and written back all the time.
    config.memory =
        MemoryPlan { entry_cache: 256 << 10, block_cache: 1 << 20, spare: 0, ..config.memory };
    let engine = RocksEngine::open(&config).expect("a store");
    let keys = test_keys(0..100);
    let is_done = AtomicBool::new(false);
    let read_until_done = |tier| {
        let mut last = None;
        while !is_done.load(Ordering::Acquire) {
            let keys = [&keys[19], &keys[0], &keys[18], &keys[1]].map(Key::clone);
            let found = match tier {
                ReadTier::Disk => engine.get_many(&keys, START),
                _ => engine.get_many_from_memory(&keys, START, tier),
            };
            if !matches!(found, Err(EngineError::WouldBlock)) {
                let entries = found.expect("entries").value.into_iter();
                let seen: Vec<_> = entries.map(|entry| Some(entry?.header.revision)).collect();
                assert!(seen == [seen[0]; 4] && seen[0] >= last, "{tier:?}: {last:?}, {seen:?}");
                last = seen[0];
            }
        }
    };
    for tier in [ReadTier::Cache, ReadTier::Memory, ReadTier::Disk] {
        is_done.store(false, Ordering::Release);
        std::thread::scope(|scope| {
            scope.spawn(|| read_until_done(tier));
            let writer = scope.spawn(|| {
                for round in 0..300 {
                    let length =
                        if round % 30 == 0 { 70_000 } else { [10, 2_000, 5_000][round % 3] };
                    put_all(&engine, &keys[..[20, 100][round % 2]], vec![1; length]);
                }
            });
            let written = writer.join();
            is_done.store(true, Ordering::Release);
            written.expect("the writes should succeed");
        });
    }
}

#[test]
fn repeatedly_read_value_is_served_without_a_copy() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    let mut numbers = 0..;
    for length in [(64 << 10) + 1, 1_000_000, 10_000_000] {
        for is_multi_key in [false, true] {
            let keys: Vec<_> = numbers.by_ref().take(2).map(test_key).collect();
            let read = |tier| {
                let entry = match (is_multi_key, tier) {
                    (false, _) => engine.get(&keys[1], Projection::Full, START, tier),
                    (true, ReadTier::Disk) => {
                        engine.get_many(&keys, START).map(|mut read| read.value.remove(1))
                    }
                    (true, _) => engine
                        .get_many_from_memory(&keys, START, tier)
                        .map(|mut read| read.value.remove(1)),
                };
                entry.expect("the tier should have it").and_then(|it| it.value).expect("a value")
            };
            put_all(&engine, &keys[..1], vec![]);
            for (byte, cold_reads) in [(1, 2), (2, 0)] {
                put_all(&engine, &keys[1..], vec![byte; length]);
                engine.flush().expect("a flush");
                (0..cold_reads).for_each(|_| drop(read(ReadTier::Disk)));
                let value = read(ReadTier::Cache);
                assert!(value == vec![byte; length]);
                assert_eq!(value.as_ptr(), read(ReadTier::Disk).as_ptr());
            }
        }
    }
}

#[test]
fn concurrent_readers_of_a_cached_value_reserve_it_once() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let budget = Budget::new(48 << 20);
    let config = EmbeddedConfig { budget: budget.clone(), ..EmbeddedConfig::new(dir.path()) };
    let engine = RocksEngine::open(&config).expect("a store");
    let read =
        |_| engine.get(&test_key(0), Projection::Full, START, ReadTier::Disk).expect("memory");
    let mut readers = Vec::new();
    for versions in 1..=2 {
        put_all(&engine, &[test_key(0)], vec![1; 10 << 20]);
        engine.flush().expect("a flush");
        (0..2).map(read).for_each(drop);
        readers.extend((0..50).map(read));
        readers.truncate(versions);
        assert_eq!(budget.used() >> 20, 10 * versions as u64);
    }
    drop(readers);
    assert_eq!(budget.used(), 0);
}

#[test]
fn bulk_load_into_a_new_store_is_cached() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    let keys = test_keys(0..1_000);
    keys.chunks(100).for_each(|keys| put_all(&engine, keys, vec![1; 100]));
    engine.flush().expect("a flush");

    for key in &keys {
        let found = engine.get(key, Projection::Full, START, ReadTier::Cache).expect("a hit");
        assert_eq!(found.and_then(|entry| entry.value), Some(vec![1; 100].into()));
    }
}

#[test]
fn entries_borrow_unused_memory_and_return_it_to_requests() {
    const MIB: u64 = 1 << 20;
    let dir = tempfile::TempDir::new().expect("a directory");
    let memory = MemoryPlan { spare: 32 * MIB, usable: 64 * MIB, ..MemoryPlan::from_mb(64) };
    let requests = Budget::new(memory.in_flight);
    let budget = requests.sub_budget(memory.responses);
    let engine =
        RocksEngine::open(&EmbeddedConfig { memory, budget, ..EmbeddedConfig::new(dir.path()) });
    let engine = engine.expect("a store");

    let keys = test_keys(0..20_000);
    keys.chunks(500).for_each(|keys| put_all(&engine, keys, vec![1; 4_000]));
    engine.flush().expect("a flush");

    let database = engine.database.load();
    let cached_mib = || database.cached.cache().bytes() / MIB;
    let wait_until = |what, condition: &dyn Fn() -> bool| {
        kvstore_testkit::wait_until(what, Duration::from_secs(60), || Ok(condition()))
            .expect("in time");
    };
    for _ in 0..2 {
        wait_until("reads fill the borrowed memory", &|| {
            keys.chunks(100)
                .for_each(|keys| engine.warm_cache(keys, Projection::Full).expect("a read"));
            cached_mib() > 48
        });
        assert!(cached_mib() < memory.shared_bytes(0) / MIB);

        let _upload = requests.reserve(memory.in_flight).expect("memory");
        wait_until("the memory is returned", &|| cached_mib() < 32);
    }
}

/// These updates never fill a write buffer.
#[test]
#[expect(clippy::disallowed_methods, reason = "nothing announces the end of a flush")]
fn updates_of_few_keys_are_flushed_within_the_replay_limit() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    let database = engine.database.load();
    let keys = test_keys(0..50);
    for limits in 1..=2 {
        let start = database.applied.tip().record.number;
        while database.log.stats().written_bytes() < limits * LOG_BYTES_MAX {
            put_all(&engine, &keys, vec![1; 4_000]);
        }
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        while last_flushed_record(database.storage()).expect("a record").number <= start {
            assert!(std::time::Instant::now() < deadline, "no flush after record {start}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
