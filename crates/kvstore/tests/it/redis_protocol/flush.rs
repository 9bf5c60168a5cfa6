//! Tests which keys a flush deletes, and the setting that protects database 0.

use kvstore_testkit::RedisServer;
use tempfile::TempDir;

use crate::support::{
    backend::TestDatabase,
    cluster_nodes::TestCluster,
    resp_client::{LISTEN, RespClient, assert_starts_with},
    running::{JSON, ServerProcess, eventually, expect_exit, kvstore},
};

const VARIABLE: &str = "KVSTORE_REDIS_PROTECT_DB0";

/// Starts a server without the variable that the other tests set.
pub(crate) fn start(flags: &[&str], variable: Option<&str>) -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (start_in(&dir, flags, variable), dir)
}

fn start_in(dir: &TempDir, flags: &[&str], variable: Option<&str>) -> ServerProcess {
    let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    command.arg(dir.path().join("data")).args(LISTEN).args(flags);
    command.env_remove(VARIABLE).envs(variable.map(|text| (VARIABLE, text)));
    ServerProcess::start_command(command)
}

fn flush_over_http(server: &ServerProcess) -> String {
    server.http("POST /kv-store/v1/redis/", JSON, r#"["FLUSHALL"]"#)
}

#[test]
fn protected_database_0_survives_every_kind_of_flush() {
    let (server, _dir) = start(&[], None);
    expect_exit(&server.client(&["put", "order:17", "paid"], b""), 0);
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("SELECT 1; SET cached 1; SELECT 0"), "+OK; +OK; +OK");
    for commands in [
        "FLUSHDB",
        "flushdb ASYNC",
        "FLUSHALL",
        "SELECT 1; FLUSHALL SYNC",
        "MULTI; DEL order:17; SET new 1; FLUSHDB; EXEC",
        "SELECT 1; MULTI; FLUSHDB; SELECT 0; FLUSHDB; EXEC",
        "SELECT 1; EVAL redis.call('DEL','cached')redis.pcall('FLUSHALL') 0",
        "SELECT 1; EVAL redis.call('SELECT',0)redis.call(ARGV[1]) 0 FLUSHDB",
    ] {
        let replies = wire.query(commands);
        assert!(
            replies.contains("-ERR ") && replies.contains("--redis-protect-db0=false"),
            "{commands}: {replies}"
        );
        let values = wire.query("SELECT 1; GET cached; SELECT 0; GET order:17");
        assert_eq!(values, "+OK; 1; +OK; paid", "{commands}");
    }
    assert_eq!(
        wire.query("SELECT 1; FLUSHDB; GET cached; SELECT 0; GET order:17"),
        "+OK; +OK; nil; +OK; paid"
    );
}

#[test]
fn flush_that_would_delete_nothing_in_database_0_succeeds() {
    for flags in [&[][..], &["--redis-protect-db0"]] {
        let (server, _dir) = start(flags, None);
        let mut wire = RespClient::connect(&server);
        assert_eq!(wire.query("PUBLISH channel message; FLUSHDB; SELECT 2"), ":0; +OK; +OK");
        for flush in ["FLUSHALL", "MULTI; FLUSHALL; EXEC", "EVAL redis.call('FLUSHALL') 0"] {
            let replies = wire.query(&format!("SET cached 1; {flush}; DBSIZE"));
            assert!(!replies.contains("-ERR") && replies.ends_with(":0"), "{flush}: {replies}");
        }
    }
}

#[test]
fn the_setting_decides_which_interfaces_may_flush_database_0() {
    for (flag, variable, protects_port, protects_http) in [
        (None, None, true, false),
        (Some("--redis-protect-db0"), None, true, true),
        (Some("--redis-protect-db0=false"), None, false, false),
        (None, Some("true"), true, true),
        (None, Some("1"), true, true),
        (None, Some("false"), false, false),
    ] {
        let (server, _dir) = start(flag.as_slice(), variable);
        let mut wire = RespClient::connect(&server);

        expect_exit(&server.client(&["put", "order", "1"], b""), 0);
        wire.query("FLUSHDB");
        assert_eq!(wire.query("EXISTS order") == ":1", protects_port, "{flag:?} {variable:?}");

        wire.query("SET order 1");
        let response = flush_over_http(&server);
        assert_eq!(wire.query("EXISTS order") == ":1", protects_http, "{flag:?} {variable:?}");
        assert_eq!(response.contains("--redis-protect-db0"), protects_http, "{response}");
    }
}

