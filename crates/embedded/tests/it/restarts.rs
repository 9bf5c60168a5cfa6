//! Tests the revisions with which a single node continues after startup, with clocks of all kinds.

use std::{path::Path, sync::Arc};

use kvstore_conformance::{START, data_dirs::config};
use kvstore_embedded::open_embedded;
use kvstore_storage::ManualClock;
use kvstore_types::{Item, Key, Mutation, Timestamp, WriteBatch};
use tempfile::TempDir;

/// Starts the store at this time, and returns its revision then and after each of two writes.
async fn start_and_write(dir: &Path, now: Timestamp) -> [u64; 3] {
    let store = open_embedded(&config(dir, None), Arc::new(ManualClock::at(now))).expect("a store");
    let mut revisions = [store.applied_revision().0; 3];

    // A write without an effect must not use up the jump.
    store.write(batch("missing", Mutation::Delete)).await.expect("a write");
    assert_eq!(store.applied_revision().0, revisions[0]);

    for revision in &mut revisions[1..] {
        store
            .write(batch("k", Mutation::Put { value: "v".into(), ttl: None }))
            .await
            .expect("a write");
        *revision = store.applied_revision().0;
    }
    store.shutdown().await.expect("a shutdown");
    revisions
}

fn batch(key: &str, mutation: Mutation) -> Arc<WriteBatch> {
    let item = Item { key: Key::new(key).expect("a key"), mutation, condition: None };
    Arc::new(WriteBatch::one(item, None))
}

fn copy_of(dir: &Path) -> TempDir {
    let copy = TempDir::new().expect("a directory");
    let mut command = std::process::Command::new("cp");
    assert!(command.arg("-aT").arg(dir).arg(copy.path()).status().expect("cp").success());
    copy
}

#[tokio::test(flavor = "multi_thread")]
async fn first_write_after_a_start_jumps_to_the_time() {
    let dir = TempDir::new().expect("a directory");
    let [.., last] = start_and_write(dir.path(), START).await;

    let later = START.plus_seconds(60);
    let time = later.as_micros().cast_unsigned();
    assert_eq!(start_and_write(copy_of(dir.path()).path(), later).await, [last, time, time + 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_start_with_the_same_wrong_clock_get_different_revisions() {
    let dir = TempDir::new().expect("a directory");
    let [.., last] = start_and_write(dir.path(), START).await;

    let hour_earlier = START.as_micros() - 3_600_000_000;
    for micros in [30_000_000, hour_earlier, START.as_micros()] {
        let mut firsts = Vec::new();
        for _ in 0..3 {
            let copy = copy_of(dir.path());
            let [started, first, second] =
                start_and_write(copy.path(), Timestamp::from_micros(micros)).await;
            assert_eq!((started, second), (last, first + 1), "at {micros}");
            assert!((last + 1..last + (1 << 32)).contains(&first), "{first} at {micros}");
            firsts.push(first);
        }
        assert_ne!(firsts, [firsts[0]; 3], "at {micros}");
    }
}
