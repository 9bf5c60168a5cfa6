//! Memory for writes: it is bounded, and no write waits for ever for its share.

use std::sync::Arc;

use kvstore_conformance::{START, data_dirs::config};
use kvstore_embedded::{EmbeddedConfig, open_embedded};
use kvstore_storage::{ManualClock, MemoryPlan};
use kvstore_types::{IdempotencyKey, Item, Key, Mutation, Ttl, WriteBatch};
use tempfile::TempDir;

/// A batch that feeds every column family: values that lie in their records and such that lie apart, times to live, a request's key.
fn batch(number: usize) -> WriteBatch {
    let small = (0..60).map(|item| (item, 4_000));
    let large = (60..64).map(|item| (item, 5_000 + (number * 7_919 + item * 104_729) % 395_000));
    let items = small.chain(large).map(|(item, bytes)| Item {
        key: Key::new(&format!("{number:06}-{item}")).expect("a key"),
        mutation: Mutation::Put {
            value: vec![b'v'; bytes].into(),
            ttl: Some(Ttl::from_seconds(86_400).expect("a time to live")),
        },
        condition: None,
    });
    let request = IdempotencyKey::new(&format!("request-{number}")).expect("a key");
    WriteBatch::new(items.collect(), Some(request)).expect("a batch")
}

/// RocksDB stalled the writer until memory was freed, and nothing was flushed, since no family alone was over its limit: all writes
/// hung for ever.
#[tokio::test(flavor = "multi_thread")]
async fn writes_to_all_column_families_do_not_hang_with_little_memory() {
    const BATCHES: usize = 200;
    let dir = TempDir::new().expect("a directory");
    // Less than any setting gives, so that the limit of all is met before that of each.
    let memory = MemoryPlan { write_buffers: 4 << 20, ..MemoryPlan::from_mb(64) };
    let config = EmbeddedConfig { memory, ..config(dir.path(), None) };
    let store = open_embedded(&config, Arc::new(ManualClock::at(START))).expect("a new store");
    let mut failure = None;
    for number in 0..BATCHES {
        // The store waits for half a minute, and no longer.
        failure = store.write(Arc::new(batch(number))).await.err().map(|error| (number, error));
        if failure.is_some() {
            break;
        }
    }
    let stopped = store.shutdown().await;
    assert!(failure.is_none(), "batch {failure:?}");
    stopped.expect("flushed");
}
