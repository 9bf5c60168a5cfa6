//! Tests the engine while write-back is blocked, as on a full disk. Reads must still see all
//! writes, and the committer must not wait.

use kvstore_storage::Budget;
use kvstore_types::{
    IdempotencyKey, Item, KeyRange, Mutation, Value, limits::IDEMPOTENCY_KEPT_SECONDS,
};

use super::{
    queued_groups::{START, TestRng, open, test_key},
    *,
};
use crate::{
    engine::reference_model::MemoryEngine, limits::SCAN_DIRTY_CHANGES_MAX,
    log::applied_state::AppliedState as _,
};

#[test]
fn scans_and_multi_key_reads_include_dirty_data() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, model) = (open(dir.path()), MemoryEngine::default());
    let mut rng = TestRng(3);
    let mut write = |groups: u32| {
        for _ in 0..groups {
            let batch = rng.batch(model.position().revision);
            let group = [PreparedWrite::new(batch, None)];
            let found = engine.apply(&group, START).expect("the write should be logged");
            let expected = model.apply(&group, START).expect("the model should accept the write");
            assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        }
    };
    write(20);
    engine.flush().expect("the flush should succeed");
    let database = engine.database.load_full();
    let write_back_guard = database.dirty.block_write_back();
    while database.dirty.lock().change_count() <= SCAN_DIRTY_CHANGES_MAX {
        write(20);
    }
    let now = model.position().stamp;
    engine.set_stamp(now, &[("name", b"value")]).expect("the write should be logged");
    let all = RangeQuery { limit: 2, ..RangeQuery::of(KeyRange::all()) };
    let after = Some(test_key(1));
    for scan in [
        RangeQuery::of(KeyRange::all()),
        all.clone(),
        RangeQuery { after, reverse: true, ..all.clone() },
        RangeQuery { reverse: true, ..all },
    ] {
        assert!(
            matches!(engine.read_range(&scan, now, ReadTier::Memory), Err(EngineError::WouldBlock)),
            "an async worker must not block"
        );
        let found = engine.read_range(&scan, now, ReadTier::Disk).expect("a page").value;
        let expected = model.read_range(&scan, now, ReadTier::Disk).expect("a page").value;
        assert_eq!(found.entries, expected.entries, "{scan:?}");
        assert_eq!(found.next.is_some(), expected.next.is_some(), "{scan:?}");
    }
    let keys: Vec<_> = (0..6).map(test_key).collect();
    let found = engine.get_many(&keys, now).expect("entries").value;
    assert_eq!(found, model.get_many(&keys, now).expect("entries").value);
    assert_eq!(engine.meta("name").expect("readable").as_deref(), Some(&b"value"[..]));
    drop(write_back_guard);
    engine.flush().expect("the flush should succeed now");
    assert_eq!(database.dirty.lock().change_count(), 0);
}

pub(super) fn put(value: Value, request: Option<&str>) -> PreparedWrite {
    let item =
        Item { key: test_key(0), mutation: Mutation::Put { value, ttl: None }, condition: None };
    PreparedWrite::new(
        Arc::new(WriteBatch::one(
            item,
            request.map(|key| IdempotencyKey::new(key).expect("a key")),
        )),
        None,
    )
}

/// Applies batches one by one while write-back is blocked, and returns which of them were
/// idempotent replays. Panics if the committer blocks too.
fn apply_with_blocked_write_back(engine: &RocksEngine, writes: Vec<PreparedWrite>) -> Vec<bool> {
    let (database, (reply, receiver)) = (engine.database.load_full(), channel());
    let apply = |prepared| match engine
        .apply(&[prepared], START)
        .expect("the write should be logged")
        .as_slice()
    {
        [Ok(Outcome::Applied(applied))] => applied.replayed,
        outcomes => panic!("{outcomes:?}"),
    };
    let replayed = std::thread::scope(|scope| {
        let _write_back_guard = database.dirty.block_write_back();
        scope.spawn(move || reply.send(writes.into_iter().map(apply).collect()));
        receiver.recv_timeout(Duration::from_secs(30))
    });
    replayed.expect("the committer should not block")
}

#[test]
fn large_dirty_value_does_not_hold_request_budget() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, budget) = (open(dir.path()), Budget::new(1 << 20));
    let database = engine.database.load_full();
    let _write_back_guard = database.dirty.block_write_back();
    for size in [100 << 10, 300 << 10] {
        let bytes =
            budget.reserve(2 * size as u64).expect("enough budget").attach(vec![7; size].into());
        engine.apply(&[put(Value::from(bytes), None)], START).expect("the write should be logged");
        assert_eq!(budget.used(), 0, "after a put of {size} bytes");
        let entry = engine
            .get(&test_key(0), Projection::Full, START, ReadTier::Cache)
            .expect("the entry should be pinned in the cache");
        assert_eq!(entry.and_then(|entry| entry.value).as_deref(), Some(&vec![7; size][..]));
    }
}

#[test]
fn bulk_writes_are_held_back_before_the_committer_waits() {
    for size in [100 << 10, 1 << 20, 4 << 20, 12 << 20] {
        let dir = tempfile::TempDir::new().expect("a directory");
        let engine = open(dir.path());
        engine.context.signal.stop();
        let database = engine.database.load_full();
        let mut count = 0;
        while engine.write_pressure(size) == WritePressure::None {
            apply_with_blocked_write_back(&engine, vec![put(vec![0; size as usize].into(), None)]);
            // Write-back takes the first set, and does not finish it.
            database.dirty.put_next_set_in_flight();
            count += 1;
        }
        assert!(count > 0 && engine.write_pressure(size) == WritePressure::Full);
        apply_with_blocked_write_back(&engine, vec![put("small".into(), None); 100]);
        engine.flush().expect("a flush");
        assert_eq!(engine.write_pressure(size), WritePressure::None);
    }
}

#[test]
fn idempotency_lookup_does_not_wait_for_write_back() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    engine.apply(&[put("1".into(), Some("written"))], START).expect("the write should be logged");
    engine.flush().expect("the flush should succeed");
    let writes = ["new", "written", "new", "another"].map(|request| put("1".into(), Some(request)));
    assert_eq!(apply_with_blocked_write_back(&engine, writes.into()), [false, true, true, false]);
}

#[test]
fn expired_idempotency_records_are_found_until_deletion_commits() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    let group = ["first", "second", "third"].map(|request| put("1".into(), Some(request)));
    engine.apply(&group, START).expect("the write should be logged");
    engine.flush().expect("the flush should succeed");
    let (database, later) =
        (engine.database.load_full(), START.plus_seconds(IDEMPOTENCY_KEPT_SECONDS + 1));
    for search in 0..2 {
        assert_eq!(
            database
                .idempotency_eviction
                .select(database.storage(), database.applied.idempotency_bytes(), later)
                .expect("readable")
                .0
                .len(),
            3,
            "search {search}, without a commit"
        );
    }
    assert_eq!(
        engine.reclaim(&[], later, later).expect("the write should be logged").idempotency_records,
        3
    );
    assert_eq!(
        (
            database.applied.idempotency_bytes(),
            database
                .idempotency_record(&IdempotencyKey::new("first").expect("a key"))
                .expect("readable")
        ),
        (0, None)
    );
    assert_eq!(
        database.idempotency_eviction.deleted_until(),
        START.as_micros() + 2,
        "the next search should start after the deleted records"
    );
}
