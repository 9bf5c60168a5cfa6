//! Tests which changes of the source make an import without `--follow` fail.

use kvstore_testkit::RedisServer;

use super::{
    Move, kill_tracker,
    relay::{AFTER_COPY, BEFORE_COPY, Relay},
    restricted_url,
};
use crate::support::{collections::succeed, resp_client::RespClient, running::eventually};

const KEYS: &str = "SELECT 0; SET app:s 1; SET app:t 1 EX 5000; HSET app:h f 1 g 1; RPUSH app:l a b; \
    ZADD app:z 1 m; SADD app:set m; XADD app:x 1 f v; SET other 1; SELECT 0";

/// Imports `KEYS` and the keys of `setup`, while `change` runs at a point of the copy.
#[track_caller]
fn import(
    servers: &mut Move,
    (setup, path, arguments): (&str, &str, &[&str]),
    (point, change): (&'static str, impl FnOnce(&mut RespClient) + Send + 'static),
    code: i32,
) -> String {
    succeed(&mut servers.source, &format!("FLUSHALL; {KEYS}; {setup}"));
    succeed(&mut servers.target, "FLUSHALL");
    restricted_url(&servers.redis);
    let relay = Relay::start(servers.redis.port());
    relay.before(point, change);

    let url = format!("redis://mover:secret@127.0.0.1:{}{path}", relay.port);
    let output = servers.spawn(&url, arguments).expect_exit(code);
    assert!(relay.has_acted());
    output
}

fn run(commands: &'static str) -> impl FnOnce(&mut RespClient) + Send {
    move |wire| drop(succeed(wire, commands))
}

#[test]
fn every_kind_of_change_is_reported() {
    let mut servers = Move::from_redis();
    for change in [
        "SET app:s 2",
        "SET app:new 1",
        "DEL app:s",
        "DEL app:t",
        "RENAME app:s elsewhere",
        "MOVE app:s 7",
        "EXPIRE app:s 5000",
        "EXPIRE app:t 9000",
        "PERSIST app:t",
        "HSET app:h f 2",
        "HDEL app:h g",
        "LMOVE app:l app:l LEFT RIGHT",
        "ZADD app:z 2 m",
        "SADD app:set n",
        "XADD app:x 2 f v",
        "DEL app:set; RPUSH app:set m",
        "FLUSHDB",
    ] {
        // With keys in a second database, a reported name does not prove a change.
        let selection =
            ("SELECT 1; SET app:s 1", "/0", &["--match", "app:*", "--skip-invalid"][..]);
        for selection in [("PING", "", &[][..]), selection] {
            let output = import(&mut servers, selection, (AFTER_COPY, run(change)), 2);
            assert!(output.contains("--allow-changes") && output.contains("--follow"), "{output}");
        }
    }

    // The stream moves the change behind the copy of database 9.
    let later_stream = ("DEL app:x; SELECT 12; XADD x 1 f v", "", &[][..]);
    let output = import(&mut servers, later_stream, (AFTER_COPY, run("SELECT 9; SET a 1")), 2);
    assert!(output.contains("the key \"a\" in database 9 changed"), "{output}");
    import(&mut servers, ("PING", "", &[]), (BEFORE_COPY, run("SET app:s 2")), 2);
    import(&mut servers, ("PING", "", &["--allow-changes"]), (AFTER_COPY, run("SET app:s 2")), 0);
}

#[test]
fn lost_tracking_counts_as_a_change() {
    let output = import(&mut Move::from_redis(), ("PING", "", &[]), (AFTER_COPY, kill_tracker), 2);
    assert!(output.contains("was lost"), "{output}");
}

#[test]
fn keys_outside_the_selection_are_no_changes() {
    let mut servers = Move::from_redis();
    let second_database = "SELECT 1; SET app:s 1; HSET app:h f 1";
    for (path, arguments, change) in [
        ("", &["--match", "app:*"][..], "INCR other; SET another 1; SELECT 1; SET other 1"),
        ("/0", &[], "SELECT 1; INCR app:s; DEL app:h; SET app:l 1; SET new 1"),
        ("/0", &[], "SELECT 1; FLUSHDB"),
        ("/0", &[], "SELECT 2; SET app:s 1; DEL app:s"),
    ] {
        for point in [BEFORE_COPY, AFTER_COPY] {
            import(&mut servers, (second_database, path, arguments), (point, run(change)), 0);
        }
    }
}

