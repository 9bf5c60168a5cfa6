//! Tests how an export of a snapshot is refused, ends early, and starts over.

use std::{
    io::{Read as _, Write},
    net::{TcpListener, TcpStream},
    process::{Output, Stdio},
};

use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use super::export_changes::{CLOSING_LINE, PausedExport, StalledReader};
use crate::support::{
    collections::succeed,
    list_proxy::read_request,
    resp_client::{LISTEN, RespClient, start},
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

const PAGE: &str = "{\"kind\":\"entries\",\"count\":1,\"results\":[{\"key\":\"earlier\",\"value\":\
    \"1\"}],\"paged_hashes\":[],\"redis_names\":{},\"has_more\":true,\"next_cursor\":\"earlier\"}\n";
const EXPORTED: &str = "{\"key\":\"k\",\"value\":\"v\"}\n";

/// Starts a proxy that has its own responses for the first exports, and returns its URL.
fn start_proxy(server: &ServerProcess, responses: Vec<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let address = server.address().to_owned();
    let mut responses = responses.into_iter();

    std::thread::spawn(move || {
        for mut client in listener.incoming().map_while(Result::ok) {
            let Some((head, body)) = read_request(&client) else { continue };
            if head.starts_with("GET /kv-store/v1/export/")
                && let Some(response) = responses.next()
            {
                let _ = client.write_all(response.as_bytes());
                continue;
            }

            let mut server = TcpStream::connect(&address).expect("a connection");
            let request = [head.as_bytes(), b"Connection: close\r\n\r\n", &body].concat();
            server.write_all(&request).expect("a request");
            let _ = std::io::copy(&mut server, &mut client);
        }
    });
    url
}

/// Returns a response that ends with its connection, so that only its lines show its end.
fn response(status: u16, media_type: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\nContent-Type: {media_type}\r\nConnection: close\r\n\r\n{body}")
}

fn lines(body: &str) -> String {
    response(200, "application/x-ndjson", body)
}

fn problem(status: u16, kind: &str) -> serde_json::Value {
    json!({ "type": format!("urn:kvstore:problem:{kind}"), "status": status, "detail": kind })
}

fn error_line(status: u16, kind: &str) -> String {
    format!("{{\"kind\":\"error\",\"problem\":{}}}\n", problem(status, kind))
}

fn export_in(dir: &TempDir, url: &str, arguments: &[&str]) -> Output {
    let mut command =
        kvstore(&[&["export", "--url", url, "--retry-for", "60"], arguments].concat());
    command.current_dir(dir.path());
    run(command, b"")
}

fn start_with_one_key() -> (ServerProcess, TempDir) {
    let (server, dir) = start(&[]);
    succeed(&mut RespClient::connect(&server), "SET k v");
    (server, dir)
}

#[test]
fn server_without_snapshots_needs_the_flag_before_anything_is_written() {
    let (server, _dir) = start_with_one_key();
    for (status, kind) in [(404, "unknown-path"), (501, "not-supported")] {
        let refusal =
            response(status, "application/problem+json", &problem(status, kind).to_string());
        let url = start_proxy(&server, vec![refusal; 9]);
        let out = TempDir::new().expect("a directory");

        for arguments in [&["file"][..], &["--format", "csv"], &["--dry-run"]] {
            let output = export_in(&out, &url, arguments);
            assert_eq!(expect_exit(&output, 2), "");
            assert!(text(&output.stderr).contains("add --allow-changes"), "{output:?}");
            assert_eq!(out.path().read_dir().expect("a directory").count(), 0);
        }
        for flag in ["--allow-changes", "--skip-unreadable"] {
            assert_eq!(expect_exit(&export_in(&out, &url, &[flag]), 0), EXPORTED);
        }
    }
}

#[test]
fn broken_response_starts_over_unless_a_pipe_has_part_of_it() {
    let (server, _dir) = start_with_one_key();
    let shutdown = error_line(503, "unavailable");

    // Each case has a response, and whether the export writes something before it notices the failure.
    for (broken, has_output) in [
        (lines(PAGE), true),
        (lines(&format!("{PAGE}{{\"kind\":\"end\"")), true),
        (lines(&format!("{PAGE}{shutdown}")), true),
        (lines(""), false),
        (lines(&shutdown), false),
        (response(200, "text/html", "<p>Maintenance</p>"), false),
    ] {
        let out = TempDir::new().expect("a directory");
        let export =
            |arguments| export_in(&out, &start_proxy(&server, vec![broken.clone()]), arguments);

        assert_eq!(expect_exit(&export(&["file"][..]), 0), "1 entry exported\n", "{broken}");
        assert_eq!(std::fs::read_to_string(out.path().join("file")).expect("a file"), EXPORTED);
        let table = expect_exit(&export(&["--format", "csv", "--columns"]), 0);
        assert!(table.contains("k,v") && !table.contains("earlier"), "{table}");

        if has_output {
            let output = export(&[]);
            let code = if broken.contains(&shutdown) { 2 } else { 7 };
            assert!(!expect_exit(&output, code).contains(EXPORTED), "{broken}");
            assert!(text(&output.stderr).contains("run it again"), "{output:?}");
        } else {
            assert_eq!(expect_exit(&export(&[]), 0), EXPORTED, "{broken}");
        }
    }
}

#[test]
fn permanent_or_repeated_failure_leaves_no_file() {
    let (server, _dir) = start_with_one_key();
    for (responses, message) in [
        (vec![lines(&format!("{PAGE}{}", error_line(500, "internal")))], "add --skip-unreadable"),
        (
            vec![lines(&format!("{PAGE}{{\"kind\":\"new\"}}\n{{\"kind\":\"end\"}}\n"))],
            "unknown kind",
        ),
        (vec![lines(PAGE); 5], "without its closing line"),
    ] {
        let out = TempDir::new().expect("a directory");
        let output = export_in(&out, &start_proxy(&server, responses), &["file"]);

        assert!(!output.status.success() && text(&output.stderr).contains(message), "{output:?}");
        assert_eq!(out.path().read_dir().expect("a directory").count(), 0);
    }
}

#[test]
fn resume_after_a_kill_starts_over() {
    let (server, _dir) = start_with_one_key();
    let out = TempDir::new().expect("a directory");
    let url = start_proxy(&server, Vec::new());
    let state = json!({
        "format": 4, "replaces": false,
        "plan": {
            "server": url, "with_metadata": false, "compression": "none", "is_table": false,
            "layout": "", "allows_changes": false,
        },
        "reached": {
            "entries": 1, "bytes": 4, "file_bytes": 4, "last_key": "l", "deferred_end": 0,
            "deferred_next": 0, "losses": [], "has_skipped": false, "has_written_libraries": false,
        },
    });
    std::fs::write(out.path().join("file.export-state"), state.to_string()).expect("a file");
    std::fs::write(out.path().join("file.part"), "old\n").expect("a file");

    let output = export_in(&out, &url, &["file", "--resume"]);
    assert_eq!(expect_exit(&output, 0), "1 entry exported\n");
    assert_eq!(std::fs::read_to_string(out.path().join("file")).expect("a file"), EXPORTED);
}

#[test]
fn fifth_export_is_rejected_until_a_reader_leaves() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    PausedExport::prepare(&mut wire);
    let fifth = || server.http_get("/kv-store/v1/export/?prefix=none");

    let mut readers = Vec::from([(); 4].map(|()| StalledReader::start(&server, "", "")));
    let rejected = fifth();
    assert!(rejected.contains(" 503 ") && rejected.contains("too_many_exports"), "{rejected}");
    succeed(&mut wire, "SET k:z 1; GET k:m0000");

    readers.pop();
    eventually("an export is admitted", || fifth().contains(CLOSING_LINE));
}

