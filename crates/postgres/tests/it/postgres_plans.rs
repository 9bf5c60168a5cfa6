//! Tests query plans on a table whose statistics are missing or outdated.

use std::{sync::Arc, time::Duration};

use kvstore_postgres::{CacheConfig, open_cached, open_postgres_with_clock};
use kvstore_types::{
    Condition, Consistency, Item, KeyRange, Mutation, Outcome, RangeQuery, WriteBatch,
};
use tokio::time::timeout;

use crate::{
    cache::{
        node::{CachedTestNode, times_without_audit},
        redis::PooledRedis,
    },
    database::{Database, ONLY_AT_STARTUP, delete_item, put_item, write_many},
    postgres_failures::{DEADLINE, cluster, key, open, run},
};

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

/// Returns a counter from the statistics. A session's reads appear there only after the session has
/// closed.
async fn counter(database: &Database, query: &str) -> usize {
    let is_idle = "SELECT count(*) = 1 FROM pg_stat_activity WHERE datname = current_database()";
    database.wait_until(is_idle).await;
    database.sql(query).parse().expect("a number")
}

/// If no entry had a TTL at the last ANALYZE, the planner believes that the expiry index is empty.
/// It may then choose to scan the whole index, which would make a sweep hold its row locks for
/// seconds.
#[test]
fn sweep_reads_only_its_own_rows_when_keys_begin_to_expire() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        database.sql("ALTER TABLE kv SET (autovacuum_enabled = off)");
        write_many(&*node, "lasting-", 1_000, 0).await;
        database.sql("ANALYZE kv");
        write_many(&*node, "expiring-", 5_000, 1).await;
        node.shutdown().await.expect("a clean shutdown");
        drop(node);
        database.clock.advance(Duration::from_secs(2));
        let node = database.maintaining_node(ONLY_AT_STARTUP).await;
        database.wait_until("SELECT count(*) = 1000 FROM kv WHERE value IS NOT NULL").await;
        node.shutdown().await.expect("a clean shutdown");
        drop(node);
        let query =
            "SELECT idx_tup_fetch FROM pg_stat_user_indexes WHERE indexrelname = 'kv_expires_at'";
        let read = counter(&database, query).await;
        assert!((5_000..20_000).contains(&read), "{read} rows were read");
    });
}

/// A sequential scan that was planned for a tiny table would compare every row with every key, which
/// takes minutes for the largest commit. The batch replaces thousands of keys and updates one more, like
/// a write to a large Redis collection. It is too large for one SQL statement or one call of the
/// marker script.
#[test]
fn large_commit_behind_a_cache_is_applied_without_a_sequential_scan() {
    const PARTS: usize = 6_000;
    run(async {
        let (database, redis) = (Database::new().await, PooledRedis::get());
        let store = open_postgres_with_clock(database.config(), database.clock.clone()).await;
        let config = CacheConfig { times: times_without_audit(), ..CacheConfig::new(redis.url()) };
        let node = CachedTestNode { store: open_cached(store.unwrap(), &config).unwrap() };
        node.wait_for_state("on").await;
        write_many(&*node.store, "old-", PARTS, 0).await;
        node.put("head", "before").await;
        assert_eq!(node.value("head").await.as_deref(), Some("before"));

        let deletes = (0..PARTS).map(|number| delete_item(&format!("old-{number:05}")));
        let puts = (1..PARTS).map(|number| put_item(&format!("new-{number:05}"), "v", 0));
        let head = Item { condition: Some(Condition::Present), ..put_item("head", "after", 0) };
        let batch = WriteBatch::last_of_each(deletes.chain(puts).chain([head]).collect());
        let outcome = node.store.write(Arc::new(batch.expect("a batch"))).await;
        assert!(matches!(outcome, Ok(Outcome::Applied(_))), "{:?}", outcome.err());
        assert_eq!(node.value("head").await.as_deref(), Some("after"));
        node.store.shutdown().await.expect("a clean shutdown");
        drop(node);

        let scanned = "SELECT seq_tup_read FROM pg_stat_user_tables WHERE relname = 'kv'";
        assert_eq!(counter(&database, scanned).await, 0);
        let live = database.sql("SELECT count(*) FROM kv WHERE value IS NOT NULL");
        assert_eq!(live, PARTS.to_string());
    });
}
