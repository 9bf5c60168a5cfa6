//! Tests which keys a flush deletes, and the setting that protects database 0.

use tempfile::TempDir;

use crate::support::{
    resp_client::{LISTEN, RespClient},
    running::{JSON, ServerProcess, expect_exit, kvstore},
};

const VARIABLE: &str = "KVSTORE_REDIS_PROTECT_DB0";

/// Starts a server without the variable that the other tests set.
fn start(flags: &[&str], variable: Option<&str>) -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    command.arg(dir.path().join("data")).args(LISTEN).args(flags);
    command.env_remove(VARIABLE).envs(variable.map(|text| (VARIABLE, text)));
    (ServerProcess::start_command(command), dir)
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

        wire.query("SET order 1; FLUSHDB");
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
