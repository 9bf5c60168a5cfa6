//! Tests the Redis cache (`REDIS_URL`) with two real servers that share one database and one Redis
//! instance, including what the health endpoint and the log report during a Redis outage.

use kvstore_testkit::{PostgresOptions, PostgresServer, RedisServer};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run};

fn health(server: &ServerProcess) -> Value {
    serde_json::from_str(&expect_exit(&server.client(&["health"], b""), 0)).expect("JSON")
}

fn metric(server: &ServerProcess, name: &str) -> f64 {
    server.metric(name).unwrap_or(0.0)
}

#[test]
fn two_servers_share_a_cache_and_survive_its_outage() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let (database, redis) = (
        postgres.create_database().expect("a database"),
        RedisServer::start(&[]).expect("Redis starts"),
    );
    let dir = TempDir::new().expect("a directory");
    let url = redis.url();
    let environment = [("KVSTORE_DATABASE_URL", database.as_str()), ("REDIS_URL", url.as_str())];
    let start = || {
        ServerProcess::start_with(
            &dir.path().join("unused"),
            &["--storage", "postgres"],
            &environment,
        )
    };
    let (one, other) = (start(), start());
    for server in [&one, &other] {
        server.wait_for("the cache is on");
        eventually("the health response reports that the cache is on", || {
            health(server)["cache"]["state"] == "on"
        });
    }
    expect_exit(&one.client(&["put", "k", "first"], b""), 0);
    eventually("reads are served from the cache", || {
        assert_eq!(expect_exit(&other.client(&["get", "k"], b""), 0), "first");
        metric(&other, "kvstore_cache_hits_total") > 0.0
    });
    eventually("reads without a snapshot are served from the cache", || {
        let mut curl = kvstore_testkit::program("curl");
        curl.args(["-sSf", "--json", r#"{"keys": ["k", "k"]}"#]);
        curl.arg(format!("{}/kv-store/v1/read/?snapshot=false", other.url));
        let before = metric(&other, "kvstore_cache_hits_total");
        assert_eq!(expect_exit(&run(curl, b""), 0).matches("first").count(), 2);
        metric(&other, "kvstore_cache_hits_total") >= before + 2.0
    });
    redis.kill().expect("Redis is killed");
    for round in 0..5 {
        let value = format!("round {round}");
        expect_exit(&one.client(&["put", "k", &value], b""), 0);
        assert_eq!(expect_exit(&other.client(&["get", "k"], b""), 0), value, "without Redis");
    }
    one.wait_for("the cache is off");
    other.wait_for("the cache is off");
    assert_eq!(
        (&health(&one)["cache"]["state"], &health(&one)["cache"]["mode"]),
        (&"off".into(), &"fenced".into())
    );
    assert_eq!(
        health(&one)["status"],
        "healthy",
        "the server must stay healthy while the cache is off"
    );
    redis.restart().expect("Redis starts");
    eventually("the cache is enabled again", || {
        health(&one)["cache"]["state"] == "on" && health(&other)["cache"]["state"] == "on"
    });
    // The health endpoint shows immediately that the cache is on again, but the log reports it only
    // after the next background check.
    for server in [&one, &other] {
        eventually("the log reports that the cache is on again", || {
            server.log().matches("the cache is on").count() == 2
        });
    }
    assert_eq!(expect_exit(&other.client(&["get", "k"], b""), 0), "round 4");
    assert_eq!(metric(&one, "kvstore_cache_mismatches_total"), 0.0);
    for server in [one, other] {
        let log = server.stop();
        assert_eq!(
            log.matches("the cache is off").count(),
            1,
            "one outage must be logged exactly once: {log}"
        );
        assert_eq!(log.matches("the cache is on").count(), 2, "{log}");
    }
}

/// A server without Redis cannot invalidate cached entries. The other servers must stop using the
/// cache, regardless of which one started first, or they would return stale values for up to five
/// minutes.
#[test]
fn server_without_redis_disables_the_cache_on_other_servers() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let (database, redis) = (
        postgres.create_database().expect("a database"),
        RedisServer::start(&[]).expect("Redis starts"),
    );
    let (dir, url) = (TempDir::new().expect("a directory"), redis.url());
    let start = |environment: &[(&str, &str)]| {
        ServerProcess::start_with(
            &dir.path().join("unused"),
            &["--storage", "postgres"],
            environment,
        )
    };
    let with_redis = [("KVSTORE_DATABASE_URL", database.as_str()), ("REDIS_URL", url.as_str())];
    let cached = start(&with_redis);
    expect_exit(&cached.client(&["put", "k", "old"], b""), 0);
    eventually("reads are served from the cache", || {
        assert_eq!(expect_exit(&cached.client(&["get", "k"], b""), 0), "old");
        metric(&cached, "kvstore_cache_hits_total") > 0.0
    });
    let uncached = start(&with_redis[..1]);
    expect_exit(&uncached.client(&["put", "k", "new"], b""), 0);
    assert_eq!(expect_exit(&cached.client(&["get", "k"], b""), 0), "new");
    uncached.wait_for("other nodes of this store use a Redis cache");
    assert!(
        health(&uncached)["cache"].is_null()
            && !uncached.http_get("/metrics").contains("kvstore_cache_"),
        "a server without a cache must not report cache health or metrics"
    );
    let later = start(&with_redis);
    eventually("a server that starts later does not use the cache either", || {
        health(&later)["cache"]["state"] == "closed"
    });
    uncached.stop();
    eventually("both servers with Redis use the cache again", || {
        health(&cached)["cache"]["state"] == "on" && health(&later)["cache"]["state"] == "on"
    });
}

#[test]
fn invalid_redis_url_fails_startup() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let database = postgres.create_database().expect("a database");
    let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
    command.envs([("KVSTORE_DATABASE_URL", database.as_str()), ("REDIS_URL", "http://127.0.0.1")]);
    let output = run(command, b"");
    expect_exit(&output, 2);
    assert!(String::from_utf8_lossy(&output.stderr).contains("REDIS_URL"), "{output:?}");
}

#[test]
fn embedded_store_logs_that_redis_url_is_ignored() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start_with(
        &dir.path().join("data"),
        &[],
        &[("REDIS_URL", "redis://127.0.0.1:1")],
    );
    assert!(health(&server)["cache"].is_null());
    assert!(server.stop().contains("ignoring REDIS_URL"));
}

#[test]
fn config_output_hides_the_redis_password() {
    let mut command = kvstore(&["config"]);
    command.env("REDIS_URL", "redis://user:secret@host:6379/1");
    let output = expect_exit(&run(command, b""), 0);
    assert!(
        output.contains("redis_url\tredis://user:(hidden)@host:6379/1\tenvironment REDIS_URL"),
        "{output}"
    );
}
