//! Tests that write buffer memory is bounded and that no write waits for it forever.

use std::sync::Arc;

use kvstore_conformance::{START, data_dirs::config};
use kvstore_embedded::{EmbeddedConfig, open_embedded};
use kvstore_storage::{ManualClock, MemoryPlan};
use kvstore_types::{IdempotencyKey, Item, Key, Mutation, Ttl, WriteBatch};
use tempfile::TempDir;

/// Returns a batch that writes to every column family, with inline values, out-of-line values, TTLs
/// and an idempotency key.
fn batch(number: usize) -> WriteBatch {
    let small = (0..60).map(|item| (item, 4_000));
    let large = (60..64).map(|item| (item, 5_000 + (number * 7_919 + item * 104_729) % 395_000));
    let items = small.chain(large).map(|(item, bytes)| Item {
        key: Key::new(&format!("{number:06}-{item}")).expect("a key"),
        mutation: Mutation::Put {
            value: vec![b'v'; bytes].into(),
            ttl: Some(Ttl::from_seconds(86_400).expect("a TTL")),
        },
        condition: None,
    });
    let request = IdempotencyKey::new(&format!("request-{number}")).expect("a key");
    WriteBatch::new(items.collect(), Some(request)).expect("a batch")
}

/// RocksDB's own stall would hang here. It waits for memory to be freed, but nothing is flushed
/// because no single column family exceeds its limit.
#[tokio::test(flavor = "multi_thread")]
async fn writes_to_all_column_families_do_not_hang_with_little_memory() {
    const BATCHES: usize = 200;
    let dir = TempDir::new().expect("a directory");
    // This is below any configurable size, so that the shared limit is reached before any
    // per-column-family limit.
    let memory = MemoryPlan { write_buffers: 4 << 20, ..MemoryPlan::from_mb(64) };
    let config = EmbeddedConfig { memory, ..config(dir.path(), None) };
    let store = open_embedded(&config, Arc::new(ManualClock::at(START))).expect("a new store");
    let mut failure = None;
    for number in 0..BATCHES {
        // A stalled write fails after 30 seconds, so this cannot hang.
        failure = store.write(Arc::new(batch(number))).await.err().map(|error| (number, error));
        if failure.is_some() {
            break;
        }
    }
    let stopped = store.shutdown().await;
    assert!(failure.is_none(), "batch {failure:?}");
    stopped.expect("flushed");
}
