//! Tests `kvstore import --follow`.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use kvstore_testkit::{Proxy, RedisServer, Signal};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    Move, documented_url, kill_tracker,
    relay::{AFTER_COPY, Relay},
};
use crate::{
    support::{
        collections::{add, succeed},
        libraries::{library, load},
        noise::seed,
        resp_client::{RespClient, port, start},
        running::eventually,
    },
    transfer::redis_migration::{assert_same_contents, contents, fill},
};

/// `#` stands for a random number, and `@` for another one. Many of these fail on the key's type.
const WRITES: [&str; 24] = [
    "SET k# @",
    "SET k# @ PX 20",
    "SET k# @ PX 150; PEXPIRE k# 500000",
    "INCR k#",
    "PERSIST k#",
    "EXPIRE k# 100@0",
    "DEL k#",
    "RENAME k# k@",
    "MOVE k# 3",
    "RPUSH k# @",
    "LPOP k#",
    "SADD k# @",
    "SPOP k#",
    "ZADD k# @ m@",
    "HSET k# f@ @",
    "HDEL k# f@",
    "XADD k# * f @",
    "XGROUP CREATE k# group 0 MKSTREAM",
    "XREADGROUP GROUP group c@ COUNT 1 STREAMS k# >",
    "SETBIT k# @ 1",
    "RPUSH queue @; LPOP queue",
    "SELECT 0",
    "SELECT 1",
    "SELECT 3",
];

/// Sends random writes until `stop` is set, and at least `count` of them.
pub(super) fn write_randomly(port: u16, seed: u64, count: usize, stop: &AtomicBool) {
    let mut wire = RespClient::connect_to_port(port);
    let mut random = StdRng::seed_from_u64(seed);
    for sent in 0.. {
        if sent >= count && stop.load(Ordering::Relaxed) {
            return;
        }
        let [first, second] = [(); 2].map(|()| random.random_range(0..60).to_string());
        let template = WRITES.choose(&mut random).expect("there are writes");
        wire.query(&template.replace('#', &first).replace('@', &second));
    }
}

/// Returns the last delivered ID and the pending entries of each random stream.
pub(super) fn consumer_groups(wire: &mut RespClient) -> Vec<String> {
    let mut groups = Vec::new();
    for (database, number) in [0, 1, 3].into_iter().flat_map(|db| (0..60).map(move |n| (db, n))) {
        let info = wire.query(&format!("SELECT {database}; XINFO GROUPS k{number}"));
        if let Some((_, rest)) = info.split_once("last-delivered-id ") {
            let pending = wire.query(&format!("XPENDING k{number} group"));
            groups.push(format!("{database} {number} {:?} {pending}", rest.split(' ').next()));
        }
    }
    groups
}

fn moves_every_type(redis: RedisServer, has_field_ttls: bool) {
    let mut servers = Move::from(redis);
    fill(&mut servers.source);
    succeed(&mut servers.source, &format!("SELECT 0; {}", add("list", "queue", 0..3_000)));
    load(&mut servers.source, &library("removed", "return 0"));

    let url = documented_url(&servers.redis);

    let stop = AtomicBool::new(false);
    let port = servers.redis.port();
    let import = thread::scope(|scope| {
        scope.spawn(|| write_randomly(port, seed(), 5_000, &stop));
        let import = servers.follow(&url, &[]);
        stop.store(true, Ordering::Relaxed);
        import
    });

    // Tracking reports none of these.
    succeed(&mut servers.source, "XGROUP CREATE created group 0 MKSTREAM; FUNCTION FLUSH");
    load(&mut servers.source, &library("late", "return 7"));
    if has_field_ttls {
        let expiring = "HSET fields a 1 b 2 c 3; HPEXPIRE fields 1 FIELDS 1 a";
        succeed(
            &mut servers.source,
            &format!("{expiring}; HPEXPIREAT fields 4102444800123 FIELDS 1 b"),
        );
    }

    let output = import.finish(0);
    assert!(!output.contains("all keys are copied again"), "{output}");
    succeed(&mut servers.source, "SET later 1 PX 150");
    eventually("the short TTLs have passed", || servers.source.query("EXISTS later") == ":0");
    let expected = contents(&mut servers.source);
    assert_same_contents(&mut servers.target, &expected);
    assert_eq!(consumer_groups(&mut servers.target), consumer_groups(&mut servers.source));

    let libraries = servers.target.query("SELECT 0; FUNCTION LIST");
    assert!(libraries.contains("late") && !libraries.contains("removed"), "{libraries}");
    if has_field_ttls {
        let deadlines = servers.target.query("HPEXPIRETIME fields FIELDS 3 a b c");
        assert_eq!(deadlines, "[:-2 :4102444800123 :-1]");
    }
}

