//! Tests reads that miss the entry cache, and measures how many bytes they load from disk.

use std::{path::Path, sync::Arc, time::Duration};

use kvstore_conformance::{START, data_dirs::config};
use kvstore_embedded::{EmbeddedConfig, Engine, ReadTier, open_embedded, open_engine};
use kvstore_storage::{ManualClock, MemoryPlan, Store};
use kvstore_types::{Consistency, Item, Key, Mutation, Projection, Ttl, WriteBatch};
use tempfile::TempDir;

const ENTRIES: u32 = 60_000;
const PER_BATCH: u32 = 2_000;
const VALUE_BYTES: usize = 1_000;
/// The on-disk size of one data block, one index partition and one filter partition.
const BYTES_PER_READ_MAX: u64 = (5 + 16 + 16) << 10;
const READS: u32 = 500;

fn key(number: u32) -> Key {
    Key::new(&format!("key-{number:08}")).expect("a key")
}

/// Returns nearly incompressible bytes.
fn value(number: u32) -> Vec<u8> {
    let mut state = u64::from(number) + 1;
    let mut next = || {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33).to_le_bytes()[0]
    };
    (0..VALUE_BYTES).map(|_| next()).collect()
}

async fn fill(dir: &Path) {
    let store =
        open_embedded(&config(dir, None), Arc::new(ManualClock::at(START))).expect("a new store");
    for first in (0..ENTRIES).step_by(usize::try_from(PER_BATCH).expect("small")) {
        // Write the keys out of order, so that SST files overlap and get compacted.
        let numbers = (first..first + PER_BATCH).map(|number| number * 7_919 % ENTRIES);
        let put = |number| Item {
            key: key(number),
            mutation: Mutation::Put { value: value(number).into(), ttl: None },
            condition: None,
        };
        store
            .write(Arc::new(WriteBatch::new(numbers.map(put).collect(), None).expect("a batch")))
            .await
            .expect("applied");
    }
    store.shutdown().await.expect("flushed");
}

fn stat(engine: &dyn Engine, name: &str) -> u64 {
    let found = engine
        .stats()
        .into_iter()
        .find(|(found, _)| *found == name)
        .expect("the gauge should exist")
        .1;
    format!("{found:.0}").parse().expect("an integer")
}

#[tokio::test(flavor = "multi_thread")]
async fn cold_read_does_not_load_the_entire_sst_index() {
    let dir = TempDir::new().expect("a directory");
    fill(dir.path()).await;
    // This block cache is too small for the index of even one SST file.
    let plan =
        MemoryPlan { block_cache: 128 << 10, entry_cache: 64 << 10, ..MemoryPlan::from_mb(64) };
    let engine = open_engine(&EmbeddedConfig { memory: plan, ..config(dir.path(), None) })
        .expect("the same store");
    let is_idle = || {
        Ok(stat(&*engine, "engine_running_compactions") == 0
            && stat(&*engine, "engine_pending_compaction_bytes") == 0)
    };
    kvstore_testkit::wait_until("compaction is idle", Duration::from_secs(30), is_idle)
        .expect("in time");

    let before = stat(&*engine, "engine_last_level_read_bytes_total");
    for read in 0..READS {
        let number = read * 104_729 % ENTRIES;
        let found = engine
            .get(&key(number), Projection::Full, START, ReadTier::Disk)
            .expect("read")
            .expect("an entry");
        assert_eq!(found.value.expect("a value"), value(number));
    }
    let bytes_per_read =
        (stat(&*engine, "engine_last_level_read_bytes_total") - before) / u64::from(READS);
    // Less than half a block per read would mean that the reads were served from memory or from SST
    // files above the last level, which this metric does not count.
    assert!(
        bytes_per_read > 2_000,
        "only {bytes_per_read} bytes per read came from the last level"
    );
    assert!(
        bytes_per_read <= BYTES_PER_READ_MAX,
        "{bytes_per_read} bytes are read for an entry of {VALUE_BYTES}"
    );
}

/// Reads the keys through `read_each`, and returns the length of each value.
async fn lengths(store: &dyn Store, keys: &[Key]) -> Vec<Option<usize>> {
    let (names, mut found) = (keys.iter().map(Key::as_str).collect::<Vec<_>>(), Vec::new());
    while found.len() < names.len() {
        let (_, rest) = names.split_at(found.len());
        let mut visit = |value: Option<&kvstore_types::ValueParts>| {
            found.push(value.map(|value| value.bytes.len()));
            true
        };
        store.read_each(rest, Consistency::Linearizable, &mut visit).await.expect("read");
    }
    found
}

/// Of every four keys, one is missing, one has expired, one has a value that is stored out of line,
/// and one has a small value. Each step starts with empty caches.
#[tokio::test(flavor = "multi_thread")]
async fn batched_lookups_find_every_kind_of_entry() {
    let (dir, clock) = (TempDir::new().expect("a directory"), Arc::new(ManualClock::at(START)));
    let open = || open_embedded(&config(dir.path(), None), clock.clone()).expect("the store");
    let numbers = || (0..100).map(|number| number * 37 % 100);
    let length = |number: u32| {
        [None, None, Some(5_000), Some(10)][number as usize % 4]
            .map(|bytes| bytes + number as usize)
    };
    let put = |number, bytes, ttl| Item {
        key: key(number),
        mutation: Mutation::Put { value: vec![0; bytes].into(), ttl },
        condition: None,
    };
    let batch = |items| Arc::new(WriteBatch::new(items, None).expect("a batch"));
    let store = open();
    let items = numbers().filter(|number| number % 4 > 0).map(|number| match length(number) {
        Some(bytes) => put(number, bytes, None),
        None => put(number, 1, Some(Ttl::from_millis(1_000).expect("a TTL"))),
    });
    store.write(batch(items.collect())).await.expect("applied");
    clock.advance(Duration::from_secs(2));
    store.shutdown().await.expect("flushed");
    drop(store);

    let keys: Vec<Key> = numbers().flat_map(|number| [key(number), key(number)]).collect();
    let expected: Vec<_> = numbers().flat_map(|number| [length(number); 2]).collect();
    for step in 0..2 {
        let store = open();
        if step == 0 {
            let entries =
                store.read_many(&keys, Consistency::Linearizable).await.expect("read").value;
            let found: Vec<_> =
                entries.into_iter().map(|entry| Some(entry?.value?.len())).collect();
            assert_eq!(found, expected);
        } else {
            assert_eq!(lengths(&*store, &keys).await, expected);
            // The missing and the expired keys are now cached, and writes must replace them.
            store.write(batch(vec![put(0, 3, None), put(1, 4, None)])).await.expect("applied");
            assert_eq!(lengths(&*store, &[key(0), key(1), key(4)]).await, [Some(3), Some(4), None]);
        }
        store.shutdown().await.expect("flushed");
    }

    let store = open();
    store
        .write(batch(numbers().map(|number| put(number, 1, None)).collect()))
        .await
        .expect("applied");
    for number in numbers() {
        let entry = store.read(&key(number), Projection::Header, Consistency::Linearizable).await;
        let existed = number < 2 || length(number).is_some();
        assert_eq!(
            entry.expect("read").expect("an entry").header.version,
            1 + u64::from(existed),
            "key {number}"
        );
    }
}
