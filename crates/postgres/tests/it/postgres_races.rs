//! Tests deterministic races with other database sessions: a row that another session always
//! changes first, a locked row, and a row that changes between the two statements that read a page.

use std::sync::{
    Arc,
    atomic::{AtomicU8, Ordering},
};

use bytes::Bytes;
use kvstore_conformance::START;
use kvstore_postgres::{PoolingMode, PostgresConfig, open_postgres_with_clock};
use kvstore_storage::{ManualClock, RejectionClass, StoreError};
use kvstore_testkit::PostgresServer;
use kvstore_types::{
    Consistency, Item, KeyRange, Mutation, Outcome, Projection, RangeQuery, Ttl, WriteBatch,
};
use tokio::time::timeout;
use tokio_postgres::NoTls;

use crate::{
    postgres::pooler,
    postgres_failures::{
        DEADLINE, FORWARD, HELD, HOLD, MARKER, cluster, key, open, proxy, put, run, value,
    },
};

/// Creates a dedicated database in the shared cluster. Returns the cluster, the database's URL and
/// its name.
async fn database() -> (Arc<PostgresServer>, String, String) {
    let postgres = cluster().await;
    let url = postgres.create_database().expect("a database");
    let name = url.rsplit('/').next().expect("a name").to_owned();
    (postgres, url, name)
}

/// Waits until a session in this database is blocked on a row lock.
async fn wait_for_blocked_session(postgres: &PostgresServer, database: &str) {
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND \
        wait_event_type = 'Lock'";
    let waits = async {
        while postgres.sql(database, waiting).expect("the query succeeds") == "0" {
            kvstore_testkit::pause().await;
        }
    };
    timeout(DEADLINE, waits).await.expect("a session waits for a row");
}

/// Returns SQL that installs a trigger to simulate a competing writer. Just before a row is
/// written, the trigger updates that row from another session. The update fails if the row is
/// locked.
fn race_trigger_sql(postgres: &PostgresServer, database: &str) -> String {
    let connection_string =
        format!("host=127.0.0.1 port={} user=postgres dbname={database}", postgres.port());
    format!(
        "CREATE EXTENSION dblink; CREATE SEQUENCE won; CREATE SEQUENCE kept_out; CREATE FUNCTION \
         race() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF \
         dblink_exec('{connection_string}', format('SET lock_timeout = 20; UPDATE kv SET revision \
         = nextval(''kv_revision'') WHERE key = %L', NEW.key), false) = 'ERROR' THEN PERFORM \
         nextval('kept_out'); ELSE PERFORM nextval('won'); END IF; RETURN NEW; END $$; CREATE \
         TRIGGER race BEFORE INSERT ON kv FOR EACH ROW EXECUTE FUNCTION race()"
    )
}

#[test]
fn write_that_keeps_losing_races_locks_its_row() {
    run(async {
        let (postgres, url, name) = database().await;
        let store = open(&url).await;
        store.write(put("hot", "1")).await.expect("the write succeeds");
        postgres.sql(&name, &race_trigger_sql(&postgres, &name)).expect("the trigger is installed");
        let outcome = store.write(put("hot", "2")).await;
        assert!(matches!(outcome, Ok(Outcome::Applied(_))), "{outcome:?}");
        assert_eq!(value(&*store, "hot").await.expect("a read").as_deref(), Some("2"));
        let races = "SELECT (SELECT last_value FROM won) || ' ' || (SELECT last_value || ' ' || \
            is_called FROM kept_out)";
        assert_eq!(
            postgres.sql(&name, races).expect("the query succeeds"),
            "3 1 true",
            "the numbers of races that the other session won and lost"
        );
    });
}

