//! Tests that an import asks its source instead of guessing, and fails without a reply.

use kvstore_testkit::RedisServer;

use super::{Move, documented_url, relay::Relay, restricted_url};
use crate::{
    support::{collections::succeed, libraries::library, running::eventually},
    transfer::{
        redis_exact_imports::rdb,
        redis_import_reports::mock_redis,
        redis_migration::{contents, import},
    },
};

#[test]
fn restarted_source_stops_the_import() {
    let mut servers = Move::from_redis();
    succeed(&mut servers.source, "SET a 1");
    let import = servers.follow(&servers.redis.url(), &["--skip-invalid"]);

    servers.redis.kill().unwrap();
    servers.redis.restart().unwrap();
    assert!(import.finish(2).contains("Redis has restarted"));
    assert_eq!(servers.target.query("GET a"), "1");
}

#[test]
fn following_needs_info() {
    let mut servers = Move::from_redis();
    succeed(&mut servers.source, "SET a 1");
    let import = servers.spawn(&restricted_url(&servers.redis), &["--follow"]);
    let output = import.0.wait_for_log("INFO").unwrap();
    assert!(output.contains("--follow needs INFO"), "{output}");
    import.expect_exit(2);

    let import = servers.follow(&documented_url(&servers.redis), &[]);
    succeed(&mut servers.source, "ACL SETUSER mover -info");
    assert!(import.finish(2).contains("rejected INFO"));
}

#[test]
fn swap_of_nearly_equal_databases_is_noticed() {
    for swap in ["SWAPDB 0 1", "MULTI; SWAPDB 0 1; CONFIG RESETSTAT; EXEC"] {
        let mut servers = Move::from_redis();
        for database in [1, 0] {
            succeed(&mut servers.source, &format!("SELECT {database}"));
            servers.source.fill((0..3_000).map(|number| format!("price:{number}")));
            succeed(
                &mut servers.source,
                &format!("SET price:7 {}", database.to_string().repeat(20_000)),
            );
        }
        let import = servers.follow(&documented_url(&servers.redis), &[]);

        succeed(&mut servers.source, swap);
        import.finish(0);
        assert!(servers.target.query("GET price:7").starts_with('1'), "{swap}");
    }
}

#[test]
fn changes_that_tracking_misses_are_reported() {
    let load = library("late", "return 7");
    for change in ["XREADGROUP GROUP g c STREAMS jobs >", "XACK jobs g 1-0", "FUNCTION LOAD"] {
        for is_followed in [true, false] {
            let mut servers = Move::from_redis();
            succeed(
                &mut servers.source,
                "XADD jobs 1 f v; XADD jobs 2 f v; XGROUP CREATE jobs g 0",
            );
            succeed(&mut servers.source, "XREADGROUP GROUP g c COUNT 1 STREAMS jobs >");
            // This stream is copied after the other one.
            succeed(&mut servers.source, "SELECT 1; XADD zebra 1 f v; XGROUP CREATE zebra later 0");

            let relay = Relay::start(servers.redis.port());
            let url = format!("redis://127.0.0.1:{}", relay.port);
            let import = is_followed.then(|| servers.follow(&url, &[]));
            let load = load.clone();
            relay.before("later", move |wire| match change {
                "FUNCTION LOAD" => drop(wire.call(&[b"FUNCTION", b"LOAD", load.as_bytes()])),
                _ => drop(succeed(wire, change)),
            });

            let output = match import {
                Some(import) => import.finish(2),
                None => servers.spawn(&url, &[]).expect_exit(2),
            };
            assert!(output.contains("changed during"), "{change}: {output}");
        }
    }
}

#[test]
fn refused_command_fails_even_with_skip_invalid() {
    let mut servers = Move::from_redis();
    succeed(&mut servers.source, "XADD jobs 1 f v; XGROUP CREATE jobs workers 0; RPUSH list a");
    for command in ["xinfo", "xpending", "lrange", "function|list"] {
        succeed(&mut servers.source, "ACL DELUSER mover");
        let url = restricted_url(&servers.redis);
        succeed(&mut servers.source, &format!("ACL SETUSER mover -{command}"));

        let output = servers.spawn(&url, &["--skip-invalid"]).expect_exit(2);
        assert!(output.contains("NOPERM") && output.contains(command), "{output}");
    }
}

#[test]
fn lost_data_connection_causes_no_scan() {
    let mut servers = Move::from_redis();
    succeed(&mut servers.source, "SET a 1");
    let import = servers.follow(&documented_url(&servers.redis), &[]);

    let clients = servers.source.query("CLIENT LIST");
    let reader =
        clients.lines().find(|line| line.contains("user=mover") && line.contains("resp=2"));
    let id = reader.unwrap().split(' ').next().unwrap().trim_start_matches("id=");
    succeed(&mut servers.source, &format!("CLIENT KILL ID {id}; SET a 2"));

    let output = import.finish(0);
    assert!(output.contains("connecting again") && !output.contains("all keys"), "{output}");
    assert_eq!(servers.target.query("GET a"), "2");
}

