//! Checks the generated reference against the real binary, to catch settings and metrics that the
//! generator cannot see.

use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run};

const SETTINGS_PAGE: &str = include_str!("../../../../../docs/reference/settings.md");
const METRICS_PAGE: &str = include_str!("../../../../../docs/reference/metrics.md");

/// Asserts that there are at least `min_count` names, and that the page has a table row for each
/// one.
#[track_caller]
fn assert_listed(page: &str, names: &[&str], min_count: usize) {
    assert!(names.len() >= min_count, "the search found only {names:?}");
    let missing: Vec<_> =
        names.iter().filter(|name| !page.contains(&format!("\n| `{name}`"))).collect();
    assert!(missing.is_empty(), "the reference does not list {missing:#?}");
}

#[test]
fn reference_lists_every_setting() {
    let help = expect_exit(&run(kvstore(&["serve", "--help"]), b""), 0);
    let flags: Vec<_> = help
        .split_whitespace()
        .filter(|token| token.starts_with("--") && *token != "--help")
        .collect();
    assert_listed(SETTINGS_PAGE, &flags, 15);
}

#[test]
fn reference_lists_every_exported_metric() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    expect_exit(&server.client(&["get", "k"], b""), 0);
    eventually("the engine's gauges are set", || {
        server.http_get("/metrics").contains("kvstore_applied_revision")
    });
    let metrics = server.http_get("/metrics");
    let names: Vec<_> = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
        .collect();
    assert_listed(METRICS_PAGE, &names, 35);
    server.stop();
}
