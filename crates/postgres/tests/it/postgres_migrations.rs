//! Tests schema migrations and whole-table locks while other sessions use the tables.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures_util::future::join_all;
use kvstore_postgres::{PostgresConfig, migrate_postgres, open_postgres};
use kvstore_testkit::{PgBouncer, PoolMode, PostgresOptions, PostgresServer};
use kvstore_types::{Header, RestoreBatch, RestoreItem, RestoreOutcome, Revision, Timestamp};
use tokio::{task::spawn_blocking, time::timeout};
use tokio_postgres::{Client, NoTls};

use crate::postgres_failures::{DEADLINE, cluster, key, open, put, run};

async fn session(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.expect("a session");
    tokio::spawn(connection);
    client
}

async fn count(session: &Client, sql: &str) -> i64 {
    session.query_one(sql, &[]).await.expect("the query succeeds").get(0)
}

/// Polls a counting query until it returns a nonzero result.
async fn wait_until_nonzero(what: &str, session: &Client, sql: &str) {
    let waited = timeout(DEADLINE, async {
        while count(session, sql).await == 0 {
            kvstore_testkit::pause().await;
        }
    });
    assert!(waited.await.is_ok(), "timed out after {DEADLINE:?} waiting until {what}");
}

/// Reverts the schema to version 2, because migration 3 needs a lock that conflicts with a dump.
const REVERT_TO_SCHEMA_2: &str = "DROP FUNCTION kv_capture, kv_advance CASCADE; DROP TABLE \
    kv_changes, kv_commits; DROP SEQUENCE kv_change_steps; ALTER TABLE kv DROP COLUMN media_type; \
    DELETE FROM refinery_schema_history WHERE version > 2";
const KVSTORE_SESSIONS: &str = "FROM pg_stat_activity WHERE datname = current_database() AND \
    application_name = 'kvstore'";

/// A migration that waits for a dump must not block reads, and its retries must not leak sessions.
#[test]
fn reads_continue_while_a_migration_waits_for_a_dump() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        open(&url).await.shutdown().await.expect("the first open creates the tables");
        let (dump, reader) = (session(&url).await, session(&url).await);
        reader.batch_execute(REVERT_TO_SCHEMA_2).await.expect("the previous schema");
        dump.batch_execute("BEGIN; SELECT count(*) FROM kv").await.expect("a dump");
        let mut config = PostgresConfig::from_url(&url).expect("a URL");
        (config.connections, config.reclaim_every) = (4, None);
        let has_read = AtomicBool::new(false);
        // Each write attempts the migration again. Keep writing until the reader has finished, so
        // that each of its reads can overlap with an attempt.
        let migrate = async {
            let store = open_postgres(config).await.expect("a store that waits for its database");
            loop {
                let error = store.write(put("k", "1")).await.expect_err("the schema is too old");
                if has_read.load(Ordering::SeqCst) && error.to_string().contains("pg_dump") {
                    return store;
                }
                kvstore_testkit::pause().await;
            }
        };
        let waits = format!(
            "SELECT count(*) {KVSTORE_SESSIONS} AND wait_event_type = 'Lock' AND query LIKE '%ADD \
             COLUMN%'"
        );
        // Use the same lock timeout as the sessions of other nodes.
        reader.batch_execute("SET lock_timeout = 1000").await.expect("a lock timeout");
        let read = async {
            let mut failures = 0;
            for _ in 0..3 {
                wait_until_nonzero("the migration waits for the dump", &reader, &waits).await;
                failures += u32::from(reader.query("SELECT count(*) FROM kv", &[]).await.is_err());
            }
            // A stalled machine can delay the migration's lock timeout, and so fail one read.
            assert!(failures <= 1, "{failures} reads failed while the migration was waiting");
            has_read.store(true, Ordering::SeqCst);
        };
        let (store, ()) = tokio::join!(migrate, read);
        dump.batch_execute("COMMIT").await.expect("the dump finishes");
        store.write(put("k", "1")).await.expect("a write succeeds after the dump");
        assert!(
            count(&reader, &format!("SELECT count(*) {KVSTORE_SESSIONS}")).await <= 4,
            "sessions were leaked"
        );
    });
}

