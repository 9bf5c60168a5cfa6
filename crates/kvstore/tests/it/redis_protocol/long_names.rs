//! Tests that clients see the same key and channel names as on Redis, whatever their length.

#![expect(clippy::indexing_slicing, reason = "an unexpected reply must fail the test")]

use std::collections::BTreeSet;

use kvstore_testkit::RedisServer;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::support::{
    backend::TestDatabase,
    cluster_nodes::{TestCluster, wait_for_leader},
    collections::{http, items, stored_parts, succeed},
    noise::seed,
    resp_client::{CommandArgs, LISTEN, RespClient, WireReply, split_command, start},
    running::{ServerProcess, eventually},
};

/// The ways in which a key comes into being. `#` stands for its name.
const CREATIONS: [&str; 37] = [
    "SET # v",
    "SET # v NX",
    "SETEX # 9000 v",
    "MSET a 1 # 2",
    "MSETNX # 1",
    "GETSET # v",
    "APPEND # v",
    "SETRANGE # 1 v",
    "SETBIT # 1 1",
    "BITFIELD # SET u8 0 1",
    "INCR #",
    "HSET # f v",
    "HINCRBY # f 1",
    "RPUSH # v",
    "SADD # v",
    "ZADD # 1 v",
    "XADD # 1 f v",
    "XGROUP CREATE # g 0 MKSTREAM",
    "PFADD # v",
    "PFMERGE # none",
    "SET a 1; BITOP NOT # a",
    "SET a 1; RENAME a #",
    "SET a 1; COPY a #",
    "SET a 1; COPY a # DB 3",
    "SET # 1; MOVE # 3",
    "RPUSH l v; LMOVE l # LEFT LEFT",
    "RPUSH l v; BRPOPLPUSH l # 1",
    "SADD s v; SMOVE s # v",
    "SADD s v; SUNIONSTORE # s",
    "ZADD z 1 v; ZUNIONSTORE # 1 z",
    "ZADD z 1 v; ZRANGESTORE # z 0 1",
    "MULTI; HSET # f v; EXEC",
    "EVAL redis.call('SET',ARGV[1],1) 0 #",
    "SET # 1; DEL #; INCR #",
    "SET # 1; RENAME # a",
    "SET # 1; DEL #",
    "GET #; MGET a #; EXISTS #",
];

/// Returns a name of up to 4 KiB. Many of the names are near the length at which they are
/// shortened, and many share the part that a shortened name keeps.
pub(crate) fn random_name(random: &mut StdRng) -> Vec<u8> {
    let units: [&[u8]; 9] = [
        b"k",
        b":",
        b"*",
        b"\"",
        b"\0",
        b"\xff",
        "é".as_bytes(),
        "😀".as_bytes(),
        "\u{10FE80}".as_bytes(),
    ];
    let lengths = [1..20, 205..220, 235..260, 260..4_096].choose(random).expect("a range").clone();
    let filler = *units.choose(random).expect("a unit");
    let mut name = filler.repeat(random.random_range(lengths) - 1);
    name.truncate(4_080);
    for _ in 0..random.random_range(1..4) {
        name.extend(*units.choose(random).expect("a unit"));
    }
    name
}

/// Replaces each `#` in commands that are separated by `; `.
pub(crate) fn with_name(commands: &str, name: &[u8]) -> Vec<CommandArgs> {
    let replace = |word: Vec<u8>| if word == b"#" { name.to_vec() } else { word };
    commands
        .split("; ")
        .map(|line| split_command(line).into_iter().map(replace).collect())
        .collect()
}

pub(crate) fn scan_all(wire: &mut RespClient, pattern: &[u8]) -> BTreeSet<WireReply> {
    let mut names = BTreeSet::new();
    let mut cursor = "0".to_owned();
    loop {
        let mut reply =
            items(wire.call(&[b"SCAN", cursor.as_bytes(), b"MATCH", pattern, b"COUNT", b"500"]));
        names.extend(items(reply.remove(1)));
        cursor = reply[0].to_string();
        if cursor == "0" {
            return names;
        }
    }
}

fn random_pattern(random: &mut StdRng, name: &[u8]) -> Vec<u8> {
    let literal = |bytes: &[u8]| bytes.iter().flat_map(|byte| [b'\\', *byte]).collect::<Vec<_>>();
    let (start, end) = name.split_at(random.random_range(0..name.len()));
    match random.random_range(0..4) {
        0 => literal(name),
        1 => [literal(start), b"*".into()].concat(),
        2 => [b"*".into(), literal(&end[end.len().saturating_sub(9)..])].concat(),
        _ => [literal(start), b"?".into(), literal(&end[1..])].concat(),
    }
}

