//! Tests that late writes do not take effect. A write is late if its caller has stopped waiting or
//! its node has stalled.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use kvstore_postgres::{PostgresConfig, open_postgres};
use kvstore_storage::{OpenError, RejectionClass, Store, StoreError};
use kvstore_testkit::PostgresServer;
use tokio::time::timeout;
use tokio_postgres::{Client, NoTls};

use crate::postgres_failures::{
    DEADLINE, FORWARD, HELD, HOLD, MARKER, cluster, open, proxy, put, run, value,
};

const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

async fn database() -> (Arc<PostgresServer>, String) {
    let postgres = cluster().await;
    let url = postgres.create_database().expect("a database");
    (postgres, url)
}

async fn open_with_short_timeouts(url: &str) -> Arc<dyn Store> {
    let mut config = PostgresConfig::from_url(url).expect("a URL");
    (config.write_max, config.arrival_max, config.connections) = (SHORT_TIMEOUT, SHORT_TIMEOUT, 2);
    open_postgres(config).await.expect("a store")
}

/// Retries a write that was not applied, because a stalled machine can exceed the short timeouts.
async fn write_until_applied(store: &dyn Store, name: &str, value: &str) {
    while let Err(error) = store.write(put(name, value)).await {
        assert!(error.is_retryable(), "{error}");
    }
}

/// Opens a separate database session.
async fn session(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.expect("a session");
    tokio::spawn(connection);
    client
}

/// Waits until `time` has elapsed on the database's clock.
async fn wait_on_database_clock(session: &Client, time: Duration) {
    let clock = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint";
    let now =
        async || session.query_one(clock, &[]).await.expect("the query succeeds").get::<_, i64>(0);
    let end = now().await + i64::try_from(time.as_micros()).expect("a short time");
    while now().await < end {
        kvstore_testkit::pause().await;
    }
}

/// A write that timed out while waiting for a row lock must not be applied when the lock is
/// released.
#[test]
fn timed_out_writes_are_not_applied_when_rows_are_unlocked() {
    run(async {
        let (_postgres, url) = database().await;
        let (store, other) = (open_with_short_timeouts(&url).await, open(&url).await);
        let names: Vec<String> = (0..8).map(|number| format!("held-{number}")).collect();
        for name in &names {
            write_until_applied(&*store, name, "old").await;
        }
        let mut holder = session(&url).await;
        let held = holder.transaction().await.expect("a transaction");
        held.execute("SELECT key FROM kv WHERE key LIKE 'held-%' FOR UPDATE", &[])
            .await
            .expect("the rows");
        let writes: Vec<_> =
            names.iter().map(|name| (put(name, "late"), Arc::clone(&store))).collect();
        let writes: Vec<_> = writes
            .into_iter()
            .map(|(batch, store)| tokio::spawn(async move { store.write(batch).await }))
            .collect();
        for write in writes {
            let error = write.await.expect("a task").expect_err("the row is locked");
            assert!(
                matches!(&error, StoreError::Rejected(rejection) if rejection.class == RejectionClass::Overloaded),
                "a write that was not applied failed with {error}"
            );
        }
        held.commit().await.expect("the lock is released");
        // Any write that was still in flight would complete before this one.
        write_until_applied(&*store, "after", "1").await;
        for name in &names {
            assert_eq!(
                value(&*other, name).await.expect("a read").as_deref(),
                Some("old"),
                "the timed-out write to {name} was applied"
            );
        }
    });
}

/// The bodies of canceled writes must not stay in the queue while the database is stalled.
#[test]
fn canceled_write_frees_its_body_while_other_writes_are_blocked() {
    run(async {
        let (_postgres, url) = database().await;
        let store = open(&url).await;
        let names = ["held-1", "held-2"];
        for name in names {
            store.write(put(name, "old")).await.expect("the write succeeds");
        }
        let (mut holder, watcher) = (session(&url).await, session(&url).await);
        let held = holder.transaction().await.expect("a transaction");
        held.execute("SELECT key FROM kv WHERE key LIKE 'held-%' FOR UPDATE", &[])
            .await
            .expect("the rows");
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
            AND wait_event_type = 'Lock'";
        let mut others = Vec::new();
        // Start the maximum number of concurrent commit groups.
        for (number, name) in (1_i64..).zip(names) {
            let store = Arc::clone(&store);
            others.push(tokio::spawn(async move { store.write(put(name, "new")).await }));
            let is_in_flight = async {
                while watcher
                    .query_one(waiting, &[])
                    .await
                    .expect("the query succeeds")
                    .get::<_, i64>(0)
                    < number
                {
                    kvstore_testkit::pause().await;
                }
            };
            timeout(DEADLINE, is_in_flight).await.expect("the write waits for its row lock");
        }
        let batch = put("given-up", "1");
        let body = Arc::downgrade(&batch);
        let mut write = store.write(batch);
        tokio::select! {
            biased;
            written = &mut write => panic!("no further commit group should be able to start: \
                {written:?}"),
            () = std::future::ready(()) => {}
        }
        drop(write);
        let is_freed = async {
            while body.strong_count() > 0 {
                kvstore_testkit::pause().await;
            }
        };
        timeout(DEADLINE, is_freed).await.expect("the body is freed");
        assert!(
            others.iter().all(|other| !other.is_finished()),
            "the other writes are still in flight"
        );
        held.rollback().await.expect("the lock is released");
        for other in others {
            other.await.expect("a task").expect("the write succeeds");
        }
    });
}