fn expiries_are_no_changes(
    redis: RedisServer,
    setup: &str,
    check: &'static str,
    gone: &'static str,
) {
    let mut servers = Move::from(redis);
    for point in [BEFORE_COPY, AFTER_COPY] {
        let wait = move |wire: &mut RespClient| eventually(check, || wire.query(check) == gone);
        import(&mut servers, (setup, "", &[]), (point, wait), 0);
    }
}

#[test]
fn expired_keys_are_no_changes() {
    // A key of the same name stays in another database.
    let setup = "PEXPIRE app:s 1000; PEXPIRE app:l 1000; SELECT 1; SET app:s 1";
    expiries_are_no_changes(RedisServer::start(&[]).unwrap(), setup, "EXISTS app:s app:l", ":0");
}

#[test]
fn expired_fields_of_running_redis_8_are_no_changes() {
    let setup = "HPEXPIRE app:h 1000 FIELDS 1 f; HSET one f 1; HPEXPIRE one 1000 FIELDS 1 f";
    let redis = RedisServer::start_version_8(&[]).unwrap();
    expiries_are_no_changes(redis, setup, "HLEN app:h; EXISTS one", ":1; :0");
}

#[test]
fn copy_that_kvstore_has_lost_is_reported() {
    let mut servers = Move::from_redis();
    let mut target = RespClient::connect(&servers.server);
    // The import has sent database 0 when it reads the stream of database 1.
    let keys = Vec::from_iter((0..2_000).map(|n| format!("k{n} 1"))).join(" ");
    let setup = format!("DEL app:x; MSET {keys}; SELECT 1; XADD x 1 f v; SELECT 0");
    let lose_copies = move |_: &mut RespClient| {
        eventually("a batch is stored", || target.query("DBSIZE") != ":0");
        succeed(&mut target, "FLUSHALL");
    };

    let output = import(&mut servers, (&setup, "", &[]), (AFTER_COPY, lose_copies), 2);
    assert!(output.contains("kvstore has lost"), "{output}");
}

#[test]
fn evicted_copies_are_counted_instead_of_reported_as_lost() {
    let redis = RedisServer::start(&[]).expect("Redis starts");
    let mut servers = Move::with_flags(redis, &["--cache-prefix", "db1:", "--cache-max-mb", "1"]);
    succeed(&mut servers.source, "SET durable 1; SELECT 1");
    for number in 0..150 {
        succeed(&mut servers.source, &format!("SET page:{number} {}", "x".repeat(20_000)));
    }

    let url = super::documented_url(&servers.redis);
    let notice = "150 entries are under a --cache-prefix";
    let output = servers.spawn(&url, &[]).expect_exit(0);
    assert!(output.contains(notice), "{output}");

    let import = servers.follow(&url, &[]);
    succeed(&mut servers.target, "SELECT 1; FLUSHDB");
    let output = import.finish(0);
    assert!(output.contains(notice), "{output}");
}

#[test]
fn eviction_for_the_tracking_connection_is_reported() {
    let redis = RedisServer::start(&["--maxmemory-policy", "volatile-lru"]).expect("Redis starts");
    let mut servers = Move::from(redis);
    succeed(&mut servers.source, "SET a 1; SET session 1 EX 5000");
    super::documented_url(&servers.redis);

    let relay = Relay::start(servers.redis.port());
    relay.before("TRACKING", |wire| {
        succeed(wire, "CONFIG SET maxmemory 1");
        eventually("the key is evicted", || wire.query("EXISTS session") == ":0");
        succeed(wire, "CONFIG SET maxmemory 0");
    });

    let url = format!("redis://mover:secret@127.0.0.1:{}", relay.port);
    let output = servers.spawn(&url, &[]).expect_exit(2);
    assert!(output.contains("Redis has evicted 1 key during"), "{output}");
    let output = servers.spawn(&url, &[]).expect_exit(0);
    assert!(output.contains("Redis has already evicted 1 key"), "{output}");
}
