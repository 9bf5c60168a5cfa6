//! Tests the Prometheus and Grafana files in `examples/` with a real Prometheus. They must refer
//! only to series that servers export, and the alerts must fire.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use kvstore_testkit::{PostgresOptions, PostgresServer, Prometheus, RedisServer};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    resp_client::RespClient,
    running::{ServerProcess, eventually, expect_exit, run, text},
};

/// Metric names that violate Prometheus naming conventions but are kept for compatibility. Each has
/// a correctly named equivalent.
const LEGACY_NAMES: &[&str] = &["kvstore_engine_stall_microseconds_total"];

pub(crate) fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples")
}

/// Starts Prometheus with the example configuration, changed to scrape these servers every second.
fn start_prometheus(servers: &[&ServerProcess]) -> Prometheus {
    let example =
        std::fs::read_to_string(examples().join("prometheus/prometheus.yml")).expect("the example");
    let addresses: Vec<_> = servers
        .iter()
        .map(|server| format!("{:?}", server.url.trim_start_matches("http://")))
        .collect();
    let configuration =
        example.replace("\"127.0.0.1:8000\"", &addresses.join(", ")).replace("15s", "1s");
    assert!(
        configuration.contains(&addresses.join(", ")),
        "the example uses an unexpected address"
    );
    Prometheus::start(&configuration, &examples().join("prometheus/alerts.yml"))
        .expect("Prometheus starts")
}

pub(crate) fn json(text: &str) -> Value {
    serde_json::from_str(text).map_err(|error| format!("{error}: {text}")).expect("JSON")
}

/// Collects the string values of all fields called `name` in a document, at any depth.
fn collect_strings<'a>(document: &'a Value, name: &str, found: &mut Vec<&'a str>) {
    match document {
        Value::Object(fields) => {
            found.extend(fields.get(name).and_then(Value::as_str));
            fields.values().for_each(|field| collect_strings(field, name, found));
        }
        Value::Array(items) => items.iter().for_each(|item| collect_strings(item, name, found)),
        _ => {}
    }
}

/// Returns the names of the series that an expression refers to.
pub(crate) fn series(expression: &str) -> impl Iterator<Item = &str> {
    let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| {
        *word == "up" || word.starts_with("process_") || word.starts_with("kvstore_")
    })
}

/// Returns whether a series exists only on a cluster or with TLS. The test of the TLS cluster
/// covers those series.
pub(crate) fn is_cluster_or_tls_series(series: &str) -> bool {
    series.starts_with("kvstore_cluster_") || series.starts_with("kvstore_tls_")
}

#[test]
fn alert_rules_pass_their_promtool_tests() {
    let mut promtool = kvstore_testkit::program("promtool");
    promtool.args(["test", "rules"]).arg(examples().join("prometheus/alerts.test.yml"));
    expect_exit(&run(promtool, b""), 0);
}

