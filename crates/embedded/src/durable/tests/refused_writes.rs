//! Reads where RocksDB does not take what is in the log, as on a full disk: they are complete all the same.

use kvstore_types::KeyRange;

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
            // A request that may have been answered before is looked up in RocksDB, and waits.
            let batch =
                std::iter::repeat_with(|| numbers.batch(specification.position().revision)).find(|batch| batch.idempotency().is_none());
            let batch = batch.expect("there are many");
            let group = [Proposal { batch, headers: None }];
            let found = engine.apply(&group, BEGIN, &[("name", b"value")]).expect("it is in the log");
            let expected = specification.apply(&group, BEGIN, &[("name", b"value")]).expect("the specification writes");
            assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        }
    };
    write(20);
    engine.flush().expect("all is in tables");
    let database = engine.database.load_full();
    let under_way = database.writing_back.lock();
    write(20);
    let now = specification.position().stamp;
    let all = RangeQuery { limit: 2, ..RangeQuery::of(KeyRange::all()) };
    let after = Some(key_of(1));
    for scan in [
        RangeQuery::of(KeyRange::all()),
        all.clone(),
        RangeQuery { after, reverse: true, ..all.clone() },
        RangeQuery { reverse: true, ..all },
    ] {
        assert!(matches!(engine.read_range(&scan, now, ReadTier::Memory), Err(EngineError::WouldBlock)), "an async worker does not wait");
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
    assert!(database.dirty.lock().latest().is_empty());
}
