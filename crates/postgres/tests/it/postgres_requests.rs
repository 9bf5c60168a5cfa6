//! Tests the limit on the idempotency records that PostgreSQL keeps.

use std::{sync::Arc, time::Duration};

use kvstore_postgres::{PostgresConfig, open_postgres};
use kvstore_storage::Store;
use kvstore_types::{IdempotencyKey, Item, Key, Mutation, Outcome, WriteBatch};

use crate::postgres_failures::cluster;

const RECORDS: usize = 40;
const DEADLINE: Duration = Duration::from_secs(60);

async fn open(
    url: &str,
    reclaim_every: Option<Duration>,
    idempotency_bytes: u64,
) -> Arc<dyn Store> {
    let mut config = PostgresConfig::from_url(url).expect("a URL");
    (config.reclaim_every, config.idempotency_bytes) = (reclaim_every, idempotency_bytes);
    open_postgres(config).await.expect("a store")
}

async fn write_is_replayed(store: &dyn Store, number: usize) -> bool {
    let item = Item {
        key: Key::new("key").expect("a key"),
        mutation: Mutation::Put { value: "x".into(), ttl: None },
        condition: None,
    };
    let key = IdempotencyKey::new(&format!("request-{number:04}")).expect("an idempotency key");
    let outcome =
        store.write(Arc::new(WriteBatch::one(item, Some(key)))).await.expect("the write succeeds");
    assert!(matches!(outcome, Outcome::Applied(_)), "write {number} returned {outcome:?}");
    matches!(outcome, Outcome::Applied(applied) if applied.replayed)
}

#[tokio::test(flavor = "multi_thread")]
async fn oldest_idempotency_records_are_evicted_over_budget_unless_they_are_young() {
    let postgres = cluster().await;
    let url = postgres.create_database().expect("a database");
    let database =
        url.rsplit('/').next().and_then(|rest| rest.split('?').next()).expect("a name").to_owned();
    let count = || {
        postgres
            .sql(&database, "SELECT count(*) FROM kv_requests")
            .expect("a count")
            .trim()
            .parse::<usize>()
            .expect("a number")
    };

    let store = open(&url, None, u64::MAX >> 1).await;
    for number in 0..RECORDS {
        assert!(
            !write_is_replayed(&*store, number).await,
            "write {number} is the first with its idempotency key"
        );
    }
    assert_eq!(count(), RECORDS, "no record is deleted without a sweep");
    store.shutdown().await.expect("a clean shutdown");

    let age_records = |condition: &str| {
        let sql = format!("UPDATE kv_requests SET stamp = stamp - 601000000 WHERE {condition}");
        postgres.sql(&database, &sql).expect("older records");
    };
    age_records("key < 'request-0010'");

    // This budget fits only a few records. Each one uses slightly more than twice the size of its
    // key.
    let store = open(&url, Some(Duration::from_millis(10)), 1_000).await;
    let evicted = async {
        while count() == RECORDS {
            kvstore_testkit::pause().await;
        }
    };
    tokio::time::timeout(DEADLINE, evicted).await.expect("records are deleted");
    assert_eq!(count(), RECORDS - 10, "records that are younger than ten minutes are kept");
    assert!(write_is_replayed(&*store, 10).await, "the oldest of the young records is kept");
    store.shutdown().await.expect("a clean shutdown");

    age_records("true");
    let store = open(&url, Some(Duration::from_millis(10)), 1_000).await;
    let evicted = async {
        while count() == RECORDS - 10 {
            kvstore_testkit::pause().await;
        }
    };
    tokio::time::timeout(DEADLINE, evicted).await.expect("records are deleted");
    let left = count();
    assert!((1..RECORDS / 2).contains(&left), "{left} of {RECORDS} records remain");
    assert!(write_is_replayed(&*store, RECORDS - 1).await, "the newest record is kept");
    assert!(!write_is_replayed(&*store, 0).await, "the oldest record was deleted");
    store.shutdown().await.expect("a clean shutdown");
}