#[test]
fn read_of_locked_row_through_pooler_respects_lock_timeout() {
    run(async {
        let (_postgres, url, name) = database().await;
        let pooler = tokio::task::spawn_blocking(pooler).await.expect("a task").expect("a pooler");
        let mut config = PostgresConfig::from_url(&pooler.url(&name)).expect("a URL");
        (config.pooling, config.reclaim_every) = (Some(PoolingMode::Transaction), None);
        let clock = Arc::new(ManualClock::at(START));
        let store = open_postgres_with_clock(config, clock.clone()).await.expect("a store");
        let ttl = Ttl::from_seconds(1).ok();
        let item = Item {
            key: key("due"),
            mutation: Mutation::Put { value: "1".into(), ttl },
            condition: None,
        };
        store.write(Arc::new(WriteBatch::one(item, None))).await.expect("the write succeeds");
        clock.set(START.plus_seconds(2));
        let (holder, connection) = tokio_postgres::connect(&url, NoTls).await.expect("a session");
        tokio::spawn(connection);
        holder
            .batch_execute("BEGIN; SELECT 1 FROM kv WHERE key = 'due' FOR UPDATE")
            .await
            .expect("the row is locked");
        // The database's lock timeout must end the wait. If the client's response timeout ended it,
        // the error would report an unresponsive database instead of a lock conflict.
        let all = RangeQuery::of(KeyRange::all());
        let (read, page) =
            tokio::join!(value(&*store, "due"), store.read_range(&all, Consistency::Linearizable));
        let error = read.expect_err("the row is locked");
        assert!(
            matches!(&error, StoreError::Rejected(rejection) if rejection.class == RejectionClass::Overloaded),
            "a read of a locked row failed with {error}"
        );
        let error = page.expect_err("the row is locked");
        assert!(
            matches!(&error, StoreError::Rejected(rejection) if rejection.class == RejectionClass::Overloaded),
            "a page with a locked row failed with {error}"
        );
        holder.batch_execute("ROLLBACK").await.expect("the transaction finishes");
        assert_eq!(value(&*store, "due").await.expect("a read"), None);
    });
}

/// A sweeper locks expired rows in all shards, and so does a page read that checks whether those
/// rows are still being written. If the two deadlock, the read must be retried instead of failing
/// with 503.
#[test]
fn distributed_page_is_retried_after_deadlock_with_sweeper() {
    run(async {
        let (postgres, url, name) = database().await;
        drop(open(&url).await);
        postgres
            .sql(&name, kvstore_testkit::FAKE_CITUS_CATALOG)
            .expect("the table is marked as distributed");
        let clock = Arc::new(ManualClock::at(START));
        let mut config = PostgresConfig::from_url(&url).expect("a URL");
        config.reclaim_every = None;
        let store = open_postgres_with_clock(config, clock.clone()).await.expect("a store");
        let item = |number| {
            let ttl = Ttl::from_seconds(1).ok();
            Item {
                key: key(&format!("due-{number:02}")),
                mutation: Mutation::Put { value: "1".into(), ttl },
                condition: None,
            }
        };
        store
            .write(Arc::new(WriteBatch::new((0..20).map(item).collect(), None).expect("a batch")))
            .await
            .expect("the write succeeds");
        clock.set(START.plus_seconds(2));
        let (sweeper, connection) = tokio_postgres::connect(&url, NoTls).await.expect("a session");
        tokio::spawn(connection);
        sweeper
            .batch_execute("BEGIN; SELECT 1 FROM kv WHERE key = 'due-19' FOR UPDATE")
            .await
            .expect("the row is locked");
        let reading = tokio::spawn({
            let store = Arc::clone(&store);
            async move {
                store.read_range(&RangeQuery::of(KeyRange::all()), Consistency::Linearizable).await
            }
        });
        wait_for_blocked_session(&postgres, &name).await;
        // One of the two sessions gets a deadlock error.
        let _ = sweeper.batch_execute("SELECT 1 FROM kv ORDER BY key FOR UPDATE").await;
        sweeper.batch_execute("ROLLBACK").await.expect("the transaction finishes");
        let page = reading.await.expect("a task").expect("a page").value;
        assert!(page.entries.is_empty() && page.next.is_none(), "{page:?}");
    });
}

