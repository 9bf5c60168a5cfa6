//! Tests that an import neither loses nor duplicates entries if the server becomes unavailable or
//! the client is killed.

use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, ChildStdin, Output, Stdio},
};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, text};

fn lines(range: std::ops::Range<usize>) -> String {
    range.map(|n| format!("{{\"key\":\"k{n:05}\",\"value\":\"{n}\"}}\n")).collect()
}

/// Starts an import that reads from a pipe that the test writes to.
pub(crate) fn start_import(server: &ServerProcess, arguments: &[&str]) -> (Child, ChildStdin) {
    let mut command = kvstore(&[&["import", "-"], arguments].concat());
    command
        .env("KVSTORE_URL", &server.url)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().expect("the import starts");
    let pipe = child.stdin.take().expect("a pipe");
    (child, pipe)
}

fn finish(child: Child, pipe: ChildStdin) -> Output {
    drop(pipe);
    child.wait_with_output().expect("the import exits")
}

/// Asserts that every key exists with its value and was written exactly once.
fn assert_each_once(server: &ServerProcess, entries: usize) {
    let listed = expect_exit(&server.client(&["list", "-o", "json"], b""), 0);
    assert_eq!(listed.lines().count(), entries);
    for (n, line) in listed.lines().enumerate() {
        let start = format!("{{\"key\":\"k{n:05}\",\"value\":\"{n}\",\"version\":1,");
        assert!(line.starts_with(&start), "{line} does not start with {start}");
    }
}

fn has_key(server: &ServerProcess, n: usize) -> bool {
    server.client(&["get", &format!("k{n:05}")], b"").status.success()
}

fn state(file: &Path) -> Option<Value> {
    serde_json::from_slice(&std::fs::read(file).ok()?).ok()
}

#[test]
fn import_continues_after_a_server_restart() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let mut server = ServerProcess::start(&data, &[]);
    let listen = server.url.trim_start_matches("http://").to_owned();
    let (mut child, mut pipe) = start_import(&server, &[]);
    let mut stderr = BufReader::new(child.stderr.take().expect("a pipe"));
    pipe.write_all(lines(0..10_000).as_bytes()).expect("the import reads the input");
    eventually("the first part is stored", || has_key(&server, 4_000));
    server.signal(Signal::KILL);
    server.wait();
    // Write no more than the client can buffer while the server is down.
    pipe.write_all(lines(10_000..13_000).as_bytes()).expect("the import reads the input");
    // Wait until the client has noticed the outage before restarting the server.
    let mut line = String::new();
    stderr.read_line(&mut line).expect("a line");
    assert!(line.contains("retrying for up to 120 s"), "{line}");
    let mut command = kvstore(&["serve", "--listen", &listen, "--data-dir"]);
    command.arg(&data);
    let server = ServerProcess::start_command(command);
    pipe.write_all(lines(13_000..30_000).as_bytes()).expect("the import reads the remaining input");
    let output = finish(child, pipe);
    assert_eq!(expect_exit(&output, 0), "30000 entries stored\n");
    line.clear();
    stderr.read_line(&mut line).expect("a line");
    assert_eq!(line, "the server is responding again\n");
    assert_each_once(&server, 30_000);
    server.stop();
}

#[test]
fn import_fails_with_a_hint_if_the_server_stays_unavailable() {
    let dir = TempDir::new().expect("a directory");
    let mut server = ServerProcess::start(&dir.path().join("data"), &[]);
    let (child, mut pipe) = start_import(
        &server,
        &["--retry-for", "1", "--state", dir.path().join("state").to_str().expect("UTF-8")],
    );
    pipe.write_all(lines(0..2_000).as_bytes()).expect("the import reads the input");
    eventually("the first part is stored", || has_key(&server, 999));
    server.signal(Signal::KILL);
    server.wait();
    // Ignore a write error, because this exceeds the pipe buffer and the import may exit before
    // reading it.
    let _ = pipe.write_all(lines(2_000..10_000).as_bytes());
    let output = finish(child, pipe);
    expect_exit(&output, 7);
    let stderr = text(&output.stderr);
    assert!(stderr.contains("retrying for up to 1 s"), "{stderr}");
    assert!(
        stderr.contains("; the import stopped after ") && stderr.contains("--resume"),
        "{stderr}"
    );
}

