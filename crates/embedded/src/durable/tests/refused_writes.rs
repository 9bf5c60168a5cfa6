//! The tables do not take what is in the log, as on a full disk: reads are complete all the same, and the committer does not wait.

use kvstore_storage::Budget;
use kvstore_types::{
    IdempotencyKey, Item, KeyRange, Mutation, Value, limits::IDEMPOTENCY_KEPT_SECONDS,
};

use super::{
    queued_groups::{BEGIN, Numbers, key_of, open},
    *,
};
use crate::memory::MemoryEngine;

#[test]
fn pages_and_reads_of_many_keys_have_what_waits_to_be_written() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, specification) = (open(dir.path()), MemoryEngine::default());
    let mut numbers = Numbers(3);
    let mut write = |groups: u32| {
        for _ in 0..groups {
            let batch = numbers.batch(specification.position().revision);
            let group = [Proposal { batch, headers: None }];
            let found = engine.apply(&group, BEGIN).expect("it is in the log");
            let expected = specification.apply(&group, BEGIN).expect("the specification writes");
            assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        }
    };
    write(20);
    engine.flush().expect("all is in tables");
    let database = engine.database.load_full();
    let under_way = database.writing_back.lock();
    write(20);
    let now = specification.position().stamp;
    engine.set_stamp(now, &[("name", b"value")]).expect("it is in the log");
    let all = RangeQuery { limit: 2, ..RangeQuery::of(KeyRange::all()) };
    let after = Some(key_of(1));
    for scan in [
        RangeQuery::of(KeyRange::all()),
        all.clone(),
        RangeQuery { after, reverse: true, ..all.clone() },
        RangeQuery { reverse: true, ..all },
    ] {
        assert!(
            matches!(engine.read_range(&scan, now, ReadTier::Memory), Err(EngineError::WouldBlock)),
            "an async worker does not wait"
        );
        let found = engine.read_range(&scan, now, ReadTier::Disk).expect("a page").value;
        let expected = specification.read_range(&scan, now, ReadTier::Disk).expect("a page").value;
        assert_eq!(found.entries, expected.entries, "{scan:?}");
        assert_eq!(found.next.is_some(), expected.next.is_some(), "{scan:?}");
    }
    let keys: Vec<_> = (0..6).map(key_of).collect();
    let found = engine.get_many(&keys, now).expect("entries").value;
    assert_eq!(found, specification.get_many(&keys, now).expect("entries").value);
    assert_eq!(engine.meta("name").expect("readable").as_deref(), Some(&b"value"[..]));
    drop(under_way);
    engine.flush().expect("it is written now");
    assert!(database.dirty.lock().overlay().is_empty());
}

fn put(value: Value, request: Option<&str>) -> Proposal {
    let item =
        Item { key: key_of(0), mutation: Mutation::Put { value, ttl: None }, condition: None };
    Proposal {
        batch: Arc::new(WriteBatch::one(
            item,
            request.map(|key| IdempotencyKey::new(key).expect("a key")),
        )),
        headers: None,
    }
}

/// Applies batches one by one while the write-back waits, and says which were repeats. Fails where the committer waits too.
fn apply_beside_a_waiting_write_back(engine: &RocksEngine, proposals: Vec<Proposal>) -> Vec<bool> {
    let (database, (reply, answer)) = (engine.database.load_full(), channel());
    let apply =
        |proposal| match engine.apply(&[proposal], BEGIN).expect("it is in the log").as_slice() {
            [Ok(Outcome::Applied(applied))] => applied.replayed,
            outcomes => panic!("{outcomes:?}"),
        };
    let repeats = std::thread::scope(|scope| {
        let _under_way = database.writing_back.lock();
        scope.spawn(move || reply.send(proposals.into_iter().map(apply).collect()));
        answer.recv_timeout(Duration::from_secs(30))
    });
    repeats.expect("the committer does not wait")
}

#[test]
fn a_large_value_that_waits_for_the_tables_keeps_no_memory_of_requests() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, budget) = (open(dir.path()), Budget::new(1 << 20));
    let database = engine.database.load_full();
    let _under_way = database.writing_back.lock();
    for size in [100 << 10, 300 << 10] {
        let bytes = budget.reserve(2 * size as u64).expect("room").hold(vec![7; size].into());
        engine.apply(&[put(Value::from(bytes), None)], BEGIN).expect("it is in the log");
        assert_eq!(budget.used(), 0, "after a put of {size} bytes");
        let entry = engine
            .get(&key_of(0), Projection::Full, BEGIN, ReadTier::Cache)
            .expect("it is pinned in the cache");
        assert_eq!(entry.and_then(|entry| entry.value).as_deref(), Some(&vec![7; size][..]));
    }
}

#[test]
fn the_committer_does_not_wait_for_the_tables_while_pages_are_read() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    // As if pages were read all the time, however slow this machine is.
    *engine.database.load().page_at.lock() =
        Some(std::time::Instant::now() + Duration::from_secs(3_600));
    assert_eq!(apply_beside_a_waiting_write_back(&engine, vec![put("1".into(), None)]), [false]);
}

#[test]
fn the_committer_does_not_wait_for_the_tables_to_look_up_an_idempotency_key() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    engine.apply(&[put("1".into(), Some("written"))], BEGIN).expect("it is in the log");
    engine.flush().expect("it is written");
    let proposals =
        ["new", "written", "new", "another"].map(|request| put("1".into(), Some(request)));
    assert_eq!(
        apply_beside_a_waiting_write_back(&engine, proposals.into()),
        [false, true, true, false]
    );
}

#[test]
fn ended_idempotency_records_are_found_again_until_their_removal_is_committed() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    let group = ["first", "second", "third"].map(|request| put("1".into(), Some(request)));
    engine.apply(&group, BEGIN).expect("it is in the log");
    engine.flush().expect("it is written");
    let (database, later) =
        (engine.database.load_full(), BEGIN.plus_seconds(IDEMPOTENCY_KEPT_SECONDS + 1));
    for search in 0..2 {
        assert_eq!(
            database.ended_requests(later).expect("readable").0.len(),
            3,
            "search {search}, without a commit"
        );
    }
    assert_eq!(engine.reclaim(&[], later, later).expect("it is in the log").requests, 3);
    assert_eq!(
        (
            database.request_bytes(),
            database.request(&IdempotencyKey::new("first").expect("a key")).expect("readable")
        ),
        (0, None)
    );
    assert_eq!(
        database.forgotten.load(std::sync::atomic::Ordering::Relaxed),
        BEGIN.as_micros() + 2,
        "where the next search begins"
    );
}
