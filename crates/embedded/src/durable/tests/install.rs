//! Installing a snapshot: the contents are swapped as a whole, cache included.

use std::sync::atomic::{AtomicBool, Ordering};

use kvstore_types::{Condition, Item, Kind, Mutation};

use super::{
    queued_groups::{BEGIN, key_of, open},
    *,
};

fn item(key: u64, value: Option<u8>) -> Item {
    let mutation = value
        .map_or(Mutation::Delete, |value| Mutation::Put { value: vec![value].into(), ttl: None });
    Item { key: key_of(key), mutation, condition: None }
}

fn write(engine: &RocksEngine, items: Vec<Item>) {
    let batch = Arc::new(WriteBatch::new(items, None).expect("a batch"));
    let outcomes =
        engine.apply(&[Proposal { batch, headers: None }], BEGIN).expect("it is in the log");
    assert!(matches!(outcomes[..], [Ok(Outcome::Applied(_))]), "{outcomes:?}");
}

fn value(engine: &RocksEngine, key: u64) -> Option<u8> {
    engine
        .get(&key_of(key), Projection::Full, BEGIN, ReadTier::Disk)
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
fn neither_the_cache_nor_prefetched_headers_outlast_an_install() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    write(&engine, vec![item(0, Some(1))]);
    let (copy, position) = (checkpoint(&engine, dir.path()), engine.position());
    write(&engine, vec![item(0, None), item(1, Some(2))]);
    let group = [item(1, Some(3)), Item { condition: Some(Condition::Absent), ..item(0, Some(3)) }]
        .map(|item| {
            let batch = Arc::new(WriteBatch::one(item, None));
            Proposal {
                headers: Some(engine.prefetch(&batch, ReadTier::Disk).expect("headers")),
                batch,
            }
        });
    engine.install(&copy).expect("it is installed");
    assert_eq!(
        (value(&engine, 0), value(&engine, 1), engine.position()),
        (Some(1), None, position)
    );
    let outcomes = engine.apply(&group, BEGIN).expect("it is in the log");
    assert!(
        matches!(&outcomes[0], Ok(Outcome::Applied(applied)) if applied.items[0].kind == Kind::Created),
        "{outcomes:?}"
    );
    assert_eq!(value(&engine, 0), Some(1), "the key is in the snapshot, so the condition fails");
    drop(engine);
    assert!(!dir.path().join("db-000001").exists(), "the replaced database is removed");
}

#[test]
fn a_snapshot_without_a_database_changes_nothing() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    write(&engine, vec![item(0, Some(1))]);
    let copy = checkpoint(&engine, dir.path());
    std::fs::remove_file(copy.join("CURRENT")).expect("removed");
    assert!(
        matches!(engine.install(&copy), Err(EngineError::Damaged(_))),
        "it must not be taken for an empty one"
    );
    write(&engine, vec![item(1, Some(2))]);
    drop(engine);
    let engine = open(dir.path());
    assert_eq!((value(&engine, 0), value(&engine, 1)), (Some(1), Some(2)));
}

#[test]
fn readers_see_the_old_contents_or_the_new() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, is_done) = (open(dir.path()), AtomicBool::new(false));
    let write_all = |value| write(&engine, (0..3).map(|key| item(key, Some(value))).collect());
    write_all(1);
    std::thread::scope(|scope| {
        let installs = scope.spawn(|| {
            for round in 2..6 {
                let copy = checkpoint(&engine, dir.path());
                write_all(round);
                engine.install(&copy).expect("it is installed");
                assert_eq!(value(&engine, 0), Some(1), "after install {round}");
            }
        });
        while !is_done.swap(installs.is_finished(), Ordering::Relaxed) {
            let found = engine.get_many(&[0, 1, 2].map(key_of), BEGIN).expect("entries").value;
            let values: Vec<_> =
                found.into_iter().map(|entry| entry.expect("each key is there").value).collect();
            assert!(
                values.windows(2).all(|pair| pair[0] == pair[1]),
                "one state of all keys: {values:?}"
            );
        }
    });
}
