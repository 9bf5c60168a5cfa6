//! Tests that commands and the Rust client retry when a server asks them to back off or restarts.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    process::Stdio,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_client::{Client, PutOptions};
use kvstore_types::Key;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

/// A 429 response must delay a command instead of making it fail.
#[test]
fn rate_limit_slows_commands_down_without_failing_them() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--token", "first"]);
    let created = server.client(
        &["token", "create", "slow", "--rights", "read,write", "--rate", "2", "--token", "first"],
        b"",
    );
    let token = expect_exit(&created, 0);
    let run_client = |arguments: &[&str], stdin: &[u8]| {
        let mut command = kvstore(arguments);
        command
            .env_remove("KVSTORE_RETRIES")
            .env("KVSTORE_URL", &server.url)
            .env("KVSTORE_TOKEN", token.trim());
        run(command, stdin)
    };
    let lines: String =
        (0..5_000).map(|n| format!("{{\"key\":\"k{n:04}\",\"value\":\"v\"}}\n")).collect();
    let imported = run_client(&["import", "-"], lines.as_bytes());
    assert_eq!(expect_exit(&imported, 0), "5000 entries stored\n");
    assert!(
        text(&imported.stderr).lines().count() <= 1,
        "the limit is reported once: {}",
        text(&imported.stderr)
    );
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| expect_exit(&run_client(&["put", "a", "v"], b""), 0));
        }
    });
    assert!(
        expect_exit(&run_client(&["get", "a", "-o", "json"], b""), 0).contains("\"version\": 4,"),
        "each write must be applied exactly once"
    );
    assert_eq!(expect_exit(&run_client(&["export", "--prefix", "k"], b""), 0), lines);
    server.stop();
}

#[test]
fn rust_client_survives_a_restart_without_duplicate_watch_events() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start(&data, &[]);
    let (client, listen) =
        (Client::new(&server.url, None).expect("a client"), server.url.replace("http://", ""));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let put = |name: &'static str| {
        let client = client.clone();
        async move {
            client
                .put(&Key::new(name).expect("a key"), Bytes::new(), &PutOptions::default())
                .await
                .expect("the write succeeds")
        }
    };
    let mut changes = client.changes(None, true, None).from_beginning();
    runtime.block_on(put("before"));
    assert_eq!(runtime.block_on(changes.next()).expect("the entry").len(), 1);
    server.stop();
    // A client gives up quickly on a server that it has never reached. This client has reached the
    // server, so it must keep retrying through a longer outage.
    let mut next = Box::pin(changes.next());
    runtime
        .block_on(async { tokio::time::timeout(Duration::from_secs(1), &mut next).await })
        .expect_err("the watch waits");
    let writing = runtime.spawn(put("during"));
    runtime
        .block_on(async { tokio::time::timeout(Duration::from_secs(2), &mut next).await })
        .expect_err("the watch waits");
    let mut command = kvstore(&["serve", "--listen", &listen, "--data-dir"]);
    command.arg(&data);
    let server = ServerProcess::start_command(command);
    assert_eq!(runtime.block_on(writing).expect("the write task finishes").entry.version, 1);
    let mut seen = runtime.block_on(next).expect("the watch continues");
    while seen.is_empty() {
        seen = runtime.block_on(changes.next()).expect("the watch continues");
    }
    assert!(
        matches!(&seen[..], [kvstore_client::Change::Put(entry)] if entry.key.as_str() == "during"),
        "{seen:?}"
    );
    server.stop();
}

#[test]
fn rejection_is_reported_with_its_reason_code() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let responder = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a connection");
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        lines.take_while(|line| !line.is_empty()).for_each(drop);
        let body = r#"{"status":503,"detail":"There is no leader.","reason":"no_leader"}"#;
        write!(stream, "HTTP/1.1 503 X\r\nContent-Length: {}\r\n\r\n{body}", body.len())
            .expect("the response is sent");
    });
    let rejected = run(kvstore(&["get", "a", "--url", &url, "--retries", "0"]), b"");
    expect_exit(&rejected, 2);
    let message = text(&rejected.stderr);
    assert!(message.contains("There is no leader. The reason code is no_leader."), "{message}");
    responder.join().expect("the request arrived");
}

#[test]
fn watch_honors_retry_after_beyond_the_request_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let responder = std::thread::spawn(move || {
        ["429 Too Many Requests\r\nRetry-After: 2", "404 Not Found"].map(|status| {
            let (mut stream, _) = listener.accept().expect("a connection");
            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .for_each(drop);
            let received_at = Instant::now();
            write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
                .expect("the response is sent");
            received_at
        })
    });
    let output = kvstore(&["watch", "--url", &url, "--timeout", "2"])
        .stdin(Stdio::null())
        .output()
        .expect("the watch exits");
    assert!(text(&output.stderr).contains("(HTTP 429); retrying"), "{output:?}");
    let [first, second] = responder.join().expect("both requests arrived");
    assert!(
        second - first >= Duration::from_secs(2),
        "the watch retried after {:?}",
        second - first
    );
}
