//! Tests that installing a Raft snapshot replaces the contents and the cache atomically.

use std::sync::atomic::{AtomicBool, Ordering};

use kvstore_types::{Condition, Item, Kind, Mutation};

use super::{
    queued_groups::{START, open, test_key},
    *,
};

fn item(key: u64, value: Option<u8>) -> Item {
    let mutation = value
        .map_or(Mutation::Delete, |value| Mutation::Put { value: vec![value].into(), ttl: None });
    Item { key: test_key(key), mutation, condition: None }
}

fn write(engine: &RocksEngine, items: Vec<Item>) {
    let batch = Arc::new(WriteBatch::new(items, None).expect("a batch"));
    let outcomes = engine
        .apply(&[PreparedWrite::new(batch, None)], START)
        .expect("the write should be logged");
    assert!(matches!(outcomes[..], [Ok(Outcome::Applied(_))]), "{outcomes:?}");
}

fn value(engine: &RocksEngine, key: u64) -> Option<u8> {
    engine
        .get(&test_key(key), Projection::Full, START, ReadTier::Disk)
        .expect("readable")?
        .value?
        .first()
        .copied()
}

fn checkpoint(engine: &RocksEngine, dir: &Path) -> PathBuf {
    let path = dir.join("copy");
    engine.checkpoint(&path).expect("a checkpoint");
    path
}

#[test]
fn install_invalidates_cache_and_prefetched_headers() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    write(&engine, vec![item(0, Some(1))]);
    let (snapshot, position) = (checkpoint(&engine, dir.path()), engine.position());
    write(&engine, vec![item(0, None), item(1, Some(2))]);
    let group = [item(1, Some(3)), Item { condition: Some(Condition::Absent), ..item(0, Some(3)) }]
        .map(|item| {
            let batch = Arc::new(WriteBatch::one(item, None));
            PreparedWrite {
                class: kvstore_storage::SpaceClass::Ordinary,
                headers: Some(engine.prefetch(&batch, ReadTier::Disk).expect("headers")),
                batch,
            }
        });
    engine.install(&snapshot).expect("the snapshot should install");
    assert_eq!(
        (value(&engine, 0), value(&engine, 1), engine.position()),
        (Some(1), None, position)
    );
    let outcomes = engine.apply(&group, START).expect("the write should be logged");
    assert!(
        matches!(&outcomes[0], Ok(Outcome::Applied(applied)) if applied.items[0].kind == Kind::Created),
        "{outcomes:?}"
    );
    assert_eq!(value(&engine, 0), Some(1), "the key is in the snapshot, so the condition fails");
    drop(engine);
    assert!(!dir.path().join("db-000001").exists(), "the replaced database should be deleted");
}

#[test]
fn invalid_snapshot_leaves_the_store_unchanged() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    write(&engine, vec![item(0, Some(1))]);
    let snapshot = checkpoint(&engine, dir.path());
    std::fs::remove_file(snapshot.join("CURRENT")).expect("removed");
    assert!(
        matches!(engine.install(&snapshot), Err(EngineError::Corrupt(_))),
        "the snapshot must not be mistaken for an empty database"
    );
    write(&engine, vec![item(1, Some(2))]);
    drop(engine);
    let engine = open(dir.path());
    assert_eq!((value(&engine, 0), value(&engine, 1)), (Some(1), Some(2)));
}

#[test]
fn readers_see_either_old_or_new_contents() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, is_done) = (open(dir.path()), AtomicBool::new(false));
    let write_all = |value| write(&engine, (0..3).map(|key| item(key, Some(value))).collect());
    write_all(1);
    std::thread::scope(|scope| {
        let installs = scope.spawn(|| {
            for round in 2..6 {
                let snapshot = checkpoint(&engine, dir.path());
                write_all(round);
                engine.install(&snapshot).expect("the snapshot should install");
                assert_eq!(value(&engine, 0), Some(1), "after install {round}");
            }
        });
        while !is_done.swap(installs.is_finished(), Ordering::Relaxed) {
            let found = engine.get_many(&[0, 1, 2].map(test_key), START).expect("entries").value;
            let values: Vec<_> = found
                .into_iter()
                .map(|entry| entry.expect("every key should exist").value)
                .collect();
            assert!(
                values.windows(2).all(|pair| pair[0] == pair[1]),
                "all keys should come from the same state: {values:?}"
            );
        }
    });
}