fn listings_match_redis(writer: &ServerProcess, reader: &ServerProcess) {
    let redis = RedisServer::start(&[]).expect("Redis starts");
    let mut redis = RespClient::connect_to_port(redis.port());
    let [mut writer, mut reader] = [writer, reader].map(RespClient::connect);
    let mut random = StdRng::seed_from_u64(seed());
    for database in [0, 1, 15, 3] {
        for wire in [&mut redis, &mut writer, &mut reader] {
            succeed(wire, &format!("SELECT {database}"));
        }
        let mut patterns = vec![b"*".to_vec(), Vec::new()];
        for (number, creation) in CREATIONS.iter().enumerate() {
            let names = [random_name(&mut random), format!("{number:0300}{database}").into_bytes()];
            patterns.push(random_pattern(&mut random, &names[0]));
            for name in names.into_iter().chain([Vec::new()]) {
                for command in with_name(&format!("DEL #; {creation}"), &name).chunks(1) {
                    assert_eq!(
                        writer.pipeline(command).ok(),
                        redis.pipeline(command).ok(),
                        "{creation}"
                    );
                }
            }
        }
        [&mut writer, &mut redis]
            .map(|wire| wire.call(&[b"SET", b"", b"v"]))
            .iter()
            .for_each(|reply| assert_eq!(reply.to_string(), "+OK"));
        for pattern in patterns {
            let expected = scan_all(&mut redis, &pattern);
            let keys = BTreeSet::from_iter(items(reader.call(&[b"KEYS", &pattern])));
            for found in [keys, scan_all(&mut reader, &pattern)] {
                let wrong = found.symmetric_difference(&expected).next().map(ToString::to_string);
                assert_eq!(wrong, None, "{}", pattern.escape_ascii());
            }
        }
    }
    let name = "r".repeat(300);
    let reply =
        writer.query(&format!("SELECT 9; MULTI; SET {name} 1; KEYS *r; SCAN 0; EXEC; RANDOMKEY"));
    assert!(reply.ends_with(&format!("[+OK [{name}] [0 [{name}]]]; {name}")), "{reply}");
}

fn subscribers_get_whole_names(writer: &ServerProcess, reader: &ServerProcess) {
    let mut writer = RespClient::connect(writer);
    let mut random = StdRng::seed_from_u64(seed());
    for name in
        (0..8).map(|_| random_name(&mut random)).chain([vec![b'c'; 243], vec![b'c'; 1 << 20]])
    {
        let name = [b"n", &name[1..]].concat();
        let keyspace = [b"__keyspace@7__:", &*name].concat();
        let [mut by_name, mut by_pattern] = [reader; 2].map(RespClient::connect);
        succeed(
            &mut by_pattern,
            "CONFIG SET notify-keyspace-events KEA; PSUBSCRIBE n*; PSUBSCRIBE __keyevent@7*",
        );
        for channel in [&name, &keyspace] {
            assert_eq!(
                items(by_name.call(&[b"SUBSCRIBE", channel]))[1],
                WireReply::Bulk(channel.clone())
            );
        }
        let expect = |wire: &mut RespClient, channel: &[u8], payload: &[u8]| {
            let message = items(wire.read().expect("a message"));
            assert!(
                message.ends_with(&[channel, payload].map(|bytes| WireReply::Bulk(bytes.into())))
            );
        };
        writer.pipeline(&with_name("SELECT 7; PUBLISH # hello", &name)).expect("replies");
        expect(&mut by_name, &name, b"hello");
        expect(&mut by_pattern, &name, b"hello");
        let expiry = [("SET # 1 PX 300", "set"), ("PING", "expired")];
        let expiry = expiry.into_iter().filter(|_| name.len() == 1 << 20);
        for (command, event) in [("SET # 1", "set"), ("DEL #", "del")].into_iter().chain(expiry) {
            writer.pipeline(&with_name(command, &name)).expect("a reply");
            expect(&mut by_name, &keyspace, event.as_bytes());
            expect(&mut by_pattern, format!("__keyevent@7__:{event}").as_bytes(), &name);
        }
    }
}

#[test]
fn names_are_exact_on_a_single_node() {
    let (server, _dir) = start(&["--collect-every-ms", "50"]);
    listings_match_redis(&server, &server);
    subscribers_get_whole_names(&server, &server);
}

