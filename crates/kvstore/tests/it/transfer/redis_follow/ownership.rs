//! Tests that a followed import replaces only its own writes, and notices those that kvstore loses.

use kvstore_testkit::RedisServer;

use super::{Move, documented_url, kill_tracker};
use crate::{
    support::{
        backend::{Backend, TestStorage, test_each_backend},
        cluster_nodes::TestCluster,
        collections::{add, metric, succeed},
        resp_client::{LISTEN, RespClient},
        running::eventually,
    },
    transfer::redis_migration::contents,
};

fn filled(backend: Backend) -> Move {
    let mut servers =
        Move::with_backend(RedisServer::start(&[]).expect("Redis starts"), backend, &[]);
    succeed(
        &mut servers.source,
        &format!("SET a old; SET b old; {}", add("list", "jobs", 0..2_500)),
    );
    servers
}

fn without_feed() -> Move {
    let mut servers = filled(Backend::Postgres);
    let TestStorage::Database(database) = &servers.storage else { unreachable!("no database") };
    database.turn_changes("off");
    servers.crash_target(drop);
    servers
}

test_each_backend!(write_of_another_program_stops_the_import);

fn write_of_another_program_stops_the_import(backend: Backend) {
    let mut servers = filled(backend);
    for (write, key) in
        [("SET a new", "a"), ("DEL a", "a"), ("LPOP jobs", "jobs"), ("SET c new", "c")]
    {
        succeed(&mut servers.target, "FLUSHALL");
        let import = servers.follow(&documented_url(&servers.redis), &["--skip-invalid"]);
        succeed(&mut servers.target, write);
        let expected = contents(&mut servers.target);
        servers.target.query("SELECT 0");

        let output = import.finish(2);
        assert!(
            output.contains("another program") && output.contains(&format!("\"{key}\"")),
            "{output}"
        );
        assert_eq!(contents(&mut servers.target), expected, "{write}");
        servers.target.query("SELECT 0");
    }
}

#[test]
fn follower_of_a_cluster_can_be_the_destination() {
    let mut servers = filled(Backend::Embedded);
    let cluster = TestCluster::new(3).started(&LISTEN);
    let [leader, follower, _] = cluster.roles();
    servers.target = RespClient::connect(cluster.server(leader));
    let (url, flags) = (documented_url(&servers.redis), ["--url", &cluster.server(follower).url]);

    let import = servers.follow(&url, &flags);
    succeed(&mut servers.source, "LPOP jobs; SET a new; DEL b");
    import.finish(0);
    assert_eq!(servers.target.query("LLEN jobs; MGET a b"), ":2499; [new nil]");

    let import = servers.follow(&url, &flags);
    succeed(&mut servers.target, "LPOP jobs");
    assert!(import.finish(2).contains("another program"));
}

/// Without a feed, only the conditions of the writes protect the new values.
#[test]
fn newer_values_are_neither_replaced_nor_deleted() {
    let mut servers = without_feed();
    let changes: [fn(&mut RespClient); 2] = [kill_tracker, |wire| drop(wire.query("FLUSHALL"))];
    for change in changes {
        succeed(&mut servers.target, "FLUSHALL");
        let import = servers.follow(&documented_url(&servers.redis), &[]);
        succeed(&mut servers.target, "SET a new; RPUSH jobs new");

        change(&mut servers.source);
        assert!(import.finish(2).contains("another program"));
        assert_eq!(servers.target.query("GET a; LINDEX jobs -1; LLEN jobs"), "new; new; :2501");
    }
}

#[test]
fn store_without_a_feed_is_listed_in_the_last_pass() {
    let mut servers = without_feed();
    for (write, code) in [("PING", 0), ("SET a new", 2), ("DEL jobs", 2), ("SET c new", 2)] {
        succeed(&mut servers.target, "FLUSHALL");
        let import = servers.follow(&documented_url(&servers.redis), &[]);
        succeed(&mut servers.source, "RPUSH jobs more; APPEND b er");
        let expected = servers.source.query("GET b; LLEN jobs");
        servers.wait_for("GET b; LLEN jobs", &expected);

        succeed(&mut servers.target, write);
        import.finish(code);
    }
}

