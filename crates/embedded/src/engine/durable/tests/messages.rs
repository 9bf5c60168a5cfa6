//! Tests that a single node keeps published messages only in its log.

use kvstore_types::KeyRange;

use super::{
    caching::put_all,
    queued_groups::{START, open},
    *,
};

#[test]
fn messages_never_reach_the_tables() {
    let stored = ["pubsub:a:0", "pubsub:listing\u{fdd0}", "pubsub:\u{fdd0}"];
    let messages = ["pubsub:a:00\u{fdd0}", "pubsub:a:b:+1\u{fdd0}"];
    let keys = Vec::from_iter(stored.iter().chain(&messages).map(|name| Key::new(name).unwrap()));

    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    // A long value is stored out of line.
    for length in [10, 10, 10_000] {
        put_all(&engine, &keys, vec![1; length]);
        engine.flush().expect("a flush");

        let page = engine.read_range(&RangeQuery::of(KeyRange::all()), START, ReadTier::Disk);
        let entries = page.expect("a page").value.entries;
        assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.key.as_str())), stored);
    }
}
