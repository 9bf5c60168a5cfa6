//! End-to-end tests of `kvstore bench`: its workloads, its cleanup and its argument validation.

use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

const SHORT_RUN: &[&str] = &["bench", "--operations", "2000", "--records", "500", "-o", "json"];

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

fn bench(server: &ServerProcess, arguments: &[&str]) -> Value {
    let output = expect_exit(&server.client(&[SHORT_RUN, arguments].concat(), b""), 0);
    serde_json::from_str(&output).map_err(|error| format!("{output}: {error}")).expect("JSON")
}

/// Returns all keys in the store, one per line.
fn keys(server: &ServerProcess) -> String {
    expect_exit(&server.client(&["list", "--keys-only", "-o", "plain"], b""), 0)
}

#[test]
fn every_workload_runs_its_operations_and_cleans_up() {
    let (server, _dir) = server();
    expect_exit(&server.client(&["put", "mine", "v"], b""), 0);
    for (workload, kinds) in [
        ("a", &["read", "update"][..]),
        ("b", &["read", "update"]),
        ("c", &["read"]),
        ("e", &["insert", "scan"]),
        ("f", &["read", "read-modify-write"]),
    ] {
        let report = bench(&server, &["--workload", workload]);
        assert_eq!(
            (&report["workload"], &report["loop"]),
            (&workload.into(), &"closed".into()),
            "{report}"
        );
        assert_eq!(
            (&report["operations"], &report["errors"]),
            (&2000.into(), &0.into()),
            "{report}"
        );
        assert_eq!(report["load"]["records"], 500, "{report}");
        let found = report["kinds"].as_object().expect("kinds");
        assert_eq!(found.keys().collect::<Vec<_>>(), kinds, "{report}");
        let count = |kind: &Value| kind["count"].as_u64().expect("a count");
        assert_eq!(found.values().map(count).sum::<u64>(), 2000, "{report}");
        for kind in found.values() {
            let latency = |name: &str| kind["latency_us"][name].as_u64().expect("a latency");
            assert!(
                0 < latency("p50")
                    && latency("p50") <= latency("p99")
                    && latency("p99") <= latency("max"),
                "{report}"
            );
            let buckets = kind["buckets"].as_array().expect("buckets");
            assert_eq!(buckets.iter().map(count).sum::<u64>(), count(kind), "{report}");
            let bounds = |bucket: &Value| {
                (
                    bucket["from_us"].as_u64().expect("a time"),
                    bucket["to_us"].as_u64().expect("a time"),
                )
            };
            assert!(
                buckets.windows(2).all(|pair| bounds(&pair[0]).1 == bounds(&pair[1]).0),
                "{report}"
            );
            assert!(
                buckets.iter().any(|bucket| bounds(bucket).0 <= latency("p50")
                    && latency("p50") < bounds(bucket).1),
                "{report}"
            );
        }
        if workload == "e" {
            assert!(
                found["scan"]["entries"].as_u64().expect("a count") > count(&found["scan"]),
                "{report}"
            );
        }
        if workload == "f" {
            assert!(found["read-modify-write"]["retries"].is_u64(), "{report}");
        }
        assert_eq!(
            keys(&server),
            "mine\n",
            "workload {workload} left records behind or deleted the user's key"
        );
    }
    server.stop();
}

#[test]
fn read_modify_write_conflicts_are_retried_and_counted() {
    let (server, _dir) = server();
    let output = expect_exit(
        &server.client(
            &["bench", "--operations", "500", "--records", "1", "--workload", "f", "-o", "json"],
            b"",
        ),
        0,
    );
    let report: Value = serde_json::from_str(&output).expect("JSON");
    let kind = &report["kinds"]["read-modify-write"];
    assert!(
        kind["retries"].as_u64().expect("a count") > 0,
        "16 connections never conflicted on a single record: {report}"
    );
    server.stop();
}

#[test]
fn open_loop_maintains_its_rate() {
    let (server, _dir) = server();
    let report = bench(&server, &["--workload", "c", "--rate", "4000", "--distribution", "latest"]);
    assert_eq!(
        (&report["loop"], &report["rate"], &report["operations"]),
        (&"open".into(), &4000.into(), &2000.into()),
        "{report}"
    );
    assert!(
        report["seconds"].as_f64().expect("a time") >= 0.499,
        "2,000 operations at 4,000/s took less than half a second: {report}"
    );
    server.stop();
}

