//! Tests a cache of 2 MiB in each deployment. A test writes through the first server, which is a follower in
//! a cluster, and the second server is the leader.

use std::{io::Write as _, time::Duration};

use super::{KIB, MIB, count, key, metric, set, write};
use crate::support::{
    backend::TestDatabase,
    cluster_nodes::TestCluster,
    collections::{DELETED_PARTS, add, succeed},
    noise::noise,
    resp_client::{self, LISTEN, RespClient},
    running::{ServerProcess, eventually, expect_exit, put, text},
};
use crate::transfer::interrupted::start_import;

const LIMIT: usize = 2 * MIB;
const CACHE: [&str; 6] =
    ["--cache-prefix", "cache:", "--cache-prefix", "db1:", "--cache-max-mb", "2"];

type Test = fn(&ServerProcess, &ServerProcess);

fn single_node(test: Test) {
    let (server, _dir) = resp_client::start(&CACHE);
    test(&server, &server);
}

fn cluster(test: Test) {
    let cluster = TestCluster::new(3).started(&[&LISTEN[..], &CACHE].concat());
    let [leader, follower, _] = cluster.roles();
    cluster.put(follower, "ready");
    test(cluster.server(follower), cluster.server(leader));
}

fn postgres(test: Test) {
    let database = TestDatabase::create();
    expect_exit(&database.migrate(&["--changes", "on"]), 0);
    let flags = [&LISTEN[..], &CACHE, &["--collect-every-ms", "500"]].concat();
    test(&database.start_node(&flags), &database.start_node(&flags));
}

macro_rules! in_each_deployment {
    ($($name:ident),+) => {$(
        mod $name {
            #[test]
            fn on_a_single_node() {
                super::single_node(super::$name);
            }

            #[test]
            fn in_a_cluster() {
                super::cluster(super::$name);
            }

            #[test]
            fn on_postgres() {
                super::postgres(super::$name);
            }
        }
    )+};
}

in_each_deployment!(
    oldest_writes_are_evicted_and_nothing_else,
    overwrites_and_expiries_evict_nothing,
    large_collections_count_with_their_elements,
    watchers_and_client_caches_see_a_delete
);

/// Adds up a metric of the two servers, which may be the same one.
fn total(writer: &ServerProcess, other: &ServerProcess, name: &str) -> usize {
    metric(writer, name) + if writer.url == other.url { 0 } else { metric(other, name) }
}

fn oldest_writes_are_evicted_and_nothing_else(writer: &ServerProcess, other: &ServerProcess) {
    let mut wire = RespClient::connect(writer);
    // These are older than the cache, and their names are close to its prefixes.
    let neighbors = ["cache", "cache;", "cach", "db1", "order:"];
    for prefix in neighbors {
        write(&mut wire, &format!("{prefix}_"), 0..20, 8 * KIB);
    }
    succeed(&mut wire, "SELECT 10; SET cache:a 1; SELECT 2; SET cache:a 1; SELECT 0");

    // Each round fills half of the cache, through both protocols and both prefixes.
    let mut database_1 = RespClient::connect(writer);
    succeed(&mut database_1, "SELECT 1");
    for round in 0..8 {
        let numbers = round * 64..(round + 1) * 64;
        write(&mut database_1, "", numbers.clone(), 8 * KIB);
        for number in numbers.step_by(8) {
            let value = noise(number as u64, 64 * KIB);
            assert!(put(writer.address(), &key("cache:", number), &value, Duration::from_secs(90)));
        }
    }

    let mut remaining = || (count(&mut database_1, "", 0..512), count(&mut wire, "cache:", 0..512));
    eventually("the cache fits, and the evictions are counted", || {
        let (small, large) = remaining();
        (small * 8 + large * 64) * KIB <= LIMIT
            && total(writer, other, "evicted_keys_total") == 512 + 64 - small - large
    });
    let (small, large) = remaining();
    assert!((small * 8 + large * 64) * KIB >= LIMIT * 2 / 3, "{small} and {large} keys are left");
    assert_eq!(count(&mut database_1, "", 0..320), 0);
    assert_eq!(count(&mut database_1, "", 448..512), 64);
    assert_eq!(database_1.query(&format!("TTL {}", key("", 511))), ":-1");

    for prefix in neighbors {
        assert_eq!(count(&mut wire, &format!("{prefix}_"), 0..20), 20, "{prefix}");
    }
    assert_eq!(wire.query("SELECT 10; GET cache:a; SELECT 2; GET cache:a"), "+OK; 1; +OK; 1");

    for server in [writer, other] {
        let evicted = format!("evicted_keys:{}\r\n", metric(server, "evicted_keys_total"));
        assert!(RespClient::connect(server).query("INFO stats").contains(&evicted));
        assert!(!server.log().contains("audit"), "{}", server.log());
    }
}

fn overwrites_and_expiries_evict_nothing(writer: &ServerProcess, other: &ServerProcess) {
    let mut wire = RespClient::connect(writer);
    write(&mut wire, "cache:old:", 0..128, 8 * KIB);

    // Each kind of garbage is written three times as often as the cache could hold it.
    let value = noise(1, 128 * KIB);
    for number in 0..48 {
        let expiring = format!("cache:expiring:{number}");
        let commands = [
            set("cache:hot", value.clone()),
            [set(&expiring, value.clone()), vec![b"PX".to_vec(), b"1".to_vec()]].concat(),
            set("cache:deleted", value.clone()),
        ];
        wire.pipeline(&commands).expect("replies");
        assert_eq!(wire.query("DEL cache:deleted"), ":1");
        eventually("the key expires", || wire.query(&format!("EXISTS {expiring}")) == ":0");
    }

    assert_eq!(count(&mut wire, "cache:old:", 0..128), 128);
    assert_eq!(total(writer, other, "evicted_keys_total"), 0);
}