#[test]
fn every_type_is_moved_from_redis() {
    moves_every_type(RedisServer::start(&[]).unwrap(), false);
}

#[test]
fn every_type_is_moved_from_running_redis_8() {
    moves_every_type(RedisServer::start_version_8(&[]).unwrap(), true);
}

#[test]
fn every_type_is_moved_from_running_valkey() {
    moves_every_type(RedisServer::start_valkey(&[]).unwrap(), true);
}

#[test]
fn another_kvstore_can_be_followed() {
    let mut servers = Move::from_redis();
    let (source, _dir) = start(&[]);
    let mut wire = RespClient::connect(&source);
    succeed(&mut wire, "SET a 1; SET b 1; SELECT 2; SET a 2; SET b 2");

    let import = servers.follow(&format!("redis://127.0.0.1:{}", port(&source)), &[]);
    succeed(&mut wire, "INCR a; DEL b; HSET c f v; SELECT 0; INCR b");
    servers.wait_for("SELECT 2; MGET a b; HGET c f", "+OK; [3 nil]; v");
    import.finish(0);
    assert_eq!(contents(&mut servers.target), contents(&mut wire));
}

#[test]
fn only_copied_keys_are_deleted() {
    let mut servers = Move::from_redis();
    succeed(&mut servers.target, "SET own 1; SELECT 1; SET own 1; SET a own; SELECT 0");
    succeed(&mut servers.source, "SET a 1; SET b 1; SET c 1");
    let import = servers.follow(&servers.redis.url(), &["--keep-extra-keys"]);

    succeed(&mut servers.source, "MULTI; SET own 2; DEL own; DEL a; EXEC");
    servers.wait_for("MGET own a b", "[1 nil 1]");
    succeed(&mut servers.source, "FLUSHALL; SET c 2");
    servers.wait_for("MGET own b c", "[1 nil 2]");

    assert!(import.finish(0).contains("1 entry stored"));
    assert_eq!(servers.target.query("SELECT 1; MGET own a"), "+OK; [1 own]");
}

#[test]
fn changes_during_a_lost_connection_are_copied() {
    let mut servers = Move::from_redis();
    let proxy = Proxy::start(servers.redis.port()).unwrap();
    succeed(&mut servers.source, "SET a 1; SET b 1");
    let import = servers.follow(&format!("redis://127.0.0.1:{}", proxy.port()), &[]);

    proxy.refuse();
    succeed(&mut servers.source, "DEL a; SET b 2; SELECT 4; SET c 3");
    import.0.wait_for_log("connecting again").unwrap();
    proxy.heal();
    servers.wait_for("SELECT 0; MGET a b; SELECT 4; GET c", "+OK; [nil 2]; +OK; 3");

    kill_tracker(&mut servers.source);
    succeed(&mut servers.source, "SET c 4");
    import.finish(0);
    assert_eq!(servers.target.query("GET c"), "4");
}

#[test]
fn source_that_does_not_return_is_an_error() {
    let servers = Move::from_redis();
    let import = servers.follow(&servers.redis.url(), &["--retry-for", "1"]);
    servers.redis.kill().unwrap();
    assert!(import.expect_exit(2).contains("did not return"));
}

#[test]
fn swapped_databases_are_copied_again() {
    // With equal names, neither the counts nor a listing show the swap.
    for second_database in ["SET a 2; SET b 2", "SET c 2; SET d 2", "SET a 2", "PING"] {
        for selected in ["", "/0"] {
            let mut servers = Move::from_redis();
            succeed(&mut servers.source, &format!("SET a 1; SET b 1; SELECT 1; {second_database}"));
            let import =
                servers.follow(&format!("{}{selected}", documented_url(&servers.redis)), &[]);

            succeed(&mut servers.source, "SWAPDB 0 1");
            import.finish(0);
            let mut expected = contents(&mut servers.source);
            expected.retain(|(database, _), _| selected.is_empty() || *database == 0);
            assert_eq!(contents(&mut servers.target), expected, "{second_database} {selected}");
        }
    }
}

