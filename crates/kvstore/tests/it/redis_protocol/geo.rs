//! Tests the geo commands and `LCS`. `differential/geo_templates.rs` has their ordinary options and
//! errors, and the unit tests in `resp/src/data/` have their algorithms.

use std::ops::Range;

use tempfile::TempDir;

use super::{
    access::{ROOT_TOKEN, authenticate, run_token_command, start_with_root_token},
    backends::reset_cluster,
    differential::{compare, generator::CommandMix},
};
use crate::{
    compat::exchange::send,
    support::{
        backend::{Backend, test_each_backend},
        cluster_nodes::TestCluster,
        collections::{flags, metric, succeed},
        resp_client::{LISTEN, RespClient, assert_starts_with, port, start},
        running::text,
    },
};

test_each_backend!(unusual_input_has_the_expected_replies, random_commands_match_redis);

const ADD_CITIES: &str = "GEOADD cities 13.405 52.52 Berlin 2.3522 48.8566 Paris";

/// Pipelines and their replies. Each one starts with only the key `cities`.
const CASES: &[(&str, &str)] = &[
    // The date line and the poles do not limit a search.
    (
        "GEOADD g 179.99 0 west 180 0 on -179.98 0 east; GEORADIUS g 179.9 0 50 km ASC; \
         GEOSEARCH g FROMLONLAT -180 0 BYBOX 9 9 km DESC; GEORADIUSBYMEMBER g on 0 m",
        ":3; [west on east]; [east west on]; [on]",
    ),
    (
        "GEOADD g 0 85 near 180 85.05112878 far 0 -85.05112878 south; \
         GEORADIUSBYMEMBER g near 1200 km ASC; GEORADIUSBYMEMBER g south inf m ASC",
        ":3; [near far]; [south near far]",
    ),
    // Scores that are not geohashes are never found, but a fraction is ignored.
    (
        "ZADD cities -inf a -1 b 5e15 c 1e300 d inf e 0.5 corner; \
         GEORADIUS cities 13 52 inf km ASC; GEOSEARCH cities FROMMEMBER e BYBOX inf inf m COUNT 1; \
         GEODIST cities a corner; GEODIST cities d e",
        ":6; [Berlin Paris corner]; [Berlin]; 0.0000; 0.0000",
    ),
    // The destination can be the source, loses its TTL and type, and is deleted by an empty result.
    (
        "EXPIRE cities 9000; GEORADIUS cities 13 52 100 km STORE cities; ZRANGE cities 0 -1; \
         TTL cities; HSET h a b; GEORADIUSBYMEMBER cities Berlin 1 m STOREDIST h; ZSCORE h Berlin; \
         GEOSEARCHSTORE h cities FROMLONLAT 0 0 BYRADIUS 1 m; EXISTS h",
        ":1; :1; [Berlin]; :-1; :1; :1; 0; :0; :0",
    ),
    (
        "SELECT 3; GEOADD g 1 1 a; GEORADIUS g 1 1 1 km STORE out; DBSIZE; SELECT 0; EXISTS out",
        "+OK; :1; :1; :2; +OK; :0",
    ),
    (
        "GEORADIUS cities 13 52 9000 km COUNT 9223372036854775807; GEORADIUS cities 13 52 -0 m",
        "[Berlin Paris]; []",
    ),
    // Only the last destination is written, and a key or a member can be named like an option.
    (
        "COMMAND GETKEYS GEORADIUS k 0 0 1 m; COMMAND GETKEYS GEORADIUS k 0 0 1 m STORE; \
         COMMAND GETKEYS GEORADIUS k 0 0 1 m STORE a COUNT 1 storedist b ASC; \
         COMMAND GETKEYS GEORADIUSBYMEMBER store store 1 m STORE store ASC; \
         COMMAND GETKEYS GEOSEARCHSTORE a b FROMMEMBER m BYRADIUS 1 m; COMMAND GETKEYS LCS a b LEN",
        "[k]; [k]; [k b]; [store store]; [a b]; [a b]",
    ),
    (
        "GEORADIUS cities 13 52 100 km STORE a STOREDIST store ASC; EXISTS a; ZCARD store",
        ":1; :0; :1",
    ),
    ("HSET h a b; LCS h absent", ":1; -ERR The specified keys must contain string values"),
];

fn unusual_input_has_the_expected_replies(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    for (commands, expected) in CASES {
        succeed(&mut wire, &format!("FLUSHALL; {ADD_CITIES}"));
        assert_eq!(wire.query(commands), *expected, "{commands}");
    }

    let long_name = "n".repeat(400);
    let commands = format!("GEORADIUS cities 13 52 100 km STORE {long_name}; KEYS n*");
    assert_eq!(wire.query(&commands), format!(":1; [{long_name}]"));

    let path = "POST /kv-store/v1/redis";
    let command = br#"["GEOPOS", "cities", "Paris", "Rome"]"#;
    let response = send(&server.url, path, &Default::default(), Some(command));
    let expected = r#"{"result":[["2.35219806432723999","48.8565995303492997"],null]}"#;
    assert_eq!(text(&response.body), expected);
}

fn random_commands_match_redis(backend: Backend) {
    let (server, _storage) = backend.start(&flags("200"));
    compare(port(&server), "2", CommandMix::Geo, 301, 2_000);
    compare(port(&server), "3", CommandMix::Geo, 302, 2_000);
}

