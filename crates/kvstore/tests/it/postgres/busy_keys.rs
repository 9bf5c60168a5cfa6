//! Tests that a node with a slow connection to the database makes progress on keys that a faster
//! node keeps busy.

use std::time::Duration;

use kvstore_testkit::{
    FAKE_CITUS_CATALOG, PgBouncer, PoolMode, PostgresServer, Proxy, TrafficDirection, TrafficFlow,
};

use super::pooler::serve;
use crate::support::{
    backend::TestDatabase,
    collections::{PAGED_LENGTH, add, flags, http, succeed, with_workers},
    resp_client::RespClient,
    running::{PRODUCTION_LIMITS, ServerProcess, eventually},
};

const LATENCY: Duration = Duration::from_millis(20);
const HELD_LOCKS: &str = "SELECT count(*) > 0 FROM pg_locks WHERE locktype = 'advisory' \
    AND classid = 'kv'::regclass AND objid <> 0 AND granted AND pid IN ( \
    SELECT pid FROM pg_stat_activity WHERE application_name = 'slow')";

/// The writes of the fast node and of the slow node. Each pair uses the same key.
const WRITES: [(&str, &str); 7] = [
    ("RPUSH list 1", "RPUSH list 2"),
    ("HINCRBY counts field 1", "HINCRBY counts field 1; HINCRBY counts other 1"),
    ("SET text 1", "APPEND text 2"),
    ("INCR number", "MULTI; INCR number; SET own 1; EXEC"),
    ("INCR hidden", "EVAL return(redis.call('INCR','hidden')) 0"),
    ("PUT kv/document/", "EVAL return(redis.call('COPY',KEYS[1],'copy','REPLACE')) 1 document"),
    ("HSET hash field 1", "PATCH kv/hash/"),
];

struct Nodes {
    fast: ServerProcess,
    slow: ServerProcess,
    proxy: Proxy,
}

impl Nodes {
    /// `port` is that of the database or of its pooler.
    fn start(database: &TestDatabase, port: u16, arguments: &[&str]) -> Self {
        let name = database.url.rsplit('/').next().expect("a name");
        let url = |port| format!("postgres://postgres@127.0.0.1:{port}/{name}");
        let arguments = [&flags("3600000"), &PRODUCTION_LIMITS[..], arguments].concat();
        let proxy = Proxy::start(port).expect("a proxy");

        let fast = serve(&url(port), &arguments);
        let slow = serve(&(url(proxy.port()) + "?application_name=slow"), &arguments);
        proxy.set(TrafficDirection::ToClient, TrafficFlow::Latency(LATENCY));
        Self { fast, slow, proxy }
    }

    fn assert_slow_node_makes_progress(&self) {
        succeed(&mut RespClient::connect(&self.fast), &add("hash", "hash", 0..PAGED_LENGTH));
        for (fast_write, slow_write) in WRITES {
            with_workers([(); 4].map(|()| writer(&self.fast, fast_write)), || {
                let mut write = writer(&self.slow, slow_write);
                (0..3).for_each(|_| write());
            });
        }
    }
}

/// Returns a function that sends a Redis command or an HTTP request, which must succeed.
fn writer<'a>(node: &'a ServerProcess, write: &'a str) -> impl FnMut() + Send + 'a {
    let mut wire = RespClient::connect(node);
    move || match write.split_once(' ') {
        Some(("PUT", path)) => http(node, "PUT", path, r#"{"value": 1}"#),
        Some(("PATCH", path)) => http(node, "PATCH", path, r#"{"merge": {"patched": "1"}}"#),
        _ => drop(succeed(&mut wire, write)),
    }
}

fn database_port() -> u16 {
    PostgresServer::shared().expect("PostgreSQL starts").port()
}

#[test]
fn slow_node_makes_progress() {
    Nodes::start(&TestDatabase::create(), database_port(), &[]).assert_slow_node_makes_progress();
}

#[test]
fn slow_node_makes_progress_behind_a_transaction_pooler() {
    let pooler = PgBouncer::start(database_port(), PoolMode::Transaction, 17).expect("a pooler");
    let arguments = ["--database-pooling", "transaction"];
    let nodes = Nodes::start(&TestDatabase::create(), pooler.port(), &arguments);
    nodes.assert_slow_node_makes_progress();
}

#[test]
fn slow_node_makes_progress_on_a_distributed_table() {
    let database = TestDatabase::create();
    database.migrate(&[]);
    database.sql(FAKE_CITUS_CATALOG);
    Nodes::start(&database, database_port(), &[]).assert_slow_node_makes_progress();
}

#[test]
fn node_that_hangs_with_a_lock_delays_the_others_only_for_a_while() {
    let database = TestDatabase::create();
    let nodes = Nodes::start(&database, database_port(), &[]);
    let mut slow = RespClient::connect(&nodes.slow);

    with_workers([(); 4].map(|()| writer(&nodes.fast, "RPUSH list 1")), || {
        eventually("the slow node hangs while it holds a lock", || {
            nodes.proxy.set(TrafficDirection::ToServer, TrafficFlow::Pass);
            slow.send(b"RPUSH list 2\r\n").expect("sent");
            while !slow.has_reply() {
                if database.sql(HELD_LOCKS) == "t" {
                    nodes.proxy.set(TrafficDirection::ToServer, TrafficFlow::Hold);
                    return database.sql(HELD_LOCKS) == "t";
                }
            }
            slow.next();
            false
        });

        // The workers fail the test if one of their commands gets an error.
        eventually("the database ends the lock", || database.sql(HELD_LOCKS) == "f");
        writer(&nodes.fast, "RPUSH list 3")();
    });
}

/// The statement's commit may wait for the disk, and other writers would then mistake its lock for
/// a key lock.
#[test]
fn test_for_key_locks_holds_no_lock_until_the_commit() {
    let allocate = include_str!("../../../../postgres/src/database/sql/allocate_revisions.sql");
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");

    let sql = format!(
        "CREATE TABLE kv (); CREATE TABLE kv_meta (name text, value bigint); \
         CREATE SEQUENCE kv_revision; PREPARE allocate AS {allocate}; EXECUTE allocate(1, true); \
         SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
    );
    let rows = postgres.sql(url.rsplit('/').next().expect("a name"), &sql).expect("a result");
    assert!(rows.ends_with("|f\n0"), "{rows}");
}
