//! Tests query plans on a table without statistics.

use std::sync::Arc;

use kvstore_types::{Consistency, Item, KeyRange, Mutation, Outcome, RangeQuery, WriteBatch};
use tokio::time::timeout;

use crate::postgres_failures::{DEADLINE, cluster, key, open, run};

const ENTRIES: usize = 10_000;
const PAGE_SIZE: usize = 1_000;

/// After an import and before the first ANALYZE, the planner must not read and sort the whole table
/// for each page.
#[test]
fn page_of_unanalyzed_table_reads_only_its_own_rows() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        let name = url.rsplit('/').next().expect("a name").to_owned();
        let sql = |text: &str| postgres.sql(&name, text).expect("the query succeeds");
        // A session's reads appear in the statistics only after the session has closed.
        let wait_until_idle = async || {
            let waited = timeout(DEADLINE, async {
                while sql("SELECT count(*) FROM pg_stat_activity WHERE datname = \
                    current_database()")
                    != "1"
                {
                    kvstore_testkit::pause().await;
                }
            });
            waited.await.expect("the store's sessions close");
        };
        let store = open(&url).await;
        sql("ALTER TABLE kv SET (autovacuum_enabled = off)");
        let item = |number| Item {
            key: key(&format!("{number:05}")),
            mutation: Mutation::Put { value: "1".into(), ttl: None },
            condition: None,
        };
        let batch = WriteBatch::new((0..ENTRIES).map(item).collect(), None).expect("a batch");
        assert!(matches!(store.write(Arc::new(batch)).await, Ok(Outcome::Applied(_))));
        store.shutdown().await.expect("a clean shutdown");
        drop(store);
        wait_until_idle().await;
        let read_so_far = || {
            sql("SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'kv_pkey'")
                .parse::<usize>()
                .expect("a number")
        };
        let before = read_so_far();

        let store = open(&url).await;
        let page = async |range, reverse, after: Option<&str>| {
            let query = RangeQuery {
                limit: PAGE_SIZE,
                reverse,
                after: after.map(key),
                ..RangeQuery::of(range)
            };
            store
                .read_range(&query, Consistency::Linearizable)
                .await
                .expect("a page")
                .value
                .entries
                .len()
        };
        let read = [
            page(KeyRange::all(), false, None).await,
            page(KeyRange::all(), true, None).await,
            page(KeyRange::all(), true, Some("05000")).await,
            page(KeyRange::prefix("050"), false, None).await,
        ];
        assert_eq!(read, [PAGE_SIZE, PAGE_SIZE, PAGE_SIZE, 100]);
        let needed: usize = read.iter().sum();
        store.shutdown().await.expect("a clean shutdown");
        drop(store);
        wait_until_idle().await;
        let read = read_so_far() - before;
        assert!(
            (needed..needed + 100).contains(&read),
            "{read} of {ENTRIES} rows were read for pages with {needed} entries"
        );
    });
}