#[test]
fn alerts_and_dashboard_use_only_exported_series() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let (database, redis) = (
        postgres.create_database().expect("a database"),
        RedisServer::start(&[]).expect("Redis starts"),
    );
    let dir = TempDir::new().expect("a directory");
    let [backups, archive] = ["backups", "archive"].map(|name| {
        std::fs::create_dir(dir.path().join(name)).expect("a directory");
        dir.path().join(name).display().to_string()
    });
    let embedded = ServerProcess::start(
        &dir.path().join("data"),
        &["--backup-dir", &backups, "--archive", &archive],
    );
    let environment = [("KVSTORE_DATABASE_URL", database.as_str()), ("REDIS_URL", &redis.url())];
    let cached = ServerProcess::start_with(
        &dir.path().join("unused"),
        &["--storage", "postgres"],
        &environment,
    );
    // The Redis series appear after the first command.
    expect_exit(&embedded.client(&["redis", "SET", "k", "v"], b""), 0);
    let prometheus = start_prometheus(&[&embedded, &cached]);

    let rules = || json(&prometheus.get("/api/v1/rules").expect("a response"));
    let expressions = |rules: &Value| {
        let mut queries = Vec::new();
        collect_strings(rules, "query", &mut queries);
        queries.into_iter().map(str::to_owned).collect::<Vec<_>>()
    };
    eventually("each rule was evaluated", || {
        let rules = rules();
        let (mut states, mut errors) = (Vec::new(), Vec::new());
        collect_strings(&rules, "health", &mut states);
        collect_strings(&rules, "lastError", &mut errors);
        assert!(errors.iter().all(|error| error.is_empty()), "{errors:?}");
        states.len() >= 10 && states.iter().all(|state| *state == "ok")
    });
    let dashboard = json(
        &std::fs::read_to_string(examples().join("grafana/kvstore.json")).expect("the dashboard"),
    );
    let mut dashboard_queries = Vec::new();
    collect_strings(&dashboard, "expr", &mut dashboard_queries);
    assert!(
        dashboard_queries.len() >= 15,
        "the dashboard has too few queries: {dashboard_queries:?}"
    );
    let dashboard_queries = dashboard_queries
        .into_iter()
        .map(|query| query.replace("$__rate_interval", "1m").replace("$instance", ".*"));
    let expressions: Vec<_> = expressions(&rules()).into_iter().chain(dashboard_queries).collect();
    for expression in &expressions {
        let response = json(&prometheus.query(expression).expect("a response"));
        assert_eq!(response["status"], "success", "{expression}: {response}");
    }
    let names: BTreeSet<_> = expressions.iter().flat_map(|expression| series(expression)).collect();
    for name in names.into_iter().filter(|name| !is_cluster_or_tls_series(name)) {
        eventually(name, || {
            let found = json(&prometheus.query(name).expect("a response"));
            found["data"]["result"].as_array().is_some_and(|found| !found.is_empty())
        });
    }
    for server in [&embedded, &cached] {
        lint(&server.http_get("/metrics"));
    }
}

/// Asserts that `promtool` reports no problems in the metrics, except for the legacy names.
fn lint(response: &str) {
    let metrics = response.split_once("\r\n\r\n").expect("a body").1;
    let mut promtool = kvstore_testkit::program("promtool");
    promtool.args(["check", "metrics"]);
    let output = run(promtool, metrics.as_bytes());
    let report = [text(&output.stdout), text(&output.stderr)].concat();
    let problems: Vec<_> = report
        .lines()
        .filter(|line| LEGACY_NAMES.iter().all(|legacy| !line.starts_with(&format!("{legacy} "))))
        .collect();
    assert!(problems.is_empty(), "{problems:#?}");
}

/// A counter must be exported as 0 before its first increment. Otherwise `increase()` misses that
/// increment and the alert does not fire.
#[test]
fn first_write_rejected_for_disk_space_fires_an_alert() {
    let dir = TempDir::new().expect("a directory");
    let flags = ["--free-space-floor-mb", "1000000000", "--redis-listen", "127.0.0.1:0"];
    let [http, redis] =
        ["http", "redis"].map(|name| ServerProcess::start(&dir.path().join(name), &flags));
    let prometheus = start_prometheus(&[&http, &redis]);
    let matches_both = |query: &str| {
        let found = json(&prometheus.query(query).expect("a response"));
        found["data"]["result"].as_array().is_some_and(|found| found.len() == 2)
    };
    eventually("the series were seen at 0", || {
        matches_both(r#"kvstore_refusals_total{reason="disk_full"} == 0"#)
    });
    expect_exit(&http.client(&["put", "k", "v"], b""), 2);
    assert!(RespClient::connect(&redis).query("SET k v").contains("OOM"));
    eventually("the alert fires for both protocols", || {
        matches_both(
            r#"ALERTS{alertname="KvstoreRefusesRequests",alertstate="firing",reason="disk_full"}"#,
        )
    });
    http.stop();
    redis.stop();
}
