//! A database whose clock is set back while its nodes run: they keep one time.

use std::{sync::Arc, time::Duration};

use kvstore_conformance::{EAGER, START};
use kvstore_postgres::{PostgresConfig, open_postgres_at};
use kvstore_storage::{Clock, ManualClock, Store};
use kvstore_testkit::Postgres;
use kvstore_types::{Condition, Item, Mutation, Outcome, Timestamp, Ttl, WriteBatch};

use crate::postgres_failures::{DEADLINE, cluster, key, run, value};

const STEP: i64 = 20_000_000;

/// A database, and the clock of its machine.
struct Deployment {
    postgres: Arc<Postgres>,
    url: String,
    clock: Arc<ManualClock>,
}

impl Deployment {
    async fn new() -> Self {
        let postgres = cluster().await;
        let url = postgres.database().expect("a database");
        Self { postgres, url, clock: Arc::new(ManualClock::at(START)) }
    }

    async fn node(&self, reclaim_every: Option<Duration>) -> Arc<dyn Store> {
        let mut config = PostgresConfig::from_url(&self.url).expect("a URL");
        config.reclaim_every = reclaim_every;
        open_postgres_at(config, self.clock.clone()).await.expect("a store")
    }

    fn step_back(&self) {
        self.clock.set(Timestamp::from_micros(self.clock.now().as_micros() - STEP));
    }

    /// Entries, without those that were reclaimed.
    fn entries(&self) -> String {
        let name = self.url.rsplit('/').next().expect("a name");
        self.postgres
            .sql(name, "SELECT string_agg(key, ' ' ORDER BY key) FROM kv WHERE value IS NOT NULL")
            .expect("an answer")
    }
}

fn for_seconds(name: &str, seconds: u64) -> Item {
    let ttl = Some(Ttl::from_seconds(seconds).expect("a time to live"));
    Item { key: key(name), mutation: Mutation::Put { value: "v".into(), ttl }, condition: None }
}

async fn write(node: &dyn Store, items: Vec<Item>) -> Outcome {
    node.write(Arc::new(WriteBatch::new(items, None).expect("a batch"))).await.expect("an answer")
}

/// Takes a lock of ten seconds. Says whether it was free.
async fn locks(node: &dyn Store, name: &str) -> bool {
    let item = Item { condition: Some(Condition::Absent), ..for_seconds(name, 10) };
    matches!(write(node, vec![item]).await, Outcome::Applied(_))
}

/// The node that had seen the later time took the lock of the other for expired.
#[test]
fn two_clients_do_not_hold_one_lock_after_the_clock_was_set_back() {
    run(async {
        let bed = Deployment::new().await;
        let older = bed.node(None).await;
        assert!(locks(&*older, "before").await);
        bed.step_back();
        let younger = bed.node(None).await;
        assert!(locks(&*younger, "lock").await, "it is free");
        assert!(!locks(&*older, "lock").await, "it is held");
        assert_eq!(value(&*older, "lock").await.expect("a read").as_deref(), Some("v"));
        // The stamp of another key in the batch is from before the step.
        let both = vec![
            Item { condition: Some(Condition::Absent), ..for_seconds("lock", 10) },
            for_seconds("before", 10),
        ];
        assert!(matches!(write(&*younger, both).await, Outcome::ConditionFailed(_)), "it is held");
        bed.clock.advance(Duration::from_secs(10));
        assert!(locks(&*older, "lock").await, "it has expired");
        assert!(!locks(&*younger, "lock").await, "it is held again");
    });
}

#[test]
fn no_sweep_deletes_live_entries_after_the_clock_was_set_back() {
    run(async {
        let bed = Deployment::new().await;
        let older = bed.node(EAGER).await;
        write(&*older, vec![for_seconds("before", 3_600)]).await;
        bed.step_back();
        let younger = bed.node(None).await;
        write(&*younger, vec![for_seconds("live", 10)]).await;
        write(&*younger, vec![for_seconds("short", 1)]).await;
        assert_eq!(bed.entries(), "before live short");
        bed.clock.advance(Duration::from_secs(2));
        let swept = async {
            while bed.entries().contains("short") {
                kvstore_testkit::pause().await;
            }
        };
        tokio::time::timeout(DEADLINE, swept).await.expect("the older node sweeps");
        assert_eq!(bed.entries(), "before live");
    });
}

#[test]
fn what_one_node_told_to_have_expired_stays_absent_on_all_after_the_clock_was_set_back() {
    run(async {
        let bed = Deployment::new().await;
        let older = bed.node(None).await;
        write(&*older, vec![for_seconds("read", 10)]).await;
        write(&*older, vec![for_seconds("later", 60)]).await;
        bed.clock.advance(Duration::from_secs(11));
        assert_eq!(value(&*older, "read").await.expect("a read"), None);
        bed.step_back();
        let younger = bed.node(None).await;
        for node in [&older, &younger] {
            assert_eq!(value(&**node, "read").await.expect("a read"), None);
            let there = Item { condition: Some(Condition::Present), ..for_seconds("read", 10) };
            assert!(
                matches!(write(&**node, vec![there]).await, Outcome::ConditionFailed(_)),
                "it is absent to writes too"
            );
            assert_eq!(value(&**node, "later").await.expect("a read").as_deref(), Some("v"));
        }
    });
}