#[test]
fn existing_keys_are_neither_used_nor_deleted() {
    let (server, _dir) = server();
    expect_exit(&server.client(&["put", "bench/theirs", "v"], b""), 0);
    let rejected = server.client(SHORT_RUN, b"");
    expect_exit(&rejected, 2);
    let stderr = text(&rejected.stderr);
    assert!(stderr.contains("bench/theirs") && stderr.contains("--prefix"), "{stderr}");
    bench(&server, &["--prefix", "other/"]);
    assert_eq!(keys(&server), "bench/theirs\n");
    for (arguments, expected) in [
        (&["--prefix", ""][..], "the prefix must not be empty"),
        (&["--no-load", "--prefix", "none/"], "omit --no-load"),
        (&["--replace"], "bench/theirs"),
        (&["--connections", "0"], "1..=10000"),
        (&["--seconds", "1"], "--operations"),
    ] {
        let rejected = server.client(&[SHORT_RUN, arguments].concat(), b"");
        expect_exit(&rejected, 2);
        assert!(
            text(&rejected.stderr).contains(expected),
            "{arguments:?}: {}",
            text(&rejected.stderr)
        );
    }
    server.stop();
}

#[test]
fn kept_records_are_reused_or_replaced_only_on_request() {
    let (server, _dir) = server();
    bench(&server, &["--keep"]);
    assert_eq!(keys(&server).lines().filter(|key| key.starts_with("bench/user")).count(), 500);
    let rejected = server.client(SHORT_RUN, b"");
    expect_exit(&rejected, 2);
    assert!(text(&rejected.stderr).contains("--no-load"), "{}", text(&rejected.stderr));
    let report = bench(&server, &["--no-load", "--workload", "c", "--distribution", "uniform"]);
    assert!(report.get("load").is_none() && report["errors"] == 0, "{report}");
    assert_eq!(keys(&server).lines().count(), 500, "--no-load deletes nothing");
    bench(&server, &["--replace"]);
    assert_eq!(keys(&server), "");
    server.stop();
}

#[test]
fn ctrl_c_prints_a_report_and_deletes_the_records() {
    let (server, _dir) = server();
    let mut command = kvstore(&[
        "bench",
        "--seconds",
        "3600",
        "--records",
        "500",
        "-o",
        "json",
        "--workload",
        "e",
    ]);
    command.env("KVSTORE_URL", &server.url).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().expect("the command starts");
    // More keys than were loaded means that the workload has started inserting.
    eventually("inserts", || keys(&server).lines().count() > 500);
    kill_process(
        Pid::from_raw(i32::try_from(child.id()).expect("a pid")).expect("a pid"),
        Signal::INT,
    )
    .expect("the process exists");
    let output = expect_exit(&child.wait_with_output().expect("the command exits"), 130);
    let report: Value = serde_json::from_str(&output).expect("JSON");
    assert!(
        report["interrupted"] == true && report["operations"].as_u64().expect("a count") > 0,
        "{report}"
    );
    assert_eq!(keys(&server), "");
    server.stop();
}

#[test]
fn text_report_has_a_table_and_a_closed_loop_caveat() {
    let (server, _dir) = server();
    let output =
        expect_exit(&server.client(&["bench", "--operations", "200", "--records", "50"], b""), 0);
    // The histograms, one per operation, are also printed when stdout is a pipe.
    for part in [
        "workload A on http://",
        "P99.9",
        "loaded 50 records",
        "hides queueing",
        "latency of read:\n",
        "latency of update:\n",
        "█",
    ] {
        assert!(output.contains(part), "{part:?} is not in {output}");
    }
    let output = expect_exit(
        &server
            .client(&["bench", "--operations", "200", "--records", "50", "--rate", "10000"], b""),
        0,
    );
    assert!(output.contains("open loop") && !output.contains("hides"), "{output}");
    server.stop();
}

#[test]
fn unreachable_server_error_includes_a_hint() {
    let output = run(kvstore(&["bench", "--url", "http://127.0.0.1:1"]), b"");
    expect_exit(&output, 7);
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("cannot reach the server") && stderr.contains("kvstore serve"),
        "{stderr}"
    );
}
