//! Tests the startup banner, logs and metrics.

use std::{
    io::{BufRead, BufReader},
    process::Stdio,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

#[test]
fn curl_command_in_the_banner_works_unchanged() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start(&data, &[]);
    let banner = server.log();
    assert!(
        banner.contains(data.to_str().expect("UTF-8")),
        "the data directory is not in {banner}"
    );
    let line = banner
        .lines()
        .find_map(|line| line.trim_start().strip_prefix("try "))
        .expect("a line with a curl command");
    let mut shell = std::process::Command::new("bash");
    shell.args(["-c", &format!("{} --silent --show-error --fail", line.trim())]);
    let entry: Value = serde_json::from_str(&expect_exit(&run(shell, b""), 0)).expect("an entry");
    assert_eq!((&entry["key"], &entry["value"]), (&"hello".into(), &"world".into()), "{entry}");
    assert_eq!(expect_exit(&server.client(&["get", "hello"], b""), 0), "world");
    server.stop();
}

#[test]
fn logs_are_json_if_stderr_is_not_a_terminal() {
    let dir = TempDir::new().expect("a directory");
    let log = ServerProcess::start(&dir.path().join("data"), &[]).stop();
    let events: Vec<Value> = log
        .lines()
        .filter(|line| line.starts_with('{'))
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    for message in ["serving", "stopped"] {
        assert!(
            events.iter().any(|event| event["message"] == message && event["level"] == "INFO"),
            "no {message} in {log}"
        );
    }
}

/// The reader of the log may stall (after Ctrl-S, or if a supervisor hangs) or exit.
#[test]
fn requests_are_served_while_the_log_is_not_being_read() {
    for reader_exits in [true, false] {
        let dir = TempDir::new().expect("a directory");
        let mut command = kvstore(&[
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--log",
            "info,requests=debug",
            "--data-dir",
        ]);
        command.arg(dir.path().join("data"));
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the server starts");
        let mut log = BufReader::new(child.stderr.take().expect("a pipe")).lines();
        let api = log
            .by_ref()
            .map(|line| line.expect("a line"))
            .find(|line| line.trim_start().starts_with("API"))
            .expect("a URL");
        let url = format!(
            "{}livez",
            api.split_whitespace().last().expect("a URL").trim_end_matches("kv-store/v1/")
        );
        let _unread = (!reader_exits).then_some(log);

        let mut requests = kvstore_testkit::program("curl");
        requests.args([
            "--silent",
            "--show-error",
            "--fail",
            "--max-time",
            "30",
            "--output",
            "/dev/null",
            &format!("{url}?[1-2000]"),
        ]);
        expect_exit(&run(requests, b""), 0);
        let pid = Pid::from_child(&child);
        kill_process(pid, Signal::TERM).expect("the process is running");
        let mut status = None;
        eventually("the server exits", || {
            status = child.try_wait().expect("a child");
            status.is_some()
        });
        assert_eq!(
            status.and_then(|status| status.code()),
            Some(0),
            "log reader exited: {reader_exits}"
        );
    }
}

#[test]
fn metrics_of_every_layer_are_exported() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    expect_exit(&server.client(&["get", "k"], b""), 0);
    let metrics = server.http_get("/metrics");
    for part in [
        "kvstore_requests_total{operation=\"put_value\",status=\"201\"} 1",
        "kvstore_request_duration_seconds_bucket{operation=\"put_value\",le=\"",
        "process_resident_memory_bytes ",
        "kvstore_build_info{version=\"",
    ] {
        assert!(metrics.contains(part), "{part} is not in {metrics}");
    }
    // The storage engine's gauges are published periodically, starting shortly after startup.
    for subject in [
        "committer_queue",
        "group_batches_bucket",
        "entry_cache_hits",
        "block_cache",
        "memtable",
        "stall",
        "compaction",
        "wal_size",
        "disk_free",
        "table_files",
    ] {
        eventually(subject, || {
            let metrics = server.http_get("/metrics");
            metrics.lines().any(|line| line.starts_with("kvstore_") && line.contains(subject))
        });
    }
    server.stop();
}

#[test]
fn idle_server_uses_little_memory() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    expect_exit(&server.client(&["health"], b""), 0);
    eventually("the memory of the startup is freed", || server.memory_kib() < 30 << 10);
    server.stop();
}

#[test]
fn health_probes_respond() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    for path in ["/livez", "/readyz", "/kv-store/v1/health/"] {
        let response = server.http_get(path);
        assert!(response.starts_with("HTTP/1.1 200 "), "{path}: {response}");
    }
    assert_eq!(text(server.http_get("/nothing").as_bytes()).split(' ').nth(1), Some("404"));
    server.stop();
}

/// The metrics of the storage layer and of admission control, without their prefix `kvstore_`.
const SINGLE_NODE_METRICS: &str = "applied_revision changes_kept_seconds clock_ahead_seconds \
    committer_batches_total committer_group_batches committer_groups_total committer_queue_batches \
    disk_free_bytes engine_background_errors engine_block_cache_bytes \
    engine_block_cache_pinned_bytes engine_compaction_bytes_total \
    engine_compaction_read_bytes_total engine_delayed_write_bytes_per_second \
    engine_flush_bytes_total engine_last_level_read_bytes_total engine_memtable_bytes \
    engine_pending_compaction_bytes engine_running_compactions engine_running_flushes \
    engine_stall_microseconds_total engine_table_files_bytes engine_table_readers_bytes \
    engine_wal_bytes_total engine_wal_size_bytes engine_wal_syncs_total engine_write_stopped \
    entry_cache_bytes entry_cache_hits_total entry_cache_misses_total idempotency_bytes listeners \
    reclaimed_entries_total shed_total";

#[test]
fn single_node_exports_its_metrics_with_the_documented_types() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    // Expired entries are counted only once the server has removed one.
    expect_exit(&server.client(&["put", "brief", "v", "--ttl", "1"], b""), 0);

    let reference = include_str!("../../../../../docs/reference/metrics.md");
    for name in SINGLE_NODE_METRICS.split(' ') {
        let (_, row) = reference.split_once(&format!("| `kvstore_{name}` | ")).expect(name);
        let (kind, _) = row.split_once(' ').expect("a type");
        let declaration = format!("# TYPE kvstore_{name} {kind}\n");
        eventually(&declaration, || server.http_get("/metrics").contains(&declaration));
    }
    server.stop();
}

#[test]
fn health_names_the_storage_backend() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    assert_eq!(server.health("/storage/backend"), "embedded");
    server.stop();
}
