//! Tests which keys a flush deletes, and the setting that protects database 0.

use tempfile::TempDir;

use crate::support::{
    resp_client::{LISTEN, RespClient, start},
    running::{ServerProcess, expect_exit},
};

#[test]
fn protected_database_0_survives_every_kind_of_flush() {
    let (server, _dir) = start(&["--redis-protect-db0"]);
    expect_exit(&server.client(&["put", "order:17", "paid"], b""), 0);
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("SELECT 1; SET cached 1; SELECT 0"), "+OK; +OK; +OK");
    for commands in [
        "FLUSHDB",
        "flushdb ASYNC",
        "FLUSHALL",
        "SELECT 1; FLUSHALL SYNC",
        "MULTI; DEL order:17; FLUSHDB; EXEC",
        "SELECT 1; MULTI; FLUSHDB; SELECT 0; FLUSHDB; EXEC",
        "EVAL redis.call('DEL','order:17')redis.pcall('FLUSHALL') 0",
        "SELECT 1; EVAL redis.call('SELECT',0)redis.call(ARGV[1]) 0 FLUSHDB",
    ] {
        let replies = wire.query(commands);
        assert!(
            replies.contains("-ERR FLUSHALL, and") && replies.contains("--redis-protect-db0"),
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
fn the_environment_turns_the_protection_on_and_off() {
    for (value, is_protected) in [("true", true), ("1", true), ("false", false)] {
        let dir = TempDir::new().expect("a directory");
        let environment = [("KVSTORE_REDIS_PROTECT_DB0", value)];
        let server = ServerProcess::start_with(&dir.path().join("data"), &LISTEN, &environment);
        let reply = RespClient::connect(&server).query("FLUSHDB");
        assert_eq!(reply != "+OK", is_protected, "{value}: {reply}");
    }
}

#[test]
fn a_key_that_equals_a_database_prefix_does_not_survive_a_flush() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for flush in ["FLUSHALL", "MULTI; FLUSHALL; EXEC", "SELECT 1; FLUSHDB; SELECT 0"] {
        expect_exit(&server.client(&["put", "db1:", "x"], b""), 0);
        wire.query(flush);
        assert!(server.http_get("/kv-store/v1/kv/db1:/").starts_with("HTTP/1.1 404"), "{flush}");
    }
}