#[test]
fn writes_that_kvstore_has_lost_are_made_again() {
    let saves: [fn(&mut Move); 3] = [|_| {}, Move::save_target, |servers| servers.back_up_target()];
    for (save, flags) in saves.into_iter().zip([&[][..], &[], &["--keep-extra-keys"]]) {
        let mut servers = filled(Backend::Embedded);
        // No key is small enough to serve as a sample.
        let large = "x".repeat(20_000);
        succeed(&mut servers.source, &format!("SET a {large}; SET b {large}; SET gone {large}"));
        let import = servers.follow(&documented_url(&servers.redis), flags);
        save(&mut servers);

        succeed(&mut servers.source, "APPEND a y; LPOP jobs; DEL gone");
        servers.wait_for("STRLEN a; LLEN jobs; EXISTS gone", ":20001; :2499; :0");
        servers.revert_target();

        import.finish(0);
        assert!(contents(&mut servers.target) == contents(&mut servers.source));
    }
}

#[test]
fn expired_and_evicted_copies_are_written_again() {
    let redis = RedisServer::start(&[]).unwrap();
    let mut servers = Move::with_flags(redis, &["--cache-prefix", "cache:"]);
    succeed(&mut servers.source, "SET cache:a 1; SET short 1 PX 1000");
    let import = servers.follow(&documented_url(&servers.redis), &[]);

    succeed(&mut servers.target, "DEL cache:a");
    servers.wait_for("EXISTS short", ":0");
    succeed(&mut servers.source, "SET cache:a 2; SET short 2");
    assert!(import.finish(0).contains("1 entry is"));
    assert_eq!(servers.target.query("MGET cache:a short"), "[2 2]");
}

#[test]
fn expired_fields_of_running_redis_8_are_no_foreign_writes() {
    let redis = RedisServer::start_version_8(&["--enable-debug-command", "yes"]).unwrap();
    let mut servers = Move::from(redis);
    // Redis then reports no expiry, so only kvstore rewrites the copies.
    succeed(
        &mut servers.source,
        &format!("DEBUG SET-ACTIVE-EXPIRE 0; {}", add("hash", "large", 0..3_000)),
    );
    succeed(&mut servers.source, "HSET small lasting 1; HSET stays lasting 1 late 1");
    succeed(&mut servers.source, "HEXPIRE stays 5000 FIELDS 1 late");
    let import = servers.follow(&documented_url(&servers.redis), &[]);

    // A busy machine may not copy a field before it expires, so this repeats until it has.
    let reclaimed = |servers: &Move| metric(&servers.server, "kvstore_expired_fields_total");
    eventually("kvstore has deleted expired fields", || {
        for key in ["large", "small", "stays", "gone"] {
            let expiring = format!("HSET {key} soon 1; HPEXPIRE {key} 1500 FIELDS 1 soon");
            succeed(&mut servers.source, &expiring);
        }
        succeed(&mut servers.source, "SET later 1 PX 4000");
        eventually("the fields have expired", || servers.source.query("EXISTS later") == ":0");
        reclaimed(&servers) >= 4
    });

    succeed(&mut servers.source, "HSET small lasting 2; HSET gone back 1");
    servers.wait_for("HGET small lasting; HGET gone back", "2; 1");
    succeed(&mut servers.target, "HSET stays lasting new");
    assert!(import.finish(2).contains("has written the key \"stays\""));
}

#[test]
fn busy_large_collection_is_not_copied_in_every_pass() {
    let mut servers = Move::from_redis();
    // This hash rests for longer than a test may run.
    let value = "x".repeat(1 << 20);
    for field in 0..80 {
        succeed(&mut servers.source, &format!("HSET large {field} {value}"));
    }
    let import = servers.follow(&documented_url(&servers.redis), &[]);
    succeed(&mut servers.source, "HSET large count 0");
    servers.wait_for("HGET large count", "0");

    for round in 1..=3 {
        succeed(&mut servers.source, &format!("HSET large count {round}; SET round {round}"));
        servers.wait_for("GET round", &round.to_string());
    }
    assert_eq!(servers.target.query("HGET large count"), "0");
    import.finish(0);
    assert_eq!(servers.target.query("HGET large count; HLEN large"), "3; :81");
}

#[test]
fn collection_that_becomes_too_large_leaves_no_outdated_copy() {
    let redis = RedisServer::start(&[]).unwrap();
    let mut servers = Move::with_flags(redis, &["--max-value-bytes", "10000"]);
    succeed(&mut servers.source, &format!("SET a 1; {}", add("list", "jobs", 0..2_500)));
    let import = servers.follow(&documented_url(&servers.redis), &[]);

    succeed(&mut servers.source, &format!("RPUSH jobs {}", "x".repeat(20_000)));
    assert!(import.finish(2).contains("1 entry stored, 1 skipped"));
    assert_eq!(servers.target.query("EXISTS jobs"), ":0");
}