#[test]
fn names_are_exact_in_a_cluster() {
    let layout = TestCluster::new(3);
    let nodes = layout.spawn_members(&LISTEN);
    let leader = wait_for_leader(|node| nodes[node].is_leader());
    let [writer, reader] = [1, 2].map(|offset| &nodes[(leader + offset) % 3]);
    eventually("the nodes know each other's versions", || {
        RespClient::connect(writer)
            .try_query("SELECT 5; SADD s v")
            .is_ok_and(|reply| reply.contains("; :"))
    });
    listings_match_redis(writer, reader);
    subscribers_get_whole_names(writer, reader);
}

#[test]
fn names_are_exact_on_postgres() {
    let database = TestDatabase::create();
    database.turn_changes("on");
    let [writer, reader] = [(); 2].map(|()| database.start_node(&LISTEN));
    listings_match_redis(&writer, &reader);
    subscribers_get_whole_names(&writer, &reader);
}

#[test]
fn stored_key_gains_its_name_at_a_write_and_the_name_is_collected_after_the_key() {
    let database = TestDatabase::create();
    let server = database.start_node(&[&LISTEN[..], &["--collect-every-ms", "50"]].concat());
    let mut wire = RespClient::connect(&server);
    let [name, other] = ["k", "o"].map(|letter| letter.repeat(300));
    let alias = kvstore_types::redis_names::stored_key(0, name.as_bytes()).unwrap();
    http(&server, "PUT", &format!("kv/{alias}/"), r#"{"value":"1"}"#);
    assert_eq!(wire.query(&format!("GET {name}; KEYS *")), format!("1; [{alias}]"));
    assert_eq!(
        wire.query(&format!("INCR {name}; INCR {alias}; KEYS *")),
        format!(":2; :3; [{name}]")
    );
    assert!(
        server
            .http_get("/kv-store/v1/kv/")
            .contains(&format!(r#""count":1,"results":[{{"key":"{alias}","value":"3","#))
    );
    succeed(&mut wire, &format!("SET {other} 1"));
    assert_eq!(stored_parts(&database).lines().count(), 2);
    succeed(&mut wire, &format!("DEL {other}"));
    eventually("the unused name is removed", || stored_parts(&database).lines().count() == 1);
    assert_eq!(wire.query("KEYS *"), format!("[{name}]"));
}

#[test]
fn scan_returns_names_that_do_not_fit_into_memory_together() {
    let (server, _dir) = start(&["--memory-mb", "128"]);
    let mut wire = RespClient::connect(&server);
    let names = (40..80).flat_map(|byte| [vec![byte], vec![byte; 1 << 20]]);
    names.clone().for_each(|name| drop(wire.call(&[b"SET", &name, b"v"])));
    assert!(scan_all(&mut wire, b"*") == names.map(WireReply::Bulk).collect());
}

#[test]
fn pattern_that_is_too_slow_for_a_long_name_does_not_hold_up_other_subscribers() {
    let (server, _dir) = start(&[]);
    let [mut slow, mut other, mut writer] = [&server; 3].map(RespClient::connect);
    succeed(
        &mut slow,
        &format!("CONFIG SET notify-keyspace-events KEA; PSUBSCRIBE __key*{}b", "a".repeat(16_000)),
    );
    succeed(&mut other, "SUBSCRIBE __keyspace@0__:next");
    succeed(&mut writer, &format!("SET {} 1; SET next 1", "a".repeat(1 << 20)));
    assert_eq!(other.next(), "[message __keyspace@0__:next set]");
    assert!(!slow.read_to_end().contains("pmessage"));
}

#[test]
fn expired_line_that_is_too_long_for_an_import_prefix_does_not_replace_another_key() {
    let (server, _dir) = start(&[]);
    let name = "k".repeat(254);
    let live = serde_json::json!({ "key": name, "value": "live" });
    let expired = serde_json::json!({ "key": format!("p{name}"), "value": "", "expires_at": "2020-01-01T00:00:00Z" });
    let output =
        server.client(&["import", "-", "--prefix", "p"], format!("{live}\n{expired}\n").as_bytes());
    assert!(output.status.success(), "{output:?}");
    assert_eq!(RespClient::connect(&server).query(&format!("GET p{name}")), "live");
}

#[test]
fn usage_counts_the_whole_name() {
    let (server, _dir) = start(&[]);
    succeed(&mut RespClient::connect(&server), &format!("SET {} 1", "k".repeat(100_000)));
    let response = server.http_get("/kv-store/v1/usage/");
    let usage: serde_json::Value =
        serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON");
    let bytes = usage.pointer("/largest/0/bytes").and_then(serde_json::Value::as_u64);
    assert!(bytes.is_some_and(|bytes| (100_000..101_000).contains(&bytes)), "{usage}");
}
