//! Tests the headers that large batches and range deletes bring to the committer.

use kvstore_types::{Item, KeyRange, Kind, Mutation, Revision};

use super::{
    caching::{put_all, test_keys},
    queued_groups::{START, open, test_key},
    *,
};

fn delete(key: Key) -> Item {
    Item { key, mutation: Mutation::Delete, condition: None }
}

#[test]
fn parallel_lookups_return_each_header_in_its_place() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    for (length, keys) in test_keys(0..9_000).chunks(100).enumerate() {
        put_all(&engine, keys, vec![1; length]);
    }
    engine.flush().expect("a flush");
    for count in [1_999, 2_001, 10_000] {
        let numbers = (0..count).map(|number| number * 7_919 % 10_000);
        let batch = WriteBatch::new(numbers.clone().map(test_key).map(delete).collect(), None);
        let found = engine.prefetch(&batch.expect("a batch"), ReadTier::Disk).expect("headers");
        let lengths = found.headers.iter().map(|header| header.map(|header| header.value_len));
        assert!(lengths.eq(numbers.map(|number| (number < 9_000).then_some(number / 100))));
    }
}

/// What happens between the listing and the commit of a range delete.
#[derive(Debug, Clone, Copy)]
enum Interference {
    None,
    Delete,
    /// The new value is stored out of line, and the delete must remove it too.
    Overwrite,
    /// A snapshot lacks the key. It is older or newer than the listing.
    Install {
        is_newer: bool,
    },
}

#[test]
fn range_delete_uses_its_listed_headers_only_while_they_are_current() {
    use Interference::{Delete, Install, Overwrite};
    let (older, newer) = (Install { is_newer: false }, Install { is_newer: true });
    for interference in [Interference::None, Delete, Overwrite, older, newer] {
        let dir = tempfile::TempDir::new().expect("a directory");
        let (engine, snapshot) = (open(dir.path()), dir.path().join("copy"));
        let apply = |batch: WriteBatch| {
            let headers = Some(engine.prefetch(&batch, ReadTier::Disk).expect("headers"));
            engine.apply(&[PreparedWrite::new(batch.into(), headers)], START).expect("a write")
        };
        let keys = test_keys(0..100);
        put_all(&engine, &keys[1..], vec![1]);
        if matches!(interference, Install { is_newer: false }) {
            engine.checkpoint(&snapshot).expect("a checkpoint");
        }
        put_all(&engine, &keys, vec![1]);
        engine.flush().expect("a flush");
        let all = RangeQuery { projection: Projection::Header, ..RangeQuery::of(KeyRange::all()) };
        let list = || engine.read_range(&all, START, ReadTier::Disk).expect("a page").value;
        let batch = WriteBatch::deleting(list()).expect("a batch");
        let listed = engine.prefetch(&batch, ReadTier::Cache).expect("no lookup is needed");
        assert_eq!(listed.as_of, Revision(START.as_micros().cast_unsigned() + 1));
        match interference {
            Delete | Install { is_newer: true } => {
                apply(WriteBatch::one(delete(test_key(0)), None));
            }
            Overwrite => put_all(&engine, &keys[..1], vec![1; 10_000]),
            _ => {}
        }
        if let Install { is_newer } = interference {
            if is_newer {
                engine.checkpoint(&snapshot).expect("a checkpoint");
            }
            engine.install(&snapshot).expect("the snapshot should install");
        }
        let [Ok(Outcome::Applied(applied))] = &apply(batch)[..] else { panic!("not applied") };
        let existed = matches!(interference, Interference::None | Overwrite);
        assert_eq!(applied.items[0].kind == Kind::Deleted, existed, "{interference:?}");
        engine.flush().expect("a flush");
        assert_eq!(list().entries, []);
        let database = engine.database.load();
        let storage = database.storage();
        let any = |_: &[u8], _: &[u8]| Ok(std::ops::ControlFlow::Break(()));
        let value = storage.scan(
            crate::Table::Values,
            Default::default(),
            None,
            crate::ReadMode::Cached,
            any,
        );
        assert_eq!(value.expect("a scan"), None, "{interference:?} left a value behind");
    }
}
