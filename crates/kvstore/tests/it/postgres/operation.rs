//! Tests a database that also has publications, standbys, partial dumps and long transactions.

use std::process::Stdio;

use kvstore_testkit::{PostgresOptions, PostgresServer};

use super::{
    doctor::{assert_has_check, check_lines, doctor},
    serve::serve,
};
use crate::support::{
    backend::TestDatabase,
    resp_client::RespClient,
    running::{ServerProcess, eventually, expect_exit, run},
};

const REDIS: [&str; 2] = ["--redis-listen", "127.0.0.1:0"];

fn wait_for_health(node: &ServerProcess, status: &str, part: &str) {
    eventually(&format!("the node is {status} with {part:?}"), || {
        let health = node.http_get("/kv-store/v1/health/");
        health.contains(&format!("{{\"status\":\"{status}\"")) && health.contains(part)
    });
}

fn number(database: &TestDatabase, sql: &str) -> u64 {
    database.sql(sql).trim().parse().expect("a number")
}

#[test]
fn published_feed_is_trimmed_and_a_failing_trim_is_reported() {
    let database = TestDatabase::create();
    database.sql("CREATE PUBLICATION everything FOR ALL TABLES");
    let node = database.start_node(&["--changes-kept-mb", "1"]);
    assert!(node.http_get("/kv-store/v1/changes/").starts_with("HTTP/1.1 200"));
    let write = || {
        (0..5).for_each(|_| drop(expect_exit(&node.client(&["put", "k"], &vec![b'x'; 1 << 20]), 0)))
    };
    write();
    eventually("the log is trimmed", || number(&database, "SELECT count(*) FROM kv_changes") < 3);

    database.sql("ALTER TABLE kv_changes REPLICA IDENTITY DEFAULT");
    write();
    wait_for_health(&node, "degraded", "cannot trim the change log");
    node.wait_for("a background job keeps failing");
    assert_eq!(node.metric("kvstore_failing_jobs"), Some(1.0));
    database.sql("ALTER TABLE kv_changes REPLICA IDENTITY FULL");
    wait_for_health(&node, "healthy", "");
}

#[test]
fn job_adds_less_than_600_bytes_to_the_feed() {
    let database = TestDatabase::create();
    let node = database.start_node(&REDIS);
    let (mut wire, job) = (RespClient::connect(&node), format!(" {:0100}", 0));
    wire.query(&format!("RPUSH jobs{}", job.repeat(1_000)));
    let logged = || number(&database, "SELECT end_bytes FROM kv_advance()");
    let before = logged();
    for _ in 0..20 {
        assert_eq!(wire.query(&format!("LPUSH jobs{job}")), ":1001");
        assert_eq!(wire.query("RPOP jobs"), job.trim());
    }
    let bytes = (logged() - before) / 20;
    assert!((1..600).contains(&bytes), "{bytes} bytes for each job");
}

#[test]
fn dump_of_only_the_tables_is_diagnosed_and_repaired() {
    let (source, target) = (TestDatabase::create(), TestDatabase::create());
    expect_exit(&source.start_node(&[]).client(&["put", "k", "v"], b""), 0);
    let tool = |name, arguments: &[&str], input: &str| {
        let mut command =
            PostgresServer::shared().and_then(|server| server.tool(name)).expect("a tool");
        command.args(arguments);
        expect_exit(&run(command, input.as_bytes()), 0)
    };
    let dump = tool("pg_dump", &["-t", "kv*", "-t", "refinery_schema_history", &source.url], "");
    tool("psql", &[&target.url], &dump);
    assert_has_check(&check_lines(&doctor(&target.url, &[]), 1), "tables|problem", "pg_dump -t");
    expect_exit(&run(target.serve_command(&["--migrate", "check"]), b""), 2);
    expect_exit(&target.migrate(&[]), 0);
    let node = target.start_node(&["--migrate", "check"]);
    assert_eq!(expect_exit(&node.client(&["get", "k"], b""), 0), "v");
    assert!(node.http_get("/kv-store/v1/changes/").starts_with("HTTP/1.1 200"));
    expect_exit(&node.client(&["put", "later", "v"], b""), 0);
    assert_eq!(target.sql("SELECT key FROM kv_changes").trim(), "later");
}

#[test]
fn ordinary_role_sees_an_old_transaction_and_a_missing_standby() {
    let settings =
        [("max_prepared_transactions", "1"), ("wal_level", "replica"), ("max_wal_senders", "2")];
    let settings = settings.map(|(name, value)| (name.into(), value.into())).into();
    let postgres =
        PostgresServer::start(PostgresOptions { settings, ..PostgresOptions::default() })
            .expect("PostgreSQL starts");
    let sql = |sql| postgres.sql("postgres", sql).expect("the SQL succeeds");
    sql("CREATE ROLE app LOGIN");
    sql("CREATE DATABASE app OWNER app");
    let url = postgres.url("app").replace("postgres@", "app@");
    let node = serve(&url);
    sql("BEGIN; PREPARE TRANSACTION 'forgotten'");
    sql("DO $$ BEGIN FOR i IN 1..1000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$");
    assert_has_check(&check_lines(&doctor(&url, &[]), 0), "snapshots|warning", "queues");

    sql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (pg_receivewal, other)'");
    sql("SELECT pg_reload_conf()");
    wait_for_health(&node, "degraded", "synchronous standby");
    node.wait_for("synchronous standby");
    let (dir, mut standby) =
        (postgres.socket_dir(), postgres.tool("pg_receivewal").expect("a tool"));
    standby.args(["--synchronous", "--no-loop", "-D"]).arg(dir).stderr(Stdio::null());
    let mut standby = standby.spawn().expect("the standby starts");
    wait_for_health(&node, "healthy", "");
    expect_exit(&node.client(&["put", "k", "v"], b""), 0);
    postgres.stop().expect("PostgreSQL stops");
    standby.wait().expect("the standby exits");
}

#[test]
fn waiting_clients_do_not_make_their_node_download_other_values() {
    let database = TestDatabase::create();
    let port = PostgresServer::shared().expect("PostgreSQL starts").port();
    let proxy = kvstore_testkit::Proxy::start(port).expect("a proxy");
    let (writer, mut reader) = (database.start_node(&REDIS), database);
    reader.url = reader.url.replace(&format!(":{port}/"), &format!(":{}/", proxy.port()));
    let reader = reader.start_node(&REDIS);
    let [mut wire, mut subscriber, mut worker] =
        [&writer, &reader, &reader].map(RespClient::connect);
    subscriber.query("SUBSCRIBE news");
    std::thread::scope(|scope| {
        let popped = scope.spawn(move || worker.query("BLPOP jobs 0"));
        for _ in 0..3 {
            wire.query(&format!("SET k {}", "x".repeat(1 << 20)));
            // A subscriber's PING waits until its node has read the earlier changes.
            subscriber.query("PING");
        }
        wire.query("RPUSH jobs a");
        assert_eq!(popped.join().expect("a reply"), "[jobs a]");
    });
    assert!(proxy.received_bytes() < 1 << 20, "{} bytes", proxy.received_bytes());
}