/// If a node stalls between taking its snapshot and sending its statement, the statement must not
/// write anything, because other nodes no longer expect it.
#[test]
fn late_statement_writes_nothing() {
    run(async {
        let (postgres, url) = database().await;
        let mode = Arc::new(AtomicU8::new(FORWARD));
        let port = proxy(postgres.port(), Arc::clone(&mode)).await;
        let (store, other) = (
            open_with_short_timeouts(&url.replace(&postgres.port().to_string(), &port.to_string()))
                .await,
            open(&url).await,
        );
        let direct = session(&url).await;
        mode.store(HOLD, Ordering::SeqCst);
        let write = tokio::spawn({
            let (store, mode) = (Arc::clone(&store), Arc::clone(&mode));
            async move {
                // On a stalled machine, the write can time out before it sends its statement.
                loop {
                    let result = store.write(put("late", MARKER)).await;
                    if mode.load(Ordering::SeqCst) != HOLD {
                        return result;
                    }
                }
            }
        });
        let is_held = async {
            while mode.load(Ordering::SeqCst) != HELD {
                kvstore_testkit::pause().await;
            }
        };
        timeout(DEADLINE, is_held).await.expect("the proxy holds the statement");
        wait_on_database_clock(&direct, SHORT_TIMEOUT * 2).await;
        mode.store(FORWARD, Ordering::SeqCst);
        let error = write.await.expect("a task").expect_err("the statement arrived too late");
        assert!(
            matches!(&error, StoreError::Rejected(rejection) if rejection.class == RejectionClass::Overloaded),
            "a write that was not applied failed with {error}"
        );
        assert_eq!(value(&*other, "late").await.expect("a read"), None);
        write_until_applied(&*store, "late", "in time").await;
        assert_eq!(value(&*other, "late").await.expect("a read").as_deref(), Some("in time"));
    });
}

/// A lock conflict must not close the connection, because a new connection has to prepare all
/// statements again.
#[test]
fn lock_conflict_keeps_the_connection_open() {
    run(async {
        let (_postgres, url) = database().await;
        let store = open_with_short_timeouts(&url).await;
        write_until_applied(&*store, "held", "1").await;
        let mut holder = session(&url).await;
        let pids_query = "SELECT string_agg(pid::text, ' ' ORDER BY pid) FROM pg_stat_activity \
            WHERE datname = current_database() AND application_name = 'kvstore'";
        let watcher = session(&url).await;
        let pids = async || {
            watcher
                .query_one(pids_query, &[])
                .await
                .expect("the query succeeds")
                .get::<_, Option<String>>(0)
        };
        let before = pids().await;
        assert!(before.is_some(), "the store has a connection");
        let held = holder.transaction().await.expect("a transaction");
        held.execute("SELECT key FROM kv WHERE key = 'held' FOR UPDATE", &[])
            .await
            .expect("the row");
        store.write(put("held", "2")).await.expect_err("the row is locked");
        held.rollback().await.expect("the lock is released");
        write_until_applied(&*store, "held", "3").await;
        assert_eq!(value(&*store, "held").await.expect("a read").as_deref(), Some("3"));
        let after = pids().await.expect("the store has connections");
        let before = before.expect("a connection");
        assert!(
            before.split(' ').all(|pid| after.split(' ').any(|other| other == pid)),
            "the backend PIDs changed from {before} to {after}"
        );
    });
}

/// A read-only role must fail at startup. Otherwise the node would report itself as ready and
/// reject every write as retryable.
#[test]
fn role_without_permissions_is_rejected_at_startup() {
    run(async {
        let (_postgres, url) = database().await;
        drop(open(&url).await);
        let owner = session(&url).await;
        let role = format!("reader_{}", url.rsplit('/').next().expect("a name").replace('-', "_"));
        let grants = format!(
            "CREATE ROLE {role} LOGIN; GRANT SELECT ON ALL TABLES IN SCHEMA public TO {role}; \
             GRANT SELECT ON kv_revision TO {role}"
        );
        owner.batch_execute(&grants).await.expect("a role");
        let as_reader = url.replacen("postgres@", &format!("{role}@"), 1);
        assert_ne!(as_reader, url, "the URL names its role");
        let error = open_postgres(PostgresConfig::from_url(&as_reader).expect("a URL")).await.err();
        owner
            .batch_execute(&format!("DROP OWNED BY {role}; DROP ROLE {role}"))
            .await
            .expect("the role is dropped");
        let Some(OpenError::Database(reason)) = error else { panic!("{error:?}") };
        assert!(
            reason.contains(&format!("GRANT INSERT, UPDATE, DELETE ON kv TO \"{role}\";")),
            "{reason}"
        );
    });
}
