//! Every way in which a cached reply can become stale causes an invalidation.

use super::caching_client::{CachingClient, EVERYTHING};
use crate::support::{
    backend::{Backend, TestDatabase, test_each_backend},
    collections::{KINDS, PAGED_LENGTH, add, element, http, succeed},
    resp_client::{LISTEN, RespClient, SMALL_PAGES, assert_starts_with, encode, script, start},
    running::{eventually, expect_exit},
};

test_each_backend!(
    each_write_invalidates_the_key_once,
    collections_are_invalidated_in_each_form,
    http_writes_and_imports_invalidate,
    keys_and_fields_are_invalidated_at_their_deadlines,
    reads_of_scripts_and_blocks_are_tracked,
    read_of_uncommitted_state_is_invalidated,
);

fn each_write_invalidates_the_key_once(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut writer = RespClient::connect(&server);
    let mut client = CachingClient::connect(&server, "");
    let long_name = "n".repeat(1_000);

    for (before, read, write) in [
        ("DEL KEY", "GET KEY", "SET KEY 1"),
        ("SET KEY 1", "GET KEY; GET KEY", "INCR KEY"),
        ("SET KEY 1", "MGET other KEY", "DEL KEY"),
        ("SET KEY 1", "EXISTS KEY", "RENAME KEY renamed"),
        ("SET source 1", "STRLEN KEY", "COPY source KEY REPLACE"),
        ("SET KEY 1", "TTL KEY", "EXPIRE KEY 1000"),
        ("SET KEY 1", "TYPE KEY", "MOVE KEY 9; SELECT 9; DEL KEY"),
        ("DEL KEY; HSET KEY f 1", "HGET KEY f", "HSET KEY g 1"),
        ("DEL KEY", "XREAD STREAMS KEY 0", "XADD KEY * f 1"),
    ] {
        for (database, name) in [(0, "key"), (3, "key"), (0, "ключ"), (3, &*long_name)] {
            let with_name = |commands: &str| {
                format!("SELECT {database}; {}; SELECT 0", commands.replace("KEY", name))
            };
            succeed(&mut writer, &with_name(before));
            client.take_invalidated(&mut writer);

            client.query(&with_name(read));
            succeed(&mut writer, &format!("SELECT 5; SET {name} 1; SELECT 0"));
            assert_eq!(client.take_invalidated(&mut writer), [""; 0], "another database");

            succeed(&mut writer, &with_name(write));
            succeed(&mut writer, &with_name("SET KEY again"));
            assert_eq!(client.take_invalidated(&mut writer), [name], "{read} and {write}");
        }
    }
}

fn collections_are_invalidated_in_each_form(backend: Backend) {
    let (server, _storage) = backend.start(&[&LISTEN[..], &SMALL_PAGES].concat());
    let mut writer = RespClient::connect(&server);
    let mut client = CachingClient::connect(&server, "");

    for kind in KINDS {
        for length in [2, PAGED_LENGTH] {
            let first = element(1);
            let (read, write) = match kind {
                "list" => ("LRANGE k 0 -1", "LSET k 1 same-length-as-before-00".into()),
                "set" => ("SMEMBERS k", format!("SREM k {first}")),
                "zset" => ("ZRANGE k 0 -1", format!("ZINCRBY k 0.5 {first}")),
                "hash" => ("HGETALL k", format!("HSET k {first} {}", element(2))),
                _ => ("XRANGE k - +", "XDEL k 1-1".into()),
            };
            succeed(&mut writer, &format!("DEL k; {}", add(kind, "k", 0..length)));
            client.take_invalidated(&mut writer);

            client.query(read);
            succeed(&mut writer, &write);
            assert_eq!(client.take_invalidated(&mut writer), ["k"], "{kind} of {length}");
        }
    }
}

