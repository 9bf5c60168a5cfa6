//! Tests the refusal of a destination that has keys which the source lacks.

use serde_json::json;

use super::{
    Move,
    relay::{BEFORE_COPY, Relay},
    restricted_url,
};
use crate::{
    support::{collections::succeed, running::expect_exit},
    transfer::{redis_exact_imports::rdb, redis_migration::import},
};

#[test]
fn keys_of_a_trial_are_refused_before_anything_is_stored() {
    let mut servers = Move::from_redis();
    let long = "k".repeat(400);
    succeed(
        &mut servers.source,
        &format!("SET a 1; SET {long} 1; SELECT 3; RPUSH jobs x; SET b 1"),
    );
    let url = restricted_url(&servers.redis);
    servers.spawn(&url, &[]).expect_exit(0);
    // A repeated or interrupted import has left nothing that the source lacks.
    servers.spawn(&url, &[]).expect_exit(0);
    servers.follow(&servers.redis.url(), &[]).finish(0);

    succeed(&mut servers.source, "LPOP jobs; SELECT 0; SET a 2");
    for flag in ["--skip-invalid", "--allow-changes", "--follow"] {
        let output = servers.spawn(&servers.redis.url(), &[flag]).expect_exit(2);
        assert!(output.contains("the key \"db3:jobs\", which the source lacks"), "{output}");
    }
    assert_eq!(servers.target.query("GET a"), "1");

    servers.spawn(&url, &["--keep-extra-keys"]).expect_exit(0);
    assert_eq!(servers.target.query("GET a; SELECT 3; LLEN jobs"), "2; +OK; :1");
}

#[test]
fn only_selected_keys_count() {
    let mut servers = Move::from_redis();
    succeed(&mut servers.source, "SET app:a 1; SELECT 1; SET app:b 1");
    for (stored, path, arguments, code) in [
        ("SELECT 1; SET x 1", "/0", &[][..], 0),
        ("SET x 1", "/1", &[], 0),
        ("SELECT 1; SET x 1", "/1", &[], 2),
        ("SELECT 9; SET x 1", "", &[], 2),
        ("SET x 1; SET app:x 1", "", &["--match", "app:[ab]"], 0),
        ("SET app:b 1", "", &["--match", "app:[ab]"], 2),
        ("SET x 1; SELECT 1; SET x 1", "", &["--prefix", "new:"], 0),
        ("SELECT 1; SET new:x 1", "", &["--prefix", "new:"], 2),
        ("SELECT 1; SET x 1; SELECT 5; SET app:b 0", "/1", &["--prefix", "db5:"], 0),
        ("SELECT 5; SET app:a 0", "/1", &["--prefix", "db5:"], 2),
        ("SET x 1 PX 3000", "", &[], 0),
        ("SET x 1 EX 5000", "", &[], 2),
    ] {
        succeed(&mut servers.target, &format!("FLUSHALL; SELECT 0; {stored}"));
        let url = format!("{}{path}", servers.redis.url());
        let output = servers.spawn(&url, arguments).expect_exit(code);
        assert_eq!(output.contains("--keep-extra-keys"), code == 2, "{stored}: {output}");
    }
}

#[test]
fn key_that_the_source_loses_before_its_scan_does_not_remain() {
    let mut servers = Move::from_redis();
    let relay = Relay::start(servers.redis.port());
    let url = format!("redis://127.0.0.1:{}", relay.port);
    succeed(&mut servers.source, "SET a 1; SET job 1");
    succeed(&mut servers.target, "SET job 1");
    relay.before(BEFORE_COPY, |wire| drop(succeed(wire, "DEL job")));
    assert!(servers.spawn(&url, &[]).expect_exit(2).contains("\"job\""));

    succeed(&mut servers.source, "SET job 1");
    relay.before(BEFORE_COPY, |wire| drop(succeed(wire, "DEL job")));
    servers.follow(&url, &[]).finish(0);
    assert_eq!(servers.target.query("KEYS *"), "[a]");
}

#[test]
fn kept_keys_may_change_while_the_source_is_followed() {
    let mut servers = Move::from_redis();
    succeed(&mut servers.source, "SET a 1");
    expect_exit(&servers.server.client(&["put", "settings", "1"], b""), 0);
    let import = servers.follow(&servers.redis.url(), &["--keep-extra-keys"]);

    succeed(&mut servers.target, "INCR settings; SET other 1");
    succeed(&mut servers.source, "INCR a");
    import.finish(0);
    assert_eq!(servers.target.query("MGET a settings other"), "[2 2 1]");
}

#[test]
fn dumps_are_checked_too() {
    let mut servers = Move::from_redis();
    let item = json!({"db": 0, "key": "a", "type": "string", "value": "1"});
    for dump in [rdb(&[b"REDIS0009\0\x01a\x011"]), item.to_string().into_bytes()] {
        succeed(&mut servers.target, "FLUSHALL; SET a 0; SET job 1");
        assert!(
            import(&servers.server, &["-"], &dump, 2).1.contains("\"job\", which the source lacks")
        );
        assert_eq!(servers.target.query("GET a"), "0");

        import(&servers.server, &["-", "--match", "a*"], &dump, 0);
        import(&servers.server, &["-", "--keep-extra-keys"], &dump, 0);
        assert_eq!(servers.target.query("MGET a job; DEL job"), "[1 1]; :1");
        import(&servers.server, &["-"], &dump, 0);
    }
}