#[test]
fn selection_applies_to_changes_too() {
    let mut servers = Move::from_redis();
    let long = format!("app:{}", "k".repeat(400));
    succeed(&mut servers.source, &format!("SELECT 1; SET app:a 1; SET {long} 1; SET other 1"));
    let url = format!("{}/1", servers.redis.url());
    let import = servers.follow(&url, &["--match", "app:*", "--prefix", "db5:new:"]);

    succeed(&mut servers.source, &format!("DEL {long}; SET app:b 2; SET another 2"));
    succeed(&mut servers.source, "XGROUP CREATE app:s group 0 MKSTREAM; SELECT 0; SET app:c 3");

    // Other databases and names may keep changing.
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                servers.source.query("SELECT 0; INCR app:a; SELECT 1; INCR other");
            }
        });
        import.0.signal(Signal::TERM).unwrap();
        let mut import = import;
        import.0.blocking_wait().unwrap();
        stop.store(true, Ordering::Relaxed);
        import.expect_exit(0);
    });
    let keys = servers.target.query("DBSIZE; SELECT 5; KEYS *");
    assert_eq!(keys, ":0; +OK; [new:app:a new:app:b new:app:s]");
}

#[test]
fn key_that_cannot_be_copied_counts_only_if_it_remains() {
    for (last_write, code) in [("DEL db1:name", 0), ("PING", 2)] {
        let mut servers = Move::from_redis();
        succeed(&mut servers.source, "SET a 1; SET db1:name 1");
        let import = servers.follow(&servers.redis.url(), &[]);
        import.0.wait_for_log("so far, the key \"db1:name\"").unwrap();

        succeed(&mut servers.source, &format!("INCR db1:name; {last_write}"));
        assert_eq!(import.finish(code).contains("1 entry stored, 1 skipped"), code == 2);
    }
}

#[test]
fn source_without_tracking_is_refused_before_copying() {
    let mut servers = Move::from_redis();
    let url = documented_url(&servers.redis);
    succeed(&mut servers.source, "SET a 1; ACL SETUSER mover -client");

    let output = servers.spawn(&url, &["--follow"]).expect_exit(2);
    assert!(output.contains("needs client tracking"), "{output}");
    assert_eq!(servers.target.query("DBSIZE"), ":0");
    assert!(servers.spawn(&url, &["--skip-invalid"]).expect_exit(2).contains("--allow-changes"));
    servers.spawn(&url, &["--allow-changes"]).expect_exit(0);
}

#[test]
fn write_during_the_last_pass_is_reported() {
    for (change, arguments, code) in [
        ("SET a 2", &[][..], 2),
        ("DEL a", &[], 2),
        ("SELECT 3; SET new 1", &[], 2),
        ("FLUSHALL", &[], 2),
        ("SET a 2", &["--allow-changes"], 0),
        ("SET short 1 PX 1", &[], 0),
    ] {
        let mut servers = Move::from_redis();
        succeed(&mut servers.source, "SET a 1; XADD stream 1 f v");
        let relay = Relay::start(servers.redis.port());
        let import = servers.follow(&format!("redis://127.0.0.1:{}", relay.port), arguments);

        relay.before(AFTER_COPY, move |wire| drop(succeed(wire, change)));
        assert_eq!(import.finish(code).contains("during the last pass"), code == 2, "{change}");
        assert!(relay.has_acted());
    }
}

#[test]
fn second_signal_aborts_the_last_pass() {
    let servers = Move::from_redis();
    let import = servers.follow(&servers.redis.url(), &[]);
    servers.redis.signal(Signal::STOP).unwrap();
    import.0.signal(Signal::INT).unwrap();
    import.0.wait_for_log("making the last pass").unwrap();
    assert!(import.finish(130).contains("interrupted"));
}

#[test]
fn evictions_of_copies_cause_no_scan() {
    let mut servers =
        Move::with_flags(RedisServer::start(&[]).unwrap(), &["--cache-prefix", "key:"]);
    servers.source.fill((0..500).map(|number| format!("key:{number}")));
    let import = servers.follow(&servers.redis.url(), &[]);

    succeed(&mut servers.target, "FLUSHALL");
    assert!(!import.finish(0).contains("copied again"));
}

#[test]
fn string_that_becomes_too_large_leaves_no_outdated_copy() {
    let limit = ["--max-value-bytes", "100"];
    let mut servers = Move::with_flags(RedisServer::start(&[]).unwrap(), &limit);
    succeed(&mut servers.source, "SET a 1; SET b 1");
    let import = servers.follow(&servers.redis.url(), &[]);

    succeed(&mut servers.source, "SETRANGE a 100 x; SETRANGE b 100 x");
    servers.wait_for("MGET a b", "[nil nil]");
    succeed(&mut servers.source, "SET b 2");
    assert!(import.finish(2).contains("1 entry stored, 1 skipped"));
    assert_eq!(servers.target.query("MGET a b"), "[nil 2]");
}
