//! Tests the size accounting of idempotency records, which is not visible outside the memory
//! engine.

use std::sync::Arc;

use kvstore_types::{IdempotencyKey, Item, Mutation, Outcome, limits::IDEMPOTENCY_KEPT_SECONDS};

use super::{records::IdempotencyRecords, *};

fn put(key: &str, idempotency: Option<&str>) -> PreparedWrite {
    let mutation = Mutation::Put { value: "value".into(), ttl: None };
    let item = Item { key: Key::new(key).unwrap(), mutation, condition: None };
    PreparedWrite::new(
        Arc::new(WriteBatch::one(item, idempotency.map(|key| IdempotencyKey::new(key).unwrap()))),
        None,
    )
}

fn apply(engine: &MemoryEngine, prepared: PreparedWrite, at: i64) -> Outcome {
    let at = Timestamp::from_micros(at);
    engine.apply(&[prepared], at).unwrap().remove(0).unwrap()
}

fn is_replay(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Applied(applied) if applied.replayed)
}

#[test]
fn oldest_records_are_evicted_when_size_limit_is_exceeded() {
    let engine = MemoryEngine::default();
    apply(&engine, put("a", Some("first")), 1);
    let bytes_of_one = engine.contents.read().records.bytes();
    *engine.contents.write() = MemoryContents {
        records: IdempotencyRecords::limited_to(bytes_of_one * 2),
        ..MemoryContents::default()
    };
    let hour = 3_600_000_000;
    for (at, key) in [(10, "first"), (11, "secnd"), (hour, "third")] {
        assert!(!is_replay(&apply(&engine, put("a", Some(key)), at)), "{key} is new");
    }
    assert_eq!(engine.contents.read().records.bytes(), bytes_of_one * 2, "two records fit");
    assert!(
        is_replay(&apply(&engine, put("a", Some("third")), 20)),
        "the newest record should be kept"
    );
    assert!(
        is_replay(&apply(&engine, put("a", Some("secnd")), 21)),
        "the second newest record should be kept"
    );
    assert!(
        !is_replay(&apply(&engine, put("a", Some("first")), 22)),
        "the oldest record should be evicted"
    );
}

#[test]
fn reclaim_removes_only_expired_records() {
    let engine = MemoryEngine::default();
    let day = i64::try_from(IDEMPOTENCY_KEPT_SECONDS).unwrap() * 1_000_000;
    apply(&engine, put("a", Some("old")), 1);
    apply(&engine, put("a", Some("new")), 1_000);
    let before = engine.contents.read().records.bytes();
    let reclaimed = engine
        .reclaim(&[], Timestamp::from_micros(day + 1), Timestamp::from_micros(day + 1))
        .unwrap();
    assert_eq!(reclaimed, ReclaimCounts { entries: 0, idempotency_records: 1 });
    assert_eq!(
        engine.contents.read().records.bytes(),
        before / 2,
        "one of two equally sized records should be removed"
    );
    assert!(
        is_replay(&apply(&engine, put("a", Some("new")), day + 2)),
        "the newer record should still be valid"
    );
}
