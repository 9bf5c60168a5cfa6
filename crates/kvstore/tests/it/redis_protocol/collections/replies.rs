//! Tests replies that the differential tests do not cover, either because their random commands
//! rarely produce them or because the installed Redis 7.0 replies differently from Redis 7.2.

use std::collections::BTreeSet;

use kvstore_testkit::RedisServer;

use crate::support::{
    backend::{Backend, test_each_backend},
    collections::{KINDS, PAGED_LENGTH, add, element, flags, items, succeed},
    resp_client::{RespClient, SMALL_PAGES, port, start},
    running::{expect_exit, run, text},
};

test_each_backend!(string_reads_reject_collections);

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

/// `GET` and `MGET` have separate fast paths for single commands, for pipelines and for cached
/// entries. Each path must check the key's type.
fn string_reads_reject_collections(backend: Backend) {
    let (server, storage) = backend.start(&flags("60000"));
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "SET text v");
    let mut keys = Vec::new();
    for kind in KINDS.into_iter().filter(|kind| *kind != "hash") {
        for length in [1, PAGED_LENGTH] {
            let key = format!("{kind}:{length}");
            succeed(&mut wire, &add(kind, &key, 0..length));
            keys.push(key);
        }
    }
    let check = |wire: &mut RespClient| {
        for key in &keys {
            assert_eq!(wire.query(&format!("GET {key}")), WRONG_TYPE);
            assert_eq!(wire.query(&format!("MGET {key} text")), "[nil v]");
            assert_eq!(
                wire.query(&format!("GET text; GET {key}; GET text; MGET {key}; GET {key}")),
                format!("v; {WRONG_TYPE}; v; [nil]; {WRONG_TYPE}")
            );
        }
    };
    check(&mut wire);
    server.stop();
    // After the restart, the first reads miss the cache.
    let server = storage.start_at("127.0.0.1:0", &flags("60000"));
    let mut wire = RespClient::connect(&server);
    check(&mut wire);
    check(&mut wire);
}

/// The commands that create a key if it is missing. The random differential tests rarely send them
/// to a key of another type.
const WRITES: &str = "LPUSH k a; RPUSH k a; LMOVE list k LEFT LEFT; BRPOPLPUSH list k 0; SADD k a; \
    SMOVE set k a; ZADD k 1 a; ZINCRBY k 1 a; XADD k 9 f v; HSET k f v; HSETNX k f v; HINCRBY k n \
    1; HINCRBYFLOAT k n 1; APPEND k a; SETRANGE k 1 a; INCR k; INCRBYFLOAT k 1; SETNX k a; MSETNX \
    k a; SET k a; BITFIELD k SET u8 0 1";
/// Writes that also return a string value. They are not tested on hashes, because kvstore reads a
/// hash as JSON text whereas Redis returns an error.
const STRING_READS: &str = "GETSET k a; SET k a GET; SET k a NX GET; GETDEL k; GETEX k EX 900";

#[test]
fn writes_to_each_type_match_redis() {
    let ((server, _dir), redis) = (start(&SMALL_PAGES), RedisServer::start(&[]).expect("Redis"));
    let mut wires = [port(&server), redis.port()].map(RespClient::connect_to_port);
    let mut differences = Vec::new();
    for (kind, length) in KINDS.into_iter().flat_map(|kind| [(kind, 1), (kind, PAGED_LENGTH)]) {
        let create =
            format!("DEL k list set; RPUSH list a; SADD set a; {}", add(kind, "k", 0..length));
        let reads = STRING_READS.split("; ").filter(|_| kind != "hash");
        for command in WRITES.split("; ").chain(reads) {
            let [ours, theirs] = wires.each_mut().map(|wire| {
                wire.query(&create);
                wire.query(&format!("{command}; TYPE k; EXISTS list set"))
            });
            if ours != theirs {
                differences
                    .push(format!("{command} on a {kind} of {length}: {ours}, Redis {theirs}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The expected replies are those of Redis 7.2.
#[test]
fn replies_that_changed_after_redis_7_0_follow_7_2() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for (commands, replies) in [
        (
            "ZADD z 0.1 a 1e21 b -1e-7 c 1700000000123456 d; ZMSCORE z a b c d",
            ":4; [0.1 1e+21 -1e-7 1700000000123456]",
        ),
        ("ZINCRBY z 0.2 a", "0.30000000000000004"),
        (
            "ZRANK z c WITHSCORE; ZREVRANK z b withscore; ZRANK z absent WITHSCORE; ZRANK z a x",
            "[:0 -1e-7]; [:0 1e+21]; nil; -ERR syntax error",
        ),
        ("BLPOP q 1e18", "-ERR timeout is out of range"),
        ("EVAL return{redis.call('BLPOP','q',0),redis.call('BZPOPMAX','z',0)[2]} 0", "[nil b]"),
    ] {
        assert_eq!(wire.query(commands), replies);
    }
}

#[test]
fn generated_stream_ids_follow_the_clock_and_increase() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let now_ms = |wire: &mut RespClient| -> u64 {
        let time: Vec<u64> = items(wire.call(&[b"TIME"]))
            .iter()
            .map(|part| part.to_string().parse().unwrap())
            .collect();
        time[0] * 1_000 + time[1] / 1_000
    };
    let before = now_ms(&mut wire);
    let replies = wire.query(&["XADD t * f v"; 200].join("; "));
    let parse = |id: &str| -> (u64, u64) {
        let (time, sequence) = id.split_once('-').unwrap();
        (time.parse().unwrap(), sequence.parse().unwrap())
    };
    let ids: Vec<_> = replies.split("; ").map(parse).collect();
    assert!(ids.is_sorted_by(|a, b| a < b), "{replies}");
    assert!(before <= ids[0].0 && ids[199].0 <= now_ms(&mut wire), "{before}: {replies}");
}

/// A scan must return every member that exists during the whole scan.
#[test]
fn scans_miss_no_member_while_others_are_removed_and_added() {
    const LENGTH: usize = 300;
    let (server, _dir) = start(&SMALL_PAGES);
    let mut wire = RespClient::connect(&server);
    for (kind, scan, remove) in
        [("set", "SSCAN", "SREM"), ("zset", "ZSCAN", "ZREM"), ("hash", "HSCAN", "HDEL")]
    {
        succeed(&mut wire, &add(kind, kind, 0..LENGTH));
        let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
        for next in LENGTH.. {
            let mut page =
                items(wire.call(&[scan, kind, &cursor, "COUNT", "10"].map(str::as_bytes)));
            let members: Vec<_> =
                items(page.pop().unwrap()).iter().map(ToString::to_string).collect();
            cursor = page.pop().unwrap().to_string();
            succeed(&mut wire, &format!("{remove} {kind} absent {}", members.join(" ")));
            succeed(&mut wire, &add(kind, kind, next..next + 1));
            found.extend(members);
            if cursor == "0" {
                assert!(next > LENGTH, "{scan} returned everything at once");
                break;
            }
        }
        assert!((0..LENGTH).all(|number| found.contains(&element(number))), "{scan}: {found:?}");
    }
}

#[test]
fn redis_benchmark_completes_its_default_tests() {
    let (server, _dir) = start(&[]);
    let mut benchmark = kvstore_testkit::program("redis-benchmark");
    benchmark.args(["-h", "127.0.0.1", "-p", &port(&server).to_string()]);
    benchmark.args("-q -n 200 -c 10".split(' '));
    let output = run(benchmark, b"");
    let report = expect_exit(&output, 0);
    assert!(report.matches("requests per second").count() >= 20, "{report}");
    assert_eq!(text(&output.stderr), "");
}