fn large_collections_count_with_their_elements(writer: &ServerProcess, other: &ServerProcess) {
    let mut wire = RespClient::connect(writer);
    succeed(&mut wire, &add("list", "jobs", 0..3_000));

    for (kind, length) in [("list", "LLEN"), ("set", "SCARD"), ("zset", "ZCARD"), ("hash", "HLEN")]
    {
        // Each collection has more than 70 KiB of elements.
        for number in 0..40 {
            succeed(&mut wire, &add(kind, &key(&format!("cache:{kind}:"), number), 0..3_000));
        }

        let prefix = format!("cache:{kind}:");
        eventually(kind, || count(&mut wire, &prefix, 0..10) == 0);
        assert_eq!(wire.query(&format!("{length} {}", key(&prefix, 39))), ":3000");
    }

    let deleted_parts = DELETED_PARTS.trim_start_matches("kvstore_");
    eventually("the elements are deleted", || total(writer, other, deleted_parts) > 100);
    assert_eq!(wire.query("LRANGE jobs 2999 2999"), "[element-0000000000002999]");
}

fn watchers_and_client_caches_see_a_delete(writer: &ServerProcess, _: &ServerProcess) {
    let mut wire = RespClient::connect(writer);
    let mut subscriber = RespClient::connect(writer);
    let mut tracker = RespClient::connect(writer);
    succeed(&mut subscriber, "CONFIG SET notify-keyspace-events Eg");
    succeed(&mut subscriber, "SUBSCRIBE __keyevent@0__:del");
    succeed(&mut wire, "SET cache:first 1");
    succeed(&mut tracker, "HELLO 3; CLIENT TRACKING ON; GET cache:first");

    write(&mut wire, "cache:later:", 0..96, 64 * KIB);

    assert_eq!(tracker.next(), "[invalidate [cache:first]]");
    while subscriber.next() != "[message __keyevent@0__:del cache:first]" {}
    assert_eq!(wire.query("GET cache:first"), "nil");
}

#[test]
fn reads_and_an_idle_cache_write_nothing() {
    let (server, _dir) = resp_client::start(&CACHE);
    let mut wire = RespClient::connect(&server);
    write(&mut wire, "cache:", 0..64, 64 * KIB);
    eventually("the cache fits", || {
        let bytes = count(&mut wire, "cache:", 0..64) * 64 * KIB;
        bytes < LIMIT && metric(&server, "evictable_bytes").abs_diff(bytes) < 8 * KIB
    });

    let revision = server.health("/storage/applied_revision");
    for number in 0..64 {
        wire.call(&[b"GET", key("cache:", number).as_bytes()]);
    }
    assert_eq!(server.health("/storage/applied_revision"), revision);
}

#[test]
fn import_with_metadata_is_not_ended_by_an_eviction() {
    let (source, _source_dir) = resp_client::start(&[]);
    write(&mut RespClient::connect(&source), "cache:", 0..96, 64 * KIB);
    let exported = source.client(&["export", "--with-metadata"], b"");

    let (server, _dir) = resp_client::start(&CACHE);
    expect_exit(&server.client(&["import", "--with-metadata", "-"], &exported.stdout), 0);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "SET order 1");
    eventually("the cache fits", || count(&mut wire, "cache:", 0..96) * 64 * KIB <= LIMIT);
}

#[test]
fn info_lists_the_prefixes_without_changing_its_structure() {
    let (server, _dir) =
        resp_client::start(&["--cache-prefix", "db1:", "--cache-prefix", "é a=1%"]);
    let info = RespClient::connect(&server).query("INFO memory");
    assert!(info.contains("\r\ncache_prefixes:db1:,%C3%A9%20a%3D1%25\r\n"), "{info}");
}

#[test]
fn entry_that_cannot_stay_does_not_take_the_others_along() {
    let (server, _dir) = resp_client::start(&CACHE);
    let mut wire = RespClient::connect(&server);
    write(&mut wire, "cache:", 0..20, 64 * KIB);

    for bytes in [LIMIT * 9 / 10, 2 * LIMIT] {
        wire.call(&[b"SET", b"cache:large", &noise(1, bytes)]);
        eventually("it is evicted", || wire.query("EXISTS cache:large") == ":0");
        assert_eq!(count(&mut wire, "cache:", 0..20), 20);
    }
}

#[test]
fn collection_that_is_evicted_during_its_import_leaves_no_part() {
    let (server, _dir) = resp_client::start(&CACHE);
    let mut wire = RespClient::connect(&server);

    for kind in ["list", "set"] {
        let line = |number: usize, bytes: usize| {
            let elements = [format!("{number}{}", "x".repeat(bytes))];
            let append =
                serde_json::json!({"type": kind, "replace": number == 0, "elements": elements});
            format!("{}\n", serde_json::json!({"key": "cache:large", "append": append}))
        };
        let evicted = metric(&server, "evicted_keys_total");

        let (import, mut pipe) = start_import(&server, &[]);
        pipe.write_all((line(0, MIB) + &line(1, 2 * MIB)).as_bytes()).unwrap();
        eventually("the beginning is evicted", || metric(&server, "evicted_keys_total") > evicted);
        pipe.write_all((line(2, 1) + &line(3, 1)).as_bytes()).unwrap();
        drop(pipe);

        let output = import.wait_with_output().unwrap();
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains("evicted it"), "{}", text(&output.stderr));
        assert_eq!(wire.query("EXISTS cache:large"), ":0");
    }
}
