//! Tests that listings see every write, and leave the write-back of other keys to its thread.

use kvstore_types::{Item, KeyFilter, KeyRange, Mutation, Ttl};
use proptest::prelude::*;

use super::{
    caching::{put_all, test_keys},
    queued_groups::{START, open},
    *,
};
use crate::{engine::reference_model::MemoryEngine, limits::SCAN_CACHED_RECORDS_MAX};

fn key(number: usize) -> Key {
    Key::new(&format!("{number:05}")).expect("a key")
}

/// Returns a write that stores, deletes or lets expire a run of keys.
fn write((first, count, action): (usize, usize, u8)) -> PreparedWrite {
    let put = |length, ttl| Mutation::Put { value: vec![action; length].into(), ttl };
    let item = |number| Item {
        key: key(number),
        mutation: match action {
            0 | 1 => Mutation::Delete,
            2 => put(1, Ttl::from_seconds(1).ok()),
            3 => put(5_000, None),
            _ => put(10, None),
        },
        condition: None,
    };
    let batch = WriteBatch::new((first..first + count).map(item).collect(), None);
    PreparedWrite::new(batch.expect("a batch").into(), None)
}

fn scans(first: usize, last: usize) -> impl Strategy<Value = RangeQuery> {
    let bound = move || prop::option::of(first..last);
    let limit = prop::sample::select(vec![1, 3, 20, SCAN_CACHED_RECORDS_MAX, 10_000]);
    (bound(), bound(), bound(), limit, any::<[bool; 3]>()).prop_filter_map(
        "a valid range",
        |(start, end, after, limit, [reverse, has_filter, has_values])| {
            Some(RangeQuery {
                range: KeyRange::new(start.map(key), end.map(key), None).ok()?,
                filter: has_filter.then(|| KeyFilter::contains("1")),
                after: after.map(key),
                limit,
                reverse,
                projection: if has_values { Projection::Full } else { Projection::Header },
            })
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// The writes surround the key at which a full scan stops using the block cache.
    #[test]
    fn pages_merge_stored_and_dirty_keys(
        steps in prop::collection::vec(((980..1_030_usize, 1..8_usize, 0..7_u8), scans(975, 1_040)), 60)
    ) {
        let dir = tempfile::TempDir::new().expect("a directory");
        let (engine, model) = (open(dir.path()), MemoryEngine::default());
        engine.context.signal.stop();
        let apply = |change| {
            let group = [write(change)];
            engine.apply(&group, START).and(model.apply(&group, START)).expect("a write");
        };
        apply((0, 1_010, 9));
        let now = START.plus_seconds(2);
        for (step, (change, scan)) in steps.into_iter().enumerate() {
            if step % 20 == 0 {
                engine.database.load().try_write_back();
            }
            apply(change);
            let expected = model.read_range(&scan, now, ReadTier::Disk).expect("a page").value;
            let inline = engine.read_range(&scan, now, ReadTier::Memory);
            let inline = Some(inline).filter(|page| !matches!(page, Err(EngineError::WouldBlock)));
            prop_assert!(inline.is_some() || scan.limit > 20 || scan.filter.is_some());
            for found in inline.into_iter().chain([engine.read_range(&scan, now, ReadTier::Disk)]) {
                let found = found.expect("a page").value;
                prop_assert_eq!(&found.entries, &expected.entries, "{:?}", scan);
                prop_assert_eq!(found.applied, expected.applied);
                let rest = RangeQuery { after: found.next.clone(), ..scan.clone() };
                prop_assert!(found.next.is_none() || expected.next.is_some(), "{:?}", scan);
                if let Some(after) = expected.next.clone() {
                    let follows = |scan| model.read_range(&scan, now, ReadTier::Disk).expect("a page");
                    let next = follows(RangeQuery { after: Some(after), ..scan.clone() }).value.entries;
                    let ours = found.next.map(|_| follows(rest).value.entries).unwrap_or_default();
                    prop_assert_eq!(ours, next, "the page after {:?}", scan);
                }
            }
        }
    }
}

#[test]
fn small_listing_makes_neither_itself_nor_the_committer_write_back_other_keys() {
    for bulk_keys in [1, 500, 10_000] {
        let dir = tempfile::TempDir::new().expect("a directory");
        let engine = open(dir.path());
        engine.context.signal.stop();
        let database = engine.database.load();
        let written_back = database.dirty.written_back();
        let scan = RangeQuery { limit: 10, ..RangeQuery::of(KeyRange::prefix("0")) };
        for count in 1..=2 {
            put_all(&engine, &test_keys(0..bulk_keys), vec![1; 100]);
            put_all(&engine, &[key(count)], vec![1]);
            let page = engine.read_range(&scan, START, ReadTier::Disk).expect("a page").value;
            assert_eq!(page.entries.len(), count);
        }
        assert_eq!(database.dirty.written_back(), written_back, "{bulk_keys} keys");
    }
}