/// Large values are read by a separate statement. Without a common snapshot, a row may have changed
/// by then.
#[test]
fn distributed_page_rereads_changed_entries() {
    run(async {
        let (postgres, url, name) = database().await;
        let direct = open(&url).await;
        // The values are too large to be returned together with their headers.
        let large = |letter: &str| letter.repeat(100_000);
        for name in ["first", MARKER, "gone", "last"] {
            direct.write(put(name, &large("a"))).await.expect("the write succeeds");
        }
        postgres
            .sql(&name, kvstore_testkit::FAKE_CITUS_CATALOG)
            .expect("the table is marked as distributed");
        let mode = Arc::new(AtomicU8::new(FORWARD));
        let port = proxy(postgres.port(), Arc::clone(&mode)).await;
        let proxied = open(&url.replace(&postgres.port().to_string(), &port.to_string())).await;
        assert!(!proxied.capabilities().common_snapshot, "the table looks distributed");
        mode.store(HOLD, Ordering::SeqCst);
        let scanning = tokio::spawn({
            let proxied = Arc::clone(&proxied);
            async move {
                proxied
                    .read_range(&RangeQuery::of(KeyRange::all()), Consistency::Linearizable)
                    .await
            }
        });
        let is_held = async {
            while mode.load(Ordering::SeqCst) != HELD {
                kvstore_testkit::pause().await;
            }
        };
        timeout(DEADLINE, is_held).await.expect("the proxy holds the query for the values");
        direct.write(put(MARKER, &large("b"))).await.expect("the write succeeds");
        let delete = Item { key: key("gone"), mutation: Mutation::Delete, condition: None };
        direct.write(Arc::new(WriteBatch::one(delete, None))).await.expect("the write succeeds");
        mode.store(FORWARD, Ordering::SeqCst);
        let page = scanning.await.expect("a task").expect("a page").value;
        // If the page was delayed beyond the scan's time limit, it ends early and returns a cursor.
        let (mut entries, mut next) = (page.entries, page.next);
        while let Some(after) = next {
            let rest = RangeQuery { after: Some(after), ..RangeQuery::of(KeyRange::all()) };
            let page =
                proxied.read_range(&rest, Consistency::Linearizable).await.expect("a page").value;
            entries.extend(page.entries);
            next = page.next;
        }
        let found: Vec<_> = entries
            .iter()
            .map(|entry| (entry.key.as_str(), entry.header.version, entry.value.clone()))
            .collect();
        let (a, b) = (Some(Bytes::from(large("a"))), Some(Bytes::from(large("b"))));
        let expected = [(MARKER, 2, b), ("first", 1, a.clone()), ("last", 1, a)];
        assert!(
            found == expected,
            "versions {:?}",
            found.iter().map(|(name, version, _)| (name, version)).collect::<Vec<_>>()
        );
        let reread = direct
            .read(&key(MARKER), Projection::Full, Consistency::Linearizable)
            .await
            .expect("a read");
        assert_eq!(entries.first(), reread.as_ref(), "the changed entry is internally consistent");
    });
}