#[test]
fn a_key_that_equals_a_database_prefix_does_not_survive_a_flush() {
    let (server, _dir) = start(&[], None);
    let mut wire = RespClient::connect(&server);
    for flush in ["FLUSHALL", "MULTI; FLUSHALL; EXEC", "SELECT 1; FLUSHDB; SELECT 0"] {
        expect_exit(&server.client(&["put", "db1:", "x"], b""), 0);
        wire.query(flush);
        assert!(server.http_get("/kv-store/v1/kv/db1:/").contains("404"), "{flush}");
    }
}

const FLUSHES: [&str; 4] =
    ["FLUSHDB", "FLUSHALL ASYNC", "MULTI; FLUSHDB; EXEC", "EVAL redis.call('FLUSHDB') 0"];

#[track_caller]
fn assert_flushes(server: &ServerProcess, flush: &str) {
    let mut wire = RespClient::connect(server);
    assert_ne!(wire.query("DBSIZE"), ":0", "the flush should have something to delete");
    let replies = wire.query(&format!("{flush}; DBSIZE"));
    assert!(!replies.contains("-ERR") && replies.ends_with(":0"), "{flush}: {replies}");
}

#[track_caller]
fn assert_refuses(server: &ServerProcess, reason: &str) {
    let mut wire = RespClient::connect(server);
    let keys = wire.query("DBSIZE");
    for flush in FLUSHES {
        let replies = wire.query(flush);
        assert!(replies.contains("-ERR") && replies.contains(reason), "{flush}: {replies}");
    }
    assert_eq!(wire.query("DBSIZE"), keys);
}

#[track_caller]
fn send(server: &ServerProcess, request: &str, body: &str) {
    assert_starts_with(&server.http(request, JSON, body), "HTTP/1.1 20");
}

#[test]
fn any_first_write_of_a_redis_client_leaves_database_0_flushable() {
    let first_writes = [
        "SET k 1",
        "HSET k f v",
        "MULTI; INCR k; RPUSH l 1; EXEC",
        "SELECT 3; EVAL redis.call('SELECT',0)redis.call('SET','k',1) 0",
        "SELECT 1; SET a 1; SELECT 10; SET a 1; SELECT 9; SET k 1; MOVE k 0",
        "PUBLISH news 1; MULTI; SET gone 1; FLUSHDB; SET k 1; EXEC",
    ];
    for (write, flush) in first_writes.into_iter().zip(FLUSHES.into_iter().cycle()) {
        let (server, _dir) = start(&[], None);
        assert!(!RespClient::connect(&server).query(write).contains("-ERR"), "{write}");
        assert_flushes(&server, flush);
    }
}