#[test]
fn killed_import_resumes_without_loss_or_duplicates() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let (saved, full_input) = (dir.path().join("state"), dir.path().join("whole"));
    let (saved_path, full_input_path) =
        (saved.to_str().expect("UTF-8"), full_input.to_str().expect("UTF-8"));
    std::fs::write(&full_input, lines(0..20_000)).expect("a file");

    let (mut child, mut pipe) = start_import(&server, &["--state", saved_path]);
    pipe.write_all(lines(0..10_000).as_bytes()).expect("the import reads the input");
    eventually("the state file records some progress", || {
        state(&saved).is_some_and(|state| state["totals"]["lines"].as_u64() > Some(0))
    });
    // The state file lags behind what has been stored.
    pipe.write_all(lines(10_000..15_000).as_bytes()).expect("the import reads the input");
    eventually("more entries are stored", || has_key(&server, 13_000));
    child.kill().expect("the import is running");
    child.wait().expect("the import has exited");

    // Resume with the same input, this time from a file.
    let output =
        server.client(&["import", full_input_path, "--resume", "--state", saved_path], b"");
    assert_eq!(expect_exit(&output, 0), "20000 entries stored\n");
    assert!(text(&output.stderr).contains("resuming after line "), "{}", text(&output.stderr));
    assert!(!saved.exists(), "the state file of a completed import was not removed");
    assert_each_once(&server, 20_000);
    // Without a state file, the import starts from the beginning.
    expect_exit(
        &server.client(&["import", full_input_path, "--resume", "--state", saved_path], b""),
        0,
    );
    server.stop();
}

#[test]
fn resume_requires_the_same_input_and_server() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let (saved, input) = (dir.path().join("state"), dir.path().join("input"));
    let (saved_path, path) = (saved.to_str().expect("UTF-8"), input.to_str().expect("UTF-8"));
    // An invalid line stops the import of a pipe, which keeps its state file.
    let broken = format!("{}x\n", lines(0..3_000));
    let output = server.client(&["import", "-", "--state", saved_path], broken.as_bytes());
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("line 3001: "), "{}", text(&output.stderr));

    let resume = |server: &ServerProcess| {
        server.client(&["import", path, "--resume", "--state", saved_path], b"")
    };
    std::fs::write(&input, lines(1..4_000)).expect("a file");
    let output = resume(&server);
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr).contains("the input differs from that of the interrupted import"),
        "{}",
        text(&output.stderr)
    );
    let other = ServerProcess::start(&dir.path().join("other"), &[]);
    let output = resume(&other);
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains(&server.url), "{}", text(&output.stderr));
    other.stop();

    // Fix the invalid line without changing the lines that were already stored.
    std::fs::write(&input, lines(0..4_000)).expect("a file");
    assert_eq!(expect_exit(&resume(&server), 0), "4000 entries stored\n");
    assert_each_once(&server, 4_000);
    std::fs::write(&saved, "{}").expect("a file");
    expect_exit(&resume(&server), 2);
    let output = server.client(&["import", "-", "--resume"], b"");
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("--state"), "{}", text(&output.stderr));
    server.stop();
}

#[test]
fn interrupted_import_explains_how_to_resume() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let saved = dir.path().join("state");
    let saved_path = saved.to_str().expect("UTF-8");
    let (child, mut pipe) = start_import(&server, &["--state", saved_path]);
    pipe.write_all(lines(0..5_000).as_bytes()).expect("the import reads the input");
    eventually("the first part is stored", || has_key(&server, 3_000));
    let pid =
        rustix::process::Pid::from_raw(i32::try_from(child.id()).expect("a pid")).expect("a pid");
    rustix::process::kill_process(pid, Signal::INT).expect("the import is running");
    let output = child.wait_with_output().expect("the import exits");
    drop(pipe);
    expect_exit(&output, 130);
    assert!(text(&output.stderr).contains("--resume"), "{}", text(&output.stderr));
    let output = server
        .client(&["import", "-", "--resume", "--state", saved_path], lines(0..6_000).as_bytes());
    assert_eq!(expect_exit(&output, 0), "6000 entries stored\n");
    assert_each_once(&server, 6_000);
    server.stop();
}