#[test]
fn random_commands_match_redis_on_every_cluster_node() {
    let nodes = TestCluster::new(3);
    let servers = nodes.spawn_members(&LISTEN);
    for (server, seed) in servers.iter().zip(303..) {
        reset_cluster(&servers);
        compare(port(server), "3", CommandMix::Geo, seed, 600);
    }
}

#[test]
fn sources_and_destinations_need_their_permissions() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let mut root = authenticate(&server, ROOT_TOKEN);
    succeed(&mut root, &format!("{ADD_CITIES}; COPY cities a:cities; SET secret text"));

    let token = run_token_command(&server, "create writer --rights read,write --prefix a:");
    let mut writer = authenticate(&server, &token);
    for command in [
        "GEOADD cities 0 0 m",
        "GEOPOS cities Paris",
        "GEORADIUS cities 13 52 100 km STORE a:out",
        "GEORADIUS a:cities 13 52 100 km STORE out",
        "GEORADIUSBYMEMBER a:cities Paris 1 m STORE a:out STOREDIST out",
        "GEOSEARCHSTORE secret a:absent FROMLONLAT 0 0 BYRADIUS 1 m",
        "LCS a:absent secret",
    ] {
        assert_starts_with(&writer.query(command), "-NOPERM");
    }
    assert_eq!(writer.query("GEORADIUS a:cities 13 52 100 km STORE a:out"), ":1");

    let token = run_token_command(&server, "create reader --rights read");
    let mut reader = authenticate(&server, &token);
    assert_eq!(reader.query("GEORADIUS cities 13 52 100 km"), "[Berlin]");
    assert_starts_with(&reader.query("GEORADIUS cities 13 52 100 km STORE out"), "-NOPERM");
}

#[test]
fn full_disk_rejects_only_the_commands_that_add_members() {
    let (server, storage) = Backend::Embedded.start(&LISTEN);
    add_crowd(&mut RespClient::connect(&server), 0..10);
    server.stop();

    let full = [&LISTEN[..], &["--free-space-floor-mb", "1000000000"]].concat();
    let server = storage.start_at("127.0.0.1:0", &full);
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("GEORADIUS crowd 0 0 10 m"), "[0:0]");
    assert_starts_with(&wire.query("GEORADIUS crowd 0 0 100 km STORE out"), "-OOM");
    assert_starts_with(&wire.query("GEOADD crowd 0 0 new"), "-OOM");
}

/// Adds rows of 200 members to the set `crowd`. The members are 0.001 degrees or 111 meters apart.
fn add_crowd(wire: &mut RespClient, rows: Range<u32>) {
    let member = |column: u32, row: u32| format!("0.{column:03} 0.{row:03} {column}:{row}");
    let members = rows.flat_map(|row| (0..200).map(move |column| member(column, row)));
    succeed(wire, &format!("GEOADD crowd {}", Vec::from_iter(members).join(" ")));
}

#[test]
fn search_reads_only_the_pages_of_its_area() {
    let (server, storage) = Backend::Embedded.start(&LISTEN);
    for first_row in (0..200).step_by(20) {
        add_crowd(&mut RespClient::connect(&server), first_row..first_row + 20);
    }
    server.stop();

    // After the restart, the first read of each page misses the cache.
    let server = storage.start_at("127.0.0.1:0", &LISTEN);
    let mut wire = RespClient::connect(&server);
    let mut count_reads = |search: &str, expected: &str| {
        let before = metric(&server, "kvstore_entry_cache_misses_total");
        assert_eq!(wire.query(&format!("GEOSEARCH crowd {search}")), expected);
        metric(&server, "kvstore_entry_cache_misses_total") - before
    };

    for (search, expected) in [
        ("FROMMEMBER 50:50 BYRADIUS 100 m", "[50:50]"),
        ("FROMLONLAT 0.1 1.3 BYRADIUS 120 km", "[]"),
        ("FROMLONLAT 0.1 0.21 BYBOX 9000 1 km", "[]"),
        ("FROMLONLAT 0.1 0.1 BYRADIUS 9000 km COUNT 1 ANY", "[0:0]"),
    ] {
        let reads = count_reads(search, expected);
        assert!(reads <= 20, "{reads} reads for {search}");
    }

    let reads = count_reads("FROMLONLAT 0 0 BYRADIUS 9000 km COUNT 1 DESC", "[199:199]");
    assert!(reads > 100, "only {reads} reads for the whole set");
}

#[test]
fn lcs_limits_its_time_and_memory() {
    let (server, _dir) = start(&["--memory-mb", "512"]);
    let mut wire = RespClient::connect(&server);
    let commands = format!("MSET a {} b {}", "ab".repeat(5_792), "ba".repeat(5_792));
    succeed(&mut wire, &commands);
    assert_eq!(wire.query("LCS a b LEN"), ":11583");
    assert_eq!(
        wire.query("MULTI; SET c 1; LCS a b LEN; EXEC"),
        "+OK; +QUEUED; +QUEUED; [+OK :11583]"
    );

    assert_eq!(
        wire.query("APPEND a x; LCS a b LEN"),
        ":11585; -ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"
    );
}