#[test]
fn redis_over_http_and_imports_from_redis_count_as_redis_clients() {
    let (server, dir) = start(&[], None);
    send(&server, "POST /kv-store/v1/redis/", r#"["SET", "k", "1"]"#);
    assert_flushes(&server, "FLUSHDB");

    let redis = RedisServer::start(&[]).unwrap();
    let mut source = RespClient::connect_to_port(redis.port());
    source.query("SET s 1; HSET h f v; XADD x 1-1 f v");
    source.query(&format!("RPUSH l {}", ["element"; 2_000].join(" ")));
    let (imported, _imported_dir) = start(&[], None);
    expect_exit(&imported.client(&["import", "--from-redis", &redis.url()], b""), 0);
    assert_flushes(&imported, "FLUSHDB");

    // These requests store no value in database 0.
    RespClient::connect(&server).query("MSET a 1 b 2");
    send(&server, "PUT /kv-store/v1/kv/db1:k/", r#"{"value": 1}"#);
    send(&server, "PATCH /kv-store/v1/kv/a/", r#"{"ttl": 3600}"#);
    send(&server, "DELETE /kv-store/v1/kv/b/", "");
    server.stop();
    assert_flushes(&start_in(&dir, &[], None), "FLUSHDB");
}

#[test]
fn any_value_from_the_rest_api_protects_database_0_for_good() {
    let writes = [
        ("PUT /kv-store/v1/kv/k/", r#"{"value": 1}"#),
        ("PATCH /kv-store/v1/kv/k/", r#"{"increment": 1}"#),
        (
            "POST /kv-store/v1/kv/batch/",
            r#"{"items": [{"key": "db1:a", "value": 1}, {"key": "k", "value": 1}]}"#,
        ),
        ("POST /kv-store/v1/elements/k/", r#"{"type": "list", "elements": ["a"]}"#),
        (
            "POST /kv-store/v1/calls/",
            r#"{"calls": [{"method": "PUT", "path": "/kv-store/v1/kv/k/", "body": {"value": 1}}]}"#,
        ),
        ("import", r#"{"key": "k", "value": 1}"#),
    ];
    for (request, body) in writes {
        // The marker must not depend on the setting, which can change later.
        let (server, dir) = start(&[], Some("false"));
        RespClient::connect(&server).query("SET cached 1");
        if request == "import" {
            expect_exit(&server.client(&["import", "-"], body.as_bytes()), 0);
        } else {
            send(&server, request, body);
        }

        drop(server);
        assert_refuses(&start_in(&dir, &[], None), "the REST API has written");
    }
}

#[test]
fn keys_of_an_unknown_origin_are_protected_until_they_are_gone() {
    let (source, _source_dir) = start(&[], None);
    send(&source, "PUT /kv-store/v1/kv/order/", r#"{"value": 1}"#);
    let exported = source.client(&["export", "--with-metadata"], b"").stdout;

    for removal in [&["redis", "FLUSHDB"][..], &["redis", "DEL", "order", "cached"]] {
        let (server, _dir) = start(&[], None);
        let mut wire = RespClient::connect(&server);
        // A flush of an empty store writes nothing, which would rule out the import.
        assert_eq!(wire.query("FLUSHALL"), "+OK");
        expect_exit(&server.client(&["import", "--with-metadata", "-"], &exported), 0);
        wire.query("SET cached 1");
        assert_refuses(&server, "may belong to the REST API");

        expect_exit(&server.client(removal, b""), 0);
        eventually("the database is known to be empty", || {
            wire.query("SET cached 1; FLUSHDB; DEL cached") == "+OK; +OK; :0"
        });
    }
}

#[test]
fn the_setting_protects_the_keys_of_redis_clients_too() {
    let (server, _dir) = start(&["--redis-protect-db0"], None);
    RespClient::connect(&server).query("SET cached 1");
    assert_refuses(&server, "--redis-protect-db0 is set");
}

fn nodes_agree_about_the_writers(first: &ServerProcess, second: &ServerProcess) {
    for (flush, [writer, flusher]) in
        FLUSHES.into_iter().zip([[first, second], [second, first]].repeat(2))
    {
        assert_eq!(RespClient::connect(writer).query("SET cached 1; RPUSH l 1"), "+OK; :1");
        assert_flushes(flusher, flush);
    }

    send(first, "PUT /kv-store/v1/kv/order/", r#"{"value": 1}"#);
    assert_refuses(first, "the REST API has written");
    assert_refuses(second, "the REST API has written");
}

#[test]
fn cluster_nodes_agree_about_the_writers() {
    let mut cluster = TestCluster::new(3);
    cluster.set(VARIABLE, "");
    let cluster = cluster.started(&LISTEN);
    let [leader, follower, _] = cluster.roles();
    cluster.put(follower, "db1:ready");
    nodes_agree_about_the_writers(cluster.server(follower), cluster.server(leader));
}

#[test]
fn nodes_on_postgres_agree_about_the_writers() {
    let database = TestDatabase::create();
    let [first, second] = [(); 2].map(|()| {
        let mut command = database.serve_command(&LISTEN);
        command.env_remove(VARIABLE);
        ServerProcess::start_command(command)
    });
    nodes_agree_about_the_writers(&first, &second);
}

#[test]
fn flush_in_several_steps_follows_the_same_rule() {
    let (server, _dir) = start(&["--memory-mb", "128"], None);
    let fill =
        || RespClient::connect(&server).fill((0..100_000).map(|number| format!("k{number}")));
    fill();
    assert_flushes(&server, "FLUSHDB");
    assert!(server.log().contains("so it takes steps"), "{}", server.log());

    fill();
    send(&server, "PUT /kv-store/v1/kv/z/", r#"{"value": 1}"#);
    assert_starts_with(&RespClient::connect(&server).query("FLUSHDB"), "-ERR FLUSHALL, and");
    assert_eq!(RespClient::connect(&server).query("DBSIZE"), ":100001");
}