fn http_writes_and_imports_invalidate(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut writer = RespClient::connect(&server);
    let mut client = CachingClient::connect(&server, "");

    for (method, path, body) in [
        ("PUT", "kv/k/", r#"{"value": {"a": "1"}}"#),
        ("POST", "kv/batch/", r#"{"items": [{"key": "k", "value": 2}]}"#),
        ("DELETE", "kv/k/", ""),
    ] {
        client.query("GET k");
        http(&server, method, path, body);
        assert_eq!(client.take_invalidated(&mut writer), ["k"], "{method} {path}");
    }

    writer.query("SET k exported");
    let exported = expect_exit(&server.client(&["export", "--prefix", "k"], b""), 0);
    writer.query("DEL k");
    client.take_invalidated(&mut writer);
    assert_eq!(client.query("GET k"), "nil");
    expect_exit(&server.client(&["import", "-"], exported.as_bytes()), 0);
    assert_eq!(client.take_invalidated(&mut writer), ["k"]);

    client.query("GET k");
    writer.query("FLUSHALL");
    client.wait_for(EVERYTHING);
}

fn keys_and_fields_are_invalidated_at_their_deadlines(backend: Backend) {
    let (server, _storage) = backend.start(&[&LISTEN[..], &SMALL_PAGES].concat());
    let mut writer = RespClient::connect(&server);
    let paged = add("hash", "k", 0..PAGED_LENGTH);

    for options in ["", "BCAST"] {
        for (create, read, stale) in [
            ("SET k 1 PX 1500", "GET k", "1"),
            ("HSET k f 1 g 1; HPEXPIRE k 1500 FIELDS 1 f", "HGET k f", "1"),
            (&format!("{paged}; HSETEX k PX 1500 FIELDS 1 f 1"), "HEXISTS k f", ":1"),
        ] {
            succeed(&mut writer, &format!("DEL k; {create}"));
            let mut client = CachingClient::connect(&server, options);

            // An invalidation may also come early, and the client then reads the key again.
            while client.query(read) == stale {
                client.wait_for("k");
            }
        }
    }
}

fn reads_of_scripts_and_blocks_are_tracked(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut writer = RespClient::connect(&server);
    let mut client = CachingClient::connect(&server, "");

    let source = "redis.call('GET', 'undeclared') redis.call('SET', 'written', 1) \
        redis.call('SELECT', 2) return redis.call('HGET', 'elsewhere', 'f')";
    client.wire.send(&encode(&[script(source, &["unread"])])).expect("sent");
    assert_eq!(client.wire.next(), "nil");
    client.query("MULTI; GET queued; INCR counted; EXEC");
    client.query("MULTI");
    client.query("GET discarded; DISCARD");

    writer.query("MSET undeclared 1 written 1 unread 1 queued 1 counted 1 discarded 1");
    writer.query("SELECT 2; SET elsewhere 1; SELECT 0");
    assert_eq!(client.take_invalidated(&mut writer), ["elsewhere", "queued", "undeclared"]);
}

/// These commits leave the key as it was, so the change feed has nothing to report.
fn read_of_uncommitted_state_is_invalidated(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut writer = RespClient::connect(&server);

    for options in ["", "NOLOOP", "BCAST", "BCAST NOLOOP"] {
        let mut client = CachingClient::connect(&server, options);
        for commands in [
            "MULTI; SET k 1; GET k; DEL k; EXEC",
            "MULTI; HSET k f 1; HGET k f; HDEL k f; EXEC",
            "MULTI; RPUSH k 1; LLEN k; LPOP k; EXEC",
            "EVAL redis.call('set','k',1)redis.call('get','k')redis.call('del','k') 0",
        ] {
            client.query(commands);
            let invalidated = client.take_invalidated(&mut writer);
            assert!(invalidated.contains(&"k".into()), "{options}: {commands}");
        }
    }
}

#[test]
fn sorts_and_searches_are_tracked() {
    let (server, _dir) = start(&[]);
    let mut writer = RespClient::connect(&server);
    let mut client = CachingClient::connect(&server, "");
    succeed(&mut writer, "RPUSH list 2 1; GEOADD places 13 38 a");

    client.query("SORT_RO list BY weight_*");
    assert_eq!(client.take_invalidated(&mut writer), ["list"], "the weights are not tracked");

    client.query("SORT_RO list; GEOPOS places a; EXISTS sorted near");
    assert_eq!(client.take_invalidated(&mut writer), [""; 0]);
    client.query("SORT list STORE sorted; GEORADIUS places 13 38 1 km STORE near; PING");
    assert_eq!(client.invalidated, ["sorted", "near"]);
}

#[test]
fn deadline_invalidates_even_if_nothing_is_removed() {
    let database = TestDatabase::create();
    let node = database.start_node(&LISTEN);
    let mut client = CachingClient::connect(&node, "");
    database.sql(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no''; END'; \
         CREATE TRIGGER refuse BEFORE UPDATE OR DELETE ON kv FOR EACH ROW \
         WHEN (OLD.key LIKE 'kept%') EXECUTE FUNCTION refuse()",
    );

    for (create, read, expected) in [
        ("SET KEY 1 PX 1000", "GET KEY", "1"),
        ("HSETEX KEY PX 1000 FIELDS 1 f 1", "HGET KEY f", "1"),
    ] {
        // On a slow machine, the deadline can pass before the read.
        let mut attempts = 0..;
        eventually("a reply is cached until its deadline", || {
            let key = format!("kept{}-{}", read.len(), attempts.next().expect("a number"));
            client.query(&create.replace("KEY", &key));
            let is_cached =
                client.try_query(&read.replace("KEY", &key)).is_ok_and(|v| v == expected);
            if is_cached {
                client.wait_for(&key);
            }
            is_cached
        });
    }
}

#[test]
fn write_through_another_postgres_node_invalidates() {
    let database = TestDatabase::create();
    let nodes = [database.start_node(&LISTEN), database.start_node(&LISTEN)];
    let mut writer = RespClient::connect(&nodes[1]);
    let mut client = CachingClient::connect(&nodes[0], "");

    for write in ["SET k 1", "FLUSHALL"] {
        client.query("GET k");
        succeed(&mut writer, write);
        client.wait_for("k");
    }

    // Without a feed, nothing may stay cached, and no further client can start tracking.
    client.query("GET k");
    database.turn_changes("off");
    client.wait_for(EVERYTHING);
    client.query("GET k");
    client.wait_for("k");

    let mut late = RespClient::connect(&nodes[0]);
    eventually("tracking is refused", || late.query("CLIENT TRACKING ON").starts_with('-'));
    assert_starts_with(&late.query("CLIENT TRACKING ON"), "-ERR");
}
