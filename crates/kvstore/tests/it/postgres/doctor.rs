//! Tests `kvstore doctor --storage postgres` against real PostgreSQL and Redis servers, both
//! healthy and misconfigured.

use std::process::Output;

use kvstore_testkit::{PostgresOptions, PostgresServer, RedisServer};
use serde_json::Value;

use crate::support::running::{expect_exit, kvstore, run};

pub(super) fn doctor(url: &str, arguments: &[&str]) -> Output {
    let mut command = kvstore(&[
        "doctor",
        "--storage",
        "postgres",
        "--listen",
        "127.0.0.1:0",
        "-o",
        "json",
        "--database-url",
        url,
    ]);
    command.args(arguments);
    run(command, b"")
}

/// Returns one line per check, in the format `check|level|detail|advice`.
pub(super) fn check_lines(output: &Output, code: i32) -> String {
    let document: Value = serde_json::from_str(&expect_exit(output, code)).expect("JSON");
    let checks = document.get("checks").and_then(Value::as_array).expect("a list").iter();
    let field = |check: &Value, name: &str| {
        check.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    let line = |check: &Value| {
        ["check", "level", "detail", "advice"].map(|name| field(check, name)).join("|")
    };
    checks.map(line).collect::<Vec<_>>().join("\n")
}

#[track_caller]
pub(super) fn assert_has_check(check_lines: &str, prefix: &str, part: &str) {
    assert!(
        check_lines.lines().any(|line| line.starts_with(prefix) && line.contains(part)),
        "no line starts with {prefix} and contains {part}: {check_lines}"
    );
}

#[test]
fn doctor_checks_the_database_and_redis() {
    let settings = vec![("max_connections".into(), "30".into())];
    let postgres =
        PostgresServer::start(PostgresOptions { settings, ..PostgresOptions::default() })
            .expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let name = url.rsplit('/').next().expect("a name");
    let (evicting, unlimited) = (
        RedisServer::start(&["--maxmemory", "20mb", "--maxmemory-policy", "allkeys-lru"]),
        RedisServer::start(&[]),
    );
    let (evicting, unlimited) = (evicting.expect("Redis starts"), unlimited.expect("Redis starts"));

    let report = check_lines(&doctor(&url, &["--redis-url", &evicting.url()]), 0);
    // The level is not checked, because a busy machine can make the database respond too slowly for
    // "ok".
    assert_has_check(&report, "database|", "accepts the role postgres and responds in");
    assert_has_check(&report, "tables|ok|", "do not exist yet; the server migrates at startup");
    assert_has_check(&report, "rights|ok|", "");
    // The test databases run with `fsync` disabled.
    assert_has_check(&report, "commits|warning|", "fsync = on");
    assert_has_check(&report, "pool|ok|", "up to 16 of 30");
    assert_has_check(&report, "db clock|ok|", "");
    assert_has_check(&report, "redis|warning|", "noeviction");
    assert!(
        !report.contains("\ndata|") && !report.contains("\nspace|"),
        "the data directory checks must be skipped: {report}"
    );

    let mut migrate = kvstore(&["migrate", "--storage", "postgres", "--database-url"]);
    migrate.arg(&url);
    expect_exit(&run(migrate, b""), 0);
    let report = check_lines(
        &doctor(&url, &["--redis-url", &unlimited.url(), "--database-connections", "100"]),
        1,
    );
    assert_has_check(&report, "tables|ok|", "is up to date");
    assert_has_check(&report, "pool|problem|", "lower --database-connections");
    assert_has_check(&report, "redis|ok|Redis ", "any amount of memory");

    postgres
        .sql(
            name,
            "CREATE ROLE narrow LOGIN; GRANT SELECT ON ALL TABLES IN SCHEMA public TO narrow",
        )
        .expect("a role");
    let restricted_url = url.replace("postgres@", "narrow@");
    let report = check_lines(&doctor(&restricted_url, &["--redis-url", "redis://127.0.0.1:1"]), 1);
    assert_has_check(&report, "rights|problem|", "lacks INSERT on kv, UPDATE on kv, DELETE on kv");
    assert_has_check(&report, "rights|problem|", "USAGE on kv_revision");
    assert_has_check(&report, "redis|warning|", "every read goes to the database");

    postgres
        .sql(
            name,
            "REVOKE ALL ON ALL TABLES IN SCHEMA public FROM narrow; DROP TABLE kv_fence_nodes",
        )
        .expect("rights");
    postgres
        .sql("postgres", "ALTER ROLE narrow SET default_transaction_read_only = on")
        .expect("a setting");
    postgres.sql("postgres", "ALTER ROLE narrow CONNECTION LIMIT 9").expect("a limit");
    let report = check_lines(&doctor(&restricted_url, &[]), 1);
    assert_has_check(&report, "database|warning|", "it is read-only");
    assert_has_check(
        &report,
        "pool|problem|",
        "up to 16 of the 9 connections that the role narrow may have",
    );
}

#[test]
fn unreachable_database_is_reported_with_advice() {
    let secret = "postgres://u:secret-word@127.0.0.1:1/d";
    let report = check_lines(&doctor(secret, &[]), 1);
    assert_has_check(&report, "database|problem|", "KVSTORE_DATABASE_URL");
    assert_has_check(&report, "database|problem|", "sslmode with `psql`");
    assert!(!report.contains("secret-word"), "{report}");
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let report = check_lines(&doctor(&postgres.url("missing"), &["--postgres-db", "d"]), 1);
    assert_has_check(
        &report,
        "settings|problem|",
        "both KVSTORE_DATABASE_URL and POSTGRES_DB are set",
    );
    let report = check_lines(&doctor(&postgres.url("missing"), &[]), 1);
    assert_has_check(&report, "database|problem|", "does not exist");
}