/// If recently expired entries are rewritten continuously, retrying the whole page might never
/// finish.
#[test]
fn page_ends_before_concurrently_rewritten_expired_key() {
    run(async {
        let (postgres, url, name) = database().await;
        let clock = Arc::new(ManualClock::at(START));
        let mut config = PostgresConfig::from_url(&url).expect("a URL");
        config.reclaim_every = None;
        let store = open_postgres_with_clock(config, clock.clone()).await.expect("a store");
        let item = |(name, ttl)| Item {
            key: key(name),
            mutation: Mutation::Put { value: "1".into(), ttl },
            condition: None,
        };
        let ttl = Ttl::from_seconds(1).ok();
        let items = [("a", None), ("b", ttl), ("c", ttl), ("d", None), ("e", ttl), ("f", None)]
            .map(item)
            .to_vec();
        store
            .write(Arc::new(WriteBatch::new(items, None).expect("a batch")))
            .await
            .expect("the write succeeds");
        clock.set(START.plus_seconds(2));
        let (writer, connection) = tokio_postgres::connect(&url, NoTls).await.expect("a session");
        tokio::spawn(connection);
        for (reverse, changed, expected_keys, next) in [
            (false, "c", vec!["a"], "b"),
            (true, "e", vec!["f"], "f"),
            (false, "e", vec!["a", "d"], "d"),
        ] {
            let write = format!(
                "BEGIN; UPDATE kv SET revision = nextval('kv_revision') WHERE key = '{changed}'"
            );
            writer.batch_execute(&write).await.expect("the row is locked");
            let reading = tokio::spawn({
                let store = Arc::clone(&store);
                async move {
                    store
                        .read_range(
                            &RangeQuery { reverse, ..RangeQuery::of(KeyRange::all()) },
                            Consistency::Linearizable,
                        )
                        .await
                }
            });
            wait_for_blocked_session(&postgres, &name).await;
            writer.batch_execute("COMMIT").await.expect("the transaction finishes");
            let page = reading.await.expect("a task").expect("a page").value;
            assert_eq!(
                page.entries.iter().map(|entry| entry.key.as_str()).collect::<Vec<_>>(),
                expected_keys,
                "before {changed}"
            );
            assert_eq!(page.next.as_ref().map(|key| key.as_str()), Some(next), "before {changed}");
        }
    });
}

/// A writer may keep its row locked for as long as it waits for a standby. Keys well before that
/// row must remain readable.
#[test]
fn page_ends_before_expired_keys_that_include_a_locked_row() {
    run(async {
        let (_postgres, url, _name) = database().await;
        let clock = Arc::new(ManualClock::at(START));
        let mut config = PostgresConfig::from_url(&url).expect("a URL");
        config.reclaim_every = None;
        let store = open_postgres_with_clock(config, clock.clone()).await.expect("a store");
        for thousand in 0..3 {
            let ttl = Ttl::from_seconds(1).ok();
            let item = |number| {
                let mutation = Mutation::Put { value: "1".into(), ttl };
                Item { key: key(&format!("due-{thousand}{number:03}")), mutation, condition: None }
            };
            store
                .write(Arc::new(
                    WriteBatch::new((0..1_000).map(item).collect(), None).expect("a batch"),
                ))
                .await
                .expect("the write succeeds");
        }
        store.write(put("zone", "1")).await.expect("the write succeeds");
        clock.set(START.plus_seconds(2));
        let (holder, connection) = tokio_postgres::connect(&url, NoTls).await.expect("a session");
        tokio::spawn(connection);
        holder
            .batch_execute("BEGIN; SELECT 1 FROM kv WHERE key = 'due-2500' FOR UPDATE")
            .await
            .expect("the row is locked");
        let page = |reverse| {
            let scan = RangeQuery { reverse, ..RangeQuery::of(KeyRange::all()) };
            let store = Arc::clone(&store);
            async move { store.read_range(&scan, Consistency::Linearizable).await }
        };
        let before = page(false).await.expect("a page").value;
        assert!(before.entries.is_empty(), "{before:?}");
        // The page ends after the first chunk if confirming that chunk was slow.
        let next = before.next.as_ref().map(|key| key.as_str());
        assert!(
            matches!(next, Some("due-0999" | "due-1999")),
            "the page must end at the last key that was confirmed as expired, not at {next:?}"
        );
        let error = page(true).await.expect_err(
            "the locked row is in the first chunk of keys that must be confirmed as expired",
        );
        assert!(
            matches!(&error, StoreError::Rejected(rejection) if rejection.class == RejectionClass::Overloaded),
            "{error}"
        );
    });
}