/// Fills Redis with 20 MB of expiring keys, and leaves it a twentieth of its memory.
fn nearly_full() -> Move {
    let mut servers = Move::from(
        RedisServer::start(&["--maxmemory-policy", "volatile-lru"]).expect("Redis starts"),
    );
    let value = "x".repeat(8_000);
    for number in 0..1_500 {
        succeed(&mut servers.source, &format!("SET session:{number} {value} EX 5000"));
    }
    for number in 0..1_000 {
        let key = format!("cart:{}", number % 40);
        succeed(&mut servers.source, &format!("HSET {key} {number} {value}; EXPIRE {key} 5000"));
    }

    let info = servers.source.query("INFO memory");
    let used = info
        .lines()
        .find_map(|line| line.strip_prefix("used_memory:"))
        .expect("INFO has the memory");
    let limit = used.parse::<u64>().expect("INFO has the memory") * 21 / 20;
    succeed(&mut servers.source, &format!("CONFIG SET maxmemory {limit}"));
    servers
}

#[test]
fn nearly_full_source_evicts_nothing() {
    let mut servers = nearly_full();
    let url = restricted_url(&servers.redis);
    servers.spawn(&url, &[]).expect_exit(0);
    assert_eq!(servers.source.query("DBSIZE"), ":1540");

    let url = documented_url(&servers.redis);
    servers.spawn(&url, &["--dry-run"]).expect_exit(0);
    servers.follow(&url, &[]).finish(0);
    assert_eq!([servers.source.query("DBSIZE"), servers.target.query("DBSIZE")], [":1540"; 2]);
}

#[test]
fn evictions_are_reported() {
    for (arguments, code) in [(&["--skip-invalid"][..], 2), (&["--accept-loss", "evicted-keys"], 0)]
    {
        let redis = RedisServer::start(&["--maxmemory-policy", "volatile-lru"]).unwrap();
        let mut servers = Move::from(redis);
        succeed(&mut servers.source, "SET a 1; SET session 1 EX 5000");
        let import = servers.follow(&documented_url(&servers.redis), arguments);

        succeed(&mut servers.source, "CONFIG SET maxmemory 1");
        eventually("the key is evicted", || servers.source.query("EXISTS session") == ":0");
        succeed(&mut servers.source, "CONFIG SET maxmemory 0");
        assert!(import.finish(code).contains("Redis has evicted 1 key during"));
        assert_eq!(contents(&mut servers.target), contents(&mut servers.source));
    }
}

#[test]
fn released_entry_of_running_redis_8_is_copied() {
    let mut servers = Move::from(RedisServer::start_version_8(&[]).unwrap());
    succeed(&mut servers.source, "XADD jobs 1-1 f v; XGROUP CREATE jobs workers 0");
    succeed(&mut servers.source, "XREADGROUP GROUP workers w STREAMS jobs >");
    succeed(&mut servers.source, "XNACK jobs workers FAIL IDS 1 1-1");

    servers.spawn(&documented_url(&servers.redis), &[]).expect_exit(0);
    assert_eq!(servers.target.query("XCLAIM jobs workers next 3600000 1-1 JUSTID"), "[1-1]");
}

#[test]
fn set_with_expiring_members_is_skipped() {
    let mut servers = Move::from_redis();
    let url = mock_redis(&[
        ("HELLO", "*6\r\n+server\r\n+redis\r\n+version\r\n+99.0.0\r\n+mode\r\n+standalone"),
        ("SCAN", "*2\r\n+0\r\n*1\r\n$1\r\nk"),
        ("TYPE", "+set"),
        ("PTTL", ":-1"),
        ("SSCAN", "*2\r\n+0\r\n*2\r\n$1\r\na\r\n$1\r\nb"),
        ("SPEXPIRETIME k MEMBERS 2 a b", "*2\r\n:-1\r\n:4102444800000"),
        ("SPEXPIRETIME", "-ERR wrong number of arguments"),
    ]);
    let output = servers.spawn(&url, &["--allow-changes"]).expect_exit(2);
    assert!(
        output.contains("members with expiry times") && output.contains("is newer"),
        "{output}"
    );

    let [past, future] = [5, 4_102_444_800_000].map(i64::to_le_bytes);
    let listpack = b"\x11\x11\0\0\0\x04\0\x81b\x02\x05\x01\x81a\x02\0\x01\xff";
    let dump = rdb(&[
        b"REDIS0017\x23\x01k",
        &future,
        b"\x02\0\x01a\x01\x01b\x21\x04bits\x08\x01x\xf1\x22\x01p",
        &past,
        listpack,
    ]);
    assert_eq!(import(&servers.server, &["-"], &dump, 2).0, "1 entry stored, 2 skipped\n");
    assert_eq!(servers.target.query("SMEMBERS p; DEL p"), "[a]; :1");

    let dump = rdb(&[b"VALKEY081\x17\x01t\x01\x01p\x01\x01f\x01v\0\x01a\x011"]);
    assert_eq!(import(&servers.server, &["-"], &dump, 2).0, "1 entry stored, 1 skipped\n");
}

#[test]
fn unknown_url_parameters_are_refused() {
    let servers = Move::from_redis();
    for parameter in ["dbindex=1", "database=1", "ssl=true", "db=0&password=secret"] {
        let output =
            servers.spawn(&format!("{}?{parameter}", servers.redis.url()), &[]).expect_exit(2);
        assert!(output.contains("unknown parameter") && !output.contains("secret"), "{output}");
    }
}

#[test]
fn dry_run_names_a_flush() {
    let mut servers = Move::from_redis();
    let dry_run =
        |servers: &Move| servers.spawn(&servers.redis.url(), &["--dry-run"]).expect_exit(0);
    assert!(!dry_run(&servers).contains("FLUSHDB"));
    succeed(&mut servers.source, "FLUSHDB");
    assert!(dry_run(&servers).contains("FLUSHDB"));
}