#[test]
fn stalled_readers_lose_their_snapshots() {
    let (server, _dir) = start(&[]);
    PausedExport::prepare(&mut RespClient::connect(&server));

    let _readers = [(); 4].map(|()| StalledReader::start(&server, "", ""));
    eventually("an export is admitted", || {
        server.http_get("/kv-store/v1/export/?prefix=none").contains(CLOSING_LINE)
    });
}

#[test]
fn shutdown_ends_an_export_with_an_error() {
    let (mut server, _dir) = start(&[]);
    PausedExport::prepare(&mut RespClient::connect(&server));
    let reader = StalledReader::start(&server, "", "");

    server.signal(Signal::TERM);
    eventually("the listener closes", || TcpStream::connect(server.address()).is_err());
    let last_line = reader.last_line();
    assert!(last_line.contains("\"reason\":\"shutting_down\""), "{last_line}");
    assert!(server.wait().success(), "{}", server.log());
}

#[test]
fn token_needs_to_read_the_range_until_the_end() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[&LISTEN[..], &["--token", "root"]].concat());
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "AUTH root; SET other 1");
    PausedExport::prepare(&mut wire);
    let create = ["token", "create", "k", "--rights", "read", "--prefix", "k:", "--token", "root"];
    let token = expect_exit(&server.client(&create, b""), 0);
    let export = |range: &[&str]| {
        server.client(&[&["export", "--token", token.trim()], range].concat(), b"")
    };

    assert_eq!(expect_exit(&export(&["--prefix", "k:m001"]), 0).lines().count(), 10);
    for range in [&[][..], &["--prefix", "k"], &["--start", "k:"]] {
        let output = export(range);
        assert!(output.stdout.is_empty() && text(&output.stderr).contains("HTTP 403"), "{range:?}");
    }

    let authorization = format!("Authorization: Bearer {}\r\n", token.trim());
    let reader = StalledReader::start(&server, "?prefix=k:", &authorization);
    expect_exit(&server.client(&["token", "revoke", "k", "--token", "root"], b""), 0);
    let last_line = reader.last_line();
    assert!(last_line.starts_with("{\"kind\":\"error\",\"problem\":{"), "{last_line}");
    assert!(last_line.contains("\"status\":401"), "{last_line}");
}

