//! Tests that all nodes keep a consistent store clock when the database's system clock is set back
//! while they run.

use std::{sync::Arc, time::Duration};

use kvstore_conformance::{EAGER_RECLAIM_INTERVAL, START};
use kvstore_postgres::{PostgresConfig, open_postgres_with_clock};
use kvstore_storage::{Clock, ManualClock, Store};
use kvstore_testkit::PostgresServer;
use kvstore_types::{Condition, Item, Mutation, Outcome, Timestamp, Ttl, WriteBatch};

use crate::postgres_failures::{DEADLINE, cluster, key, run, value};

const CLOCK_STEP_MICROS: i64 = 20_000_000;

/// A database together with the simulated clock of its machine.
struct ClockHarness {
    postgres: Arc<PostgresServer>,
    url: String,
    clock: Arc<ManualClock>,
}

impl ClockHarness {
    async fn new() -> Self {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        Self { postgres, url, clock: Arc::new(ManualClock::at(START)) }
    }

    async fn node(&self, reclaim_every: Option<Duration>) -> Arc<dyn Store> {
        let mut config = PostgresConfig::from_url(&self.url).expect("a URL");
        config.reclaim_every = reclaim_every;
        open_postgres_with_clock(config, self.clock.clone()).await.expect("a store")
    }

    fn step_back(&self) {
        self.clock.set(Timestamp::from_micros(self.clock.now().as_micros() - CLOCK_STEP_MICROS));
    }

    /// Returns the keys of all entries that have not been reclaimed, separated by spaces.
    fn unreclaimed_keys(&self) -> String {
        let name = self.url.rsplit('/').next().expect("a name");
        self.postgres
            .sql(name, "SELECT string_agg(key, ' ' ORDER BY key) FROM kv WHERE value IS NOT NULL")
            .expect("the query succeeds")
    }
}

fn put_with_ttl(name: &str, seconds: u64) -> Item {
    let ttl = Some(Ttl::from_seconds(seconds).expect("a valid TTL"));
    Item { key: key(name), mutation: Mutation::Put { value: "v".into(), ttl }, condition: None }
}

async fn write(node: &dyn Store, items: Vec<Item>) -> Outcome {
    node.write(Arc::new(WriteBatch::new(items, None).expect("a batch")))
        .await
        .expect("the write succeeds")
}

/// Tries to acquire a lock with a TTL of ten seconds, and returns whether it succeeded.
async fn try_lock(node: &dyn Store, name: &str) -> bool {
    let item = Item { condition: Some(Condition::Absent), ..put_with_ttl(name, 10) };
    matches!(write(node, vec![item]).await, Outcome::Applied(_))
}

/// A node that has seen the later time must not treat another node's lock as expired.
#[test]
fn lock_stays_exclusive_after_clock_is_set_back() {
    run(async {
        let harness = ClockHarness::new().await;
        let first = harness.node(None).await;
        assert!(try_lock(&*first, "before").await);
        harness.step_back();
        let second = harness.node(None).await;
        assert!(try_lock(&*second, "lock").await, "the lock is free");
        assert!(!try_lock(&*first, "lock").await, "the lock is held");
        assert_eq!(value(&*first, "lock").await.expect("a read").as_deref(), Some("v"));
        // The other key in the batch has a timestamp from before the clock was set back.
        let both = vec![
            Item { condition: Some(Condition::Absent), ..put_with_ttl("lock", 10) },
            put_with_ttl("before", 10),
        ];
        assert!(
            matches!(write(&*second, both).await, Outcome::ConditionFailed(_)),
            "the lock is held"
        );
        harness.clock.advance(Duration::from_secs(10));
        assert!(try_lock(&*first, "lock").await, "the lock has expired");
        assert!(!try_lock(&*second, "lock").await, "the lock is held again");
    });
}

#[test]
fn sweeper_keeps_live_entries_after_clock_is_set_back() {
    run(async {
        let harness = ClockHarness::new().await;
        let first = harness.node(EAGER_RECLAIM_INTERVAL).await;
        write(&*first, vec![put_with_ttl("before", 3_600)]).await;
        harness.step_back();
        let second = harness.node(None).await;
        write(&*second, vec![put_with_ttl("live", 10)]).await;
        write(&*second, vec![put_with_ttl("short", 1)]).await;
        assert_eq!(harness.unreclaimed_keys(), "before live short");
        harness.clock.advance(Duration::from_secs(2));
        let swept = async {
            while harness.unreclaimed_keys().contains("short") {
                kvstore_testkit::pause().await;
            }
        };
        tokio::time::timeout(DEADLINE, swept).await.expect("the first node sweeps");
        assert_eq!(harness.unreclaimed_keys(), "before live");
    });
}

#[test]
fn expired_entry_stays_expired_on_all_nodes_after_clock_is_set_back() {
    run(async {
        let harness = ClockHarness::new().await;
        let first = harness.node(None).await;
        write(&*first, vec![put_with_ttl("read", 10)]).await;
        write(&*first, vec![put_with_ttl("later", 60)]).await;
        harness.clock.advance(Duration::from_secs(11));
        assert_eq!(value(&*first, "read").await.expect("a read"), None);
        harness.step_back();
        let second = harness.node(None).await;
        for node in [&first, &second] {
            assert_eq!(value(&**node, "read").await.expect("a read"), None);
            let if_present =
                Item { condition: Some(Condition::Present), ..put_with_ttl("read", 10) };
            assert!(
                matches!(write(&**node, vec![if_present]).await, Outcome::ConditionFailed(_)),
                "writes also treat the key as missing"
            );
            assert_eq!(value(&**node, "later").await.expect("a read").as_deref(), Some("v"));
        }
    });
}
