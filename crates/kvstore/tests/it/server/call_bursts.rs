//! Tests that a burst of lists of calls keeps the server within its memory budget.

use std::{
    io::{Read, Write},
    time::Duration,
};

use kvstore_testkit::Faults;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::running::{
    JSON, ServerProcess, eventually, expect_exit, free_address, kvstore, text,
};

const MEMORY_MB: u64 = 128;
const LISTS: usize = 600;
const CALLS: usize = 128;

/// Sends one list on each of many connections, and returns the server's peak memory in MiB.
fn peak_mb_of_burst(token_flags: &[&str], call: fn(usize) -> Value) -> u64 {
    let dir = TempDir::new().expect("a directory");
    let faults = Faults::new(dir.path(), "node");
    let mut command = kvstore(&["serve", "--listen", &free_address(), "--token", "root"]);
    command
        .args(["--memory-mb", &MEMORY_MB.to_string(), "--data-dir"])
        .arg(dir.path().join("data"));
    command.envs(faults.environment().expect("a library"));
    let server = ServerProcess::start_command(command);

    let value = "v".repeat(4_000);
    expect_exit(&server.client(&["put", "value", &value, "--token", "root"], b""), 0);
    let create = [&["token", "create", "app", "--token", "root"], token_flags].concat();
    let token = expect_exit(&server.client(&create, b""), 0);

    let body = json!({ "calls": Vec::from_iter((0..CALLS).map(call)) }).to_string();
    let request = format!(
        "POST /kv-store/v1/calls/ HTTP/1.0\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n{JSON}\
         Content-Length: {}\r\n\r\n{body}",
        token.trim(),
        body.len()
    );

    // Slow syncs keep the lists waiting, and the lists become complete at nearly the same time.
    faults.slow_syncs(Duration::from_millis(500));
    let (start, end) = request.as_bytes().split_at(request.len() - 1);
    let mut streams = Vec::from_iter((0..LISTS).map(|_| server.connect()));
    for part in [start, end] {
        // The server may have rejected a list and closed its connection.
        streams.iter_mut().for_each(|stream| drop(stream.write_all(part)));
    }

    let mut served = 0;
    for mut stream in streams {
        let mut response = Vec::new();
        drop(stream.read_to_end(&mut response));
        served += usize::from(text(&response).starts_with("HTTP/1.0 200"));
    }
    assert!(served > 0, "no list was served");

    eventually("all memory is released", || {
        let metrics = server.http("GET /metrics", "Authorization: Bearer root\r\n", "");
        metrics.contains("\nkvstore_in_flight_bytes 0\n")
    });
    server.peak_memory_kib() >> 10
}

fn put(number: usize) -> Value {
    json!({ "method": "PUT", "path": format!("/kv-store/v1/kv/k{number}/"), "body": { "value": 1 } })
}

/// The reads finish at once, and their responses wait for the put.
fn put_and_reads(number: usize) -> Value {
    if number == 0 { put(0) } else { json!({ "method": "GET", "path": "/kv-store/v1/kv/value/" }) }
}

#[test]
fn burst_of_lists_stays_within_the_memory_budget() {
    let writer = ["--rights", "read,write"];
    let peaks = [
        peak_mb_of_burst(&writer, put),
        peak_mb_of_burst(&writer, put_and_reads),
        peak_mb_of_burst(&["--rights", "read"], put),
        peak_mb_of_burst(&["--rights", "read", "--rate", "1"], put),
    ];
    assert!(peaks.iter().all(|peak| *peak <= MEMORY_MB), "{peaks:?} MiB");
}