#[test]
fn closed_pipe_for_messages_does_not_change_the_result() {
    let (server, _dir) = start_with_one_key();
    expect_exit(&server.client(&["import", "-"], br#"{"key":"empty","value":{}}"#), 0);
    let closed_pipe = || Stdio::from(std::io::pipe().expect("a pipe").1);

    // Redis commands cannot hold an empty object.
    for (arguments, code) in [
        (&["file", "--resume"][..], 0),
        (&["file", "--format", "resp"], 2),
        (&["file", "--format", "resp", "--resume"], 2),
        (&["/dev/null", "--format", "resp"], 2),
    ] {
        let out = TempDir::new().expect("a directory");
        let mut command = kvstore(&[&["export", "--url", &server.url], arguments].concat());
        command.current_dir(out.path()).stdout(closed_pipe()).stderr(closed_pipe());

        assert_eq!(command.status().expect("an exit code").code(), Some(code), "{arguments:?}");
        assert_eq!(out.path().join("file").exists(), arguments[0] == "file", "{arguments:?}");
    }
}

#[test]
fn export_to_a_slow_pipe_ends_its_snapshot_early_and_is_complete() {
    let (server, _dir) = start(&[]);
    let value = "v".repeat(100_000);
    let line = |n| format!("{{\"key\":\"k{n:03}\",\"value\":\"{value}\"}}\n");
    let lines = String::from_iter((0..400).map(line));
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);

    let exports = [(); 4].map(|()| {
        let mut command = kvstore(&["export", "--url", &server.url]);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        child
    });
    eventually("a snapshot has ended", || {
        server.http_get("/kv-store/v1/export/?prefix=none").contains(CLOSING_LINE)
    });

    for export in exports {
        assert!(expect_exit(&export.wait_with_output().unwrap(), 0) == lines[1..]);
    }
}
