//! Tests listings of ranges that consist mostly of recently deleted keys.

use std::time::Duration;

use kvstore_storage::{SnapshotKind, Store, TimeLimits};
use kvstore_types::{Consistency, KeyFilter, KeyRange, Projection, RangeQuery};

use crate::{
    database::{Database, delete_item, put_item, write, write_many},
    postgres_failures::run,
};

const LIVE: [&str; 3] = ["a", "b-00007!", "z"];

/// Leaves `count` tombstones under each of three prefixes, between the keys of `LIVE`.
async fn fill(node: &dyn Store, count: usize) {
    for prefix in ["b-", "c-", "d-"] {
        write_many(node, prefix, count, 0).await;
        write(node, (0..count).map(|number| delete_item(&format!("{prefix}{number:05}")))).await;
    }
    write(node, LIVE.map(|name| put_item(name, "v", 0))).await;
}

fn scans() -> impl Iterator<Item = RangeQuery> {
    let all = RangeQuery::of(KeyRange::all());
    let shapes = [
        RangeQuery { limit: 3, ..all.clone() },
        RangeQuery { projection: Projection::Header, ..all.clone() },
        RangeQuery { limit: 5, filter: Some(KeyFilter::contains("")), ..all },
    ];
    shapes.into_iter().flat_map(|scan| [scan.clone(), RangeQuery { reverse: true, ..scan }])
}

/// Reads all pages, checks their keys, and returns their number.
async fn count_pages(node: &dyn Store, mut scan: RangeQuery, in_snapshot: bool) -> usize {
    let snapshot =
        node.snapshot(SnapshotKind::Brief).await.expect("a snapshot").filter(|_| in_snapshot);
    let (mut keys, mut pages) = (Vec::new(), 0);
    while pages == 0 || scan.after.is_some() {
        let page = match &snapshot {
            Some(snapshot) => snapshot.read_range(&scan).await,
            None => node.read_range(&scan, Consistency::Linearizable).await,
        };
        let page = page.expect("a page").value;
        keys.extend(page.entries.iter().map(|entry| entry.key.as_str().to_owned()));
        scan.after = page.next;
        pages += 1;
    }
    if scan.reverse {
        keys.reverse();
    }
    assert_eq!(keys, LIVE, "{scan:?}");
    pages
}

#[test]
fn tombstones_are_not_sent_to_the_node() {
    run(async {
        let database = Database::new().await;
        let mut config = database.config();
        config.time_limits = TimeLimits::LONG;
        let node = database.node_with(config).await;
        fill(&*node, 7_000).await;
        for scan in scans() {
            for in_snapshot in [false, true] {
                assert_eq!(count_pages(&*node, scan.clone(), in_snapshot).await, 1, "{scan:?}");
            }
        }
        let session = database.session().await;
        for sql in [
            include_str!("../../src/database/sql/page_ascending.sql"),
            include_str!("../../src/database/sql/page_descending.sql"),
        ] {
            let rows = session.query(sql, &[&"", &"~", &10_000_i64, &0_i64, &20_000_000_i64]).await;
            assert_eq!(rows.expect("rows").len(), LIVE.len());
        }
    });
}

#[test]
fn page_ends_among_tombstones_when_its_time_is_over() {
    run(async {
        let database = Database::new().await;
        let mut limits = TimeLimits::LONG.clone();
        limits.scan = Duration::ZERO;
        let mut config = database.config();
        config.time_limits = Box::leak(Box::new(limits));
        let node = database.node_with(config).await;
        fill(&*node, 10).await;
        for scan in scans() {
            for in_snapshot in [false, true] {
                let pages = count_pages(&*node, scan.clone(), in_snapshot).await;
                assert_eq!(pages > 1, scan.limit < 30, "{pages} pages for {scan:?}");
            }
        }
    });
}