/// PostgreSQL does not notice a client disconnect while the session waits for a lock.
#[test]
fn canceled_connection_attempt_does_not_leak_a_session() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        open(&url).await.shutdown().await.expect("the first open creates the tables");
        let (holder, watcher) = (session(&url).await, session(&url).await);
        wait_until_nonzero(
            "the first node has disconnected",
            &watcher,
            &format!("SELECT (count(*) = 0)::int::bigint {KVSTORE_SESSIONS}"),
        )
        .await;
        holder.batch_execute("BEGIN; LOCK TABLE refinery_schema_history").await.expect("a lock");
        let opening = tokio::spawn(open_postgres(PostgresConfig::from_url(&url).expect("a URL")));
        wait_until_nonzero(
            "a node waits for the lock",
            &watcher,
            &format!("SELECT count(*) {KVSTORE_SESSIONS} AND wait_event_type = 'Lock'"),
        )
        .await;
        opening.abort();
        wait_until_nonzero(
            "the node's session has closed",
            &watcher,
            &format!("SELECT (count(*) = 0)::int::bigint {KVSTORE_SESSIONS}"),
        )
        .await;
    });
}

/// In transaction pooling mode, a session-level lock would stay with the pooler's session and block
/// the next migration forever.
#[test]
fn migration_through_a_pooler_does_not_leak_a_lock() {
    run(async {
        let postgres = cluster().await;
        let port = postgres.port();
        let pooler = spawn_blocking(move || PgBouncer::start(port, PoolMode::Transaction, 5))
            .await
            .expect("a task")
            .expect("a pooler");
        // A lock leaks only if the first and last transactions of a migration run in different
        // sessions. The pooler uses its sessions in rotation, so with a particular number of
        // sessions, both transactions could get the same one. The test therefore runs with four
        // sessions and with five.
        for sessions in [4, 5] {
            let direct = postgres.create_database().expect("a database");
            let url = pooler.url(direct.rsplit('/').next().expect("a name"));
            let clients = join_all((0..sessions).map(|_| session(&url))).await;
            for statement in ["BEGIN", "COMMIT"] {
                for client in &clients {
                    client.batch_execute(statement).await.expect("a transaction");
                }
            }
            // Deliberately leave `pooling` at its default, although the pooler is in transaction
            // mode.
            let migrated = migrate_postgres(PostgresConfig::from_url(&url).expect("a URL")).await;
            assert!(migrated.expect("the migration succeeds") > 0);
            let locks = "SELECT count(*) FROM pg_locks JOIN pg_database ON pg_database.oid = \
                database WHERE locktype = 'advisory' AND datname = current_database()";
            assert_eq!(
                count(&session(&direct).await, locks).await,
                0,
                "a lock was leaked in one of {sessions} sessions"
            );
        }
    });
}

/// A restore must wait for its lock long enough for PostgreSQL to cancel a conflicting autovacuum.
#[test]
fn restore_interrupts_an_autovacuum() {
    run(async {
        let settings = vec![("autovacuum_naptime".into(), "1s".into())];
        let start = move || {
            Arc::new(
                PostgresServer::start(PostgresOptions { settings, ..PostgresOptions::default() })
                    .expect("a cluster"),
            )
        };
        let postgres = spawn_blocking(start).await.expect("a task");
        let url = postgres.create_database().expect("a database");
        let store = open(&url).await;
        let watcher = session(&url).await;
        // Slow the vacuum to a tenth of a second per page, to imitate a large table under load.
        let slow = "ALTER TABLE kv SET (autovacuum_vacuum_threshold = 1, \
            autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_cost_delay = 100, \
            autovacuum_vacuum_cost_limit = 1); INSERT INTO kv SELECT 'old-' || n, repeat('x', \
            1000)::bytea, 1000, 1, n, 0, 1, 1 FROM generate_series(1, 5000) AS n; SELECT \
            setval('kv_revision', 5000); UPDATE kv SET version = 2";
        watcher.batch_execute(slow).await.expect("a table with many dead rows");
        wait_until_nonzero(
            "an autovacuum is running",
            &watcher,
            "SELECT count(*) FROM pg_stat_progress_vacuum WHERE relid = 'kv'::regclass",
        )
        .await;
        let at = Timestamp::from_micros(1);
        let header = Header {
            version: 1,
            revision: Revision(1),
            created_at: at,
            updated_at: at,
            expires_at: None,
            value_len: 0,
        };
        let item = RestoreItem::new(key("restored"), header, "value".into()).expect("an item");
        let restored = store
            .restore(Arc::new(RestoreBatch::new(Revision(5000), vec![item]).expect("a batch")))
            .await;
        assert!(matches!(restored, Ok(RestoreOutcome::Restored { .. })), "{restored:?}");
    });
}
