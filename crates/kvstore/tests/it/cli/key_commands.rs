//! Tests the output and exit codes of the client subcommands for individual keys and lists.

use serde_json::Value;
use tempfile::TempDir;

use super::patch_commands::succeeds;
use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

#[test]
fn value_round_trips_byte_for_byte() {
    let (server, _dir) = server();
    let bytes: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    for key in ["plain", "a/b", "a//b", "..", "batch", "é %zz ?&#", "ends/"] {
        expect_exit(&server.client(&["put", key, "-"], &bytes), 0);
        let got = server.client(&["get", key], b"");
        assert_eq!(got.status.code(), Some(0), "{key}: {}", text(&got.stderr));
        assert!(
            got.stdout == bytes,
            "the value of {key} differs ({} bytes were returned)",
            got.stdout.len()
        );
    }
    let listed = expect_exit(&server.client(&["list", "-o", "json", "--keys-only"], b""), 0);
    assert_eq!(listed.lines().count(), 7, "{listed}");
    expect_exit(&server.client(&["delete", ".."], b""), 0);
    expect_exit(&server.client(&["get", ".."], b""), 1);
    server.stop();
}

#[test]
fn put_reads_its_value_from_an_argument_a_file_or_stdin() {
    let (server, dir) = server();
    let file = dir.path().join("value");
    std::fs::write(&file, "from a file").expect("a file");
    let file = file.to_str().expect("a path in UTF-8");
    assert!(
        expect_exit(&server.client(&["put", "k", "-5"], b""), 0)
            .starts_with("created \"k\" version 1 revision ")
    );
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "-5");
    assert!(
        expect_exit(&server.client(&["put", "k", "--file", file], b""), 0)
            .starts_with("updated \"k\" version 2")
    );
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "from a file");
    expect_exit(&server.client(&["put", "k"], b"from a pipe"), 0);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "from a pipe");
    expect_exit(&server.client(&["put", "k", "x", "--file", file], b""), 2);
    expect_exit(&server.client(&["put", "k", "--file", "/nowhere"], b""), 2);
    expect_exit(&server.client(&["put", "", "x"], b""), 2);
    expect_exit(&server.client(&["put", "k", "x", "--ttl", "0"], b""), 2);
    server.stop();
}

/// Under cron or systemd, stdin is `/dev/null`. A forgotten value must not overwrite the entry with
/// an empty one.
#[test]
fn missing_value_is_not_stored_as_an_empty_value() {
    let (server, dir) = server();
    expect_exit(&server.client(&["put", "k", "kept"], b""), 0);
    let rejected = server.client(&["put", "k"], b"");
    expect_exit(&rejected, 2);
    assert!(text(&rejected.stderr).contains("`kvstore put KEY ''`"), "{}", text(&rejected.stderr));
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "kept");
    let empty = dir.path().join("empty");
    std::fs::write(&empty, "").expect("a file");
    for arguments in [
        &["put", "k", ""][..],
        &["put", "k", "-"],
        &["put", "k", "--file", empty.to_str().expect("UTF-8")],
    ] {
        expect_exit(&server.client(&["put", "k", "kept"], b""), 0);
        expect_exit(&server.client(arguments, b""), 0);
        assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "", "{arguments:?}");
    }
    server.stop();
}

#[test]
fn conditions_and_expiry_reach_the_store() {
    let (server, _dir) = server();
    expect_exit(&server.client(&["put", "k", "1", "--if-absent", "--ttl", "1000"], b""), 0);
    let entry: Value =
        serde_json::from_str(&expect_exit(&server.client(&["get", "k", "-o", "json"], b""), 0))
            .expect("JSON");
    assert_eq!(
        (&entry["key"], &entry["value"], &entry["version"]),
        (&"k".into(), &"1".into(), &1.into()),
        "{entry}"
    );
    assert!(entry["expires_at"].is_string(), "{entry}");
    let revision = entry["revision"].to_string();

    let rejected = server.client(&["put", "k", "2", "--if-absent"], b"");
    expect_exit(&rejected, 8);
    assert!(text(&rejected.stderr).starts_with("error: "), "{}", text(&rejected.stderr));
    expect_exit(&server.client(&["delete", "k", "--if-match", "999999"], b""), 8);
    expect_exit(&server.client(&["put", "k", "2", "--if-match", &revision], b""), 0);
    expect_exit(&server.client(&["put", "k", "3", "--if-match", &revision], b""), 8);
    let expires_at = || {
        expect_exit(&server.client(&["get", "k", "-o", "json"], b""), 0)
            .split("expires_at")
            .nth(1)
            .map(str::to_owned)
    };
    assert_eq!(expires_at(), None, "a put without a TTL must clear the expiry");
    expect_exit(&server.client(&["put", "k", "3", "--ttl", "1h"], b""), 0);
    let before = expires_at();
    expect_exit(&server.client(&["put", "k", "2", "--ttl", "keep"], b""), 0);
    assert!(before.is_some() && expires_at() == before, "{:?} after {before:?}", expires_at());
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "2");
    server.stop();
}

#[test]
fn list_selects_orders_and_escapes() {
    let (server, _dir) = server();
    for (key, value) in [("a", "1"), ("b1", "two\tparts\n"), ("b2", "\u{1b}[31mred"), ("c", "4")] {
        expect_exit(&server.client(&["put", key, value], b""), 0);
    }
    let list =
        |arguments: &[&str]| expect_exit(&server.client(&[&["list"], arguments].concat(), b""), 0);
    assert_eq!(list(&[]), "a\t1\nb1\ttwo\\tparts\\n\nb2\t\\u{1b}[31mred\nc\t4\n");
    assert_eq!(list(&["--prefix", "b", "--keys-only"]), "b1\nb2\n");
    assert_eq!(list(&["--start", "b1", "--end", "b2", "--keys-only", "--reverse"]), "b2\nb1\n");
    assert_eq!(list(&["--limit", "1", "--keys-only"]), "a\n");
    assert_eq!(list(&["--contains", "2", "--keys-only"]), "b2\n");
    assert_eq!(list(&["--prefix", "nothing"]), "");
    let zero_limit = server.client(&["list", "--limit", "0"], b"");
    expect_exit(&zero_limit, 2);
    assert!(text(&zero_limit.stderr).contains("at least 1"), "{}", text(&zero_limit.stderr));
    let table = list(&["-o", "table", "--limit", "3"]);
    assert!(table.contains("KEY") && table.contains("b2") && !table.contains('\u{1b}'), "{table}");
    // `--start` must not be after `--end`, with or without `--reverse`. The error therefore always
    // suggests swapping the two keys.
    for reverse in [&[][..], &["--reverse"]] {
        let rejected =
            server.client(&[&["list", "--start", "b2", "--end", "a"], reverse].concat(), b"");
        expect_exit(&rejected, 2);
        assert!(
            text(&rejected.stderr).contains("swap them, and use `list --reverse` to read"),
            "{}",
            text(&rejected.stderr)
        );
    }
    assert_eq!(list(&["--start", "a", "--end", "b1", "--keys-only", "--reverse"]), "b1\na\n");
    server.stop();
}

#[test]
fn missing_key_exits_with_1_and_a_message() {
    let (server, _dir) = server();
    for subcommand in ["get", "delete"] {
        let output = server.client(&[subcommand, "nobody"], b"");
        assert_eq!(expect_exit(&output, 1), "");
        assert!(
            text(&output.stderr).contains("the key \"nobody\" does not exist"),
            "{}",
            text(&output.stderr)
        );
    }
    server.stop();
}

#[test]
fn health_prints_the_status_that_the_node_reports() {
    let (server, _dir) = server();
    let document: Value =
        serde_json::from_str(&expect_exit(&server.client(&["health"], b""), 0)).expect("JSON");
    assert_eq!(document["status"], "healthy", "{document}");
    assert_eq!(document["cluster"]["total_nodes"], 1, "{document}");
    // An explicit output format must be honored even if stdout is a pipe.
    assert_eq!(expect_exit(&server.client(&["health", "-o", "text"], b""), 0), "healthy\n");
    let lines = expect_exit(&server.client(&["health", "-o", "text", "-v"], b""), 0);
    let line = |name: &str| lines.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    assert_eq!(
        (line("status "), line("cluster.total_nodes ")),
        (Some("healthy"), Some("1")),
        "{lines}"
    );
    server.stop();
}

#[test]
fn usage_error_exits_with_2_and_a_hint() {
    let cases: [(&[&str], &str); 7] = [
        (&[], "Usage"),
        (&["frobnicate"], "unrecognized"),
        (&["get"], "KEY"),
        (&["get", "k", "--url", "localhost:8000"], "http://localhost:8000"),
        (&["get", "k", "--url", "ftp://localhost"], "https://"),
        (&["import", "/nowhere"], "/nowhere"),
        (&["get", &"x".repeat(256)], "255"),
    ];
    for (arguments, advice) in cases {
        let output = run(kvstore(arguments), b"");
        expect_exit(&output, 2);
        assert!(
            text(&output.stderr).contains(advice),
            "{arguments:?} printed: {}",
            text(&output.stderr)
        );
    }
    let unreachable = run(kvstore(&["get", "k", "--url", "http://127.0.0.1:1"]), b"");
    expect_exit(&unreachable, 7);
    assert!(text(&unreachable.stderr).contains("kvstore serve"), "{}", text(&unreachable.stderr));
}

/// Each error must suggest a next step in addition to describing the problem.
#[test]
fn server_and_file_errors_include_a_hint() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--max-value-bytes", "10"]);
    let wrong_path_url = format!("{}/foo", server.url);
    let cases: [(&[&str], &str); 5] = [
        (&["put", "k", "eleven bytes"], "--max-value-bytes"),
        (&["put", "k", "--file", "/nowhere"], "check that the file exists"),
        (&["batch", "/nowhere"], "check that the file exists"),
        (&["import", "/nowhere"], "check that the file exists"),
        (
            &["get", "k", "--url", &wrong_path_url],
            "set --url or KVSTORE_URL to the address of a kvstore server, without a path",
        ),
    ];
    for (arguments, advice) in cases {
        let output = server.client(arguments, b"");
        expect_exit(&output, 2);
        assert!(
            text(&output.stderr).contains(advice),
            "{arguments:?} printed: {}",
            text(&output.stderr)
        );
    }
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    let unwritable = server.client(&["get", "k", "--file", "/nowhere/at/all"], b"");
    expect_exit(&unwritable, 2);
    assert!(
        text(&unwritable.stderr).contains("check that its directory exists"),
        "{}",
        text(&unwritable.stderr)
    );
    server.stop();
}

/// `--timeout` must shorten the default wait of 60 seconds.
#[test]
fn timeout_flag_limits_the_wait_for_an_unresponsive_server() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", silent.local_addr().expect("an address"));
    let output = run(kvstore(&["get", "k", "--url", &url, "--timeout", "1"]), b"");
    expect_exit(&output, 7);
    assert!(
        text(&output.stderr).contains("the request timed out; ")
            && text(&output.stderr).contains("--timeout"),
        "{}",
        text(&output.stderr)
    );
    expect_exit(&run(kvstore(&["get", "k", "--url", &url, "--timeout", "0"]), b""), 2);
}

#[test]
fn empty_url_variable_is_treated_as_unset() {
    let (server, _dir) = server();
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    let run_with_empty_variable = |arguments: &[&str]| {
        let mut command = kvstore(arguments);
        command.env("KVSTORE_URL", "");
        command.env("KVSTORE_LISTEN", server.url.trim_start_matches("http://"));
        run(command, b"")
    };
    // The command falls back to the default URL. That URL is derived from `KVSTORE_LISTEN`, which
    // is set to the test server's address.
    assert_eq!(expect_exit(&run_with_empty_variable(&["get", "k"]), 0), "v");
    // Unlike an empty variable, an empty `--url` is an error.
    let output = run_with_empty_variable(&["get", "k", "--url", ""]);
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("has no scheme"), "{}", text(&output.stderr));
    server.stop();
}

#[test]
fn closed_stdout_pipe_is_not_an_error() {
    let (server, _dir) = server();
    let lines: String = (0..5_000)
        .map(|n| format!("{{\"key\":\"k{n:05}\",\"value\":\"{}\"}}\n", "v".repeat(200)))
        .collect();
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    let binary = env!("CARGO_BIN_EXE_kvstore");
    let mut shell = std::process::Command::new("bash");
    shell
        .args(["-c", &format!("set -o pipefail; {binary} list | head -n 1")])
        .env("KVSTORE_URL", &server.url);
    let output = run(shell, b"");
    assert!(expect_exit(&output, 0).starts_with("k00000\t"), "{}", text(&output.stderr));
    assert_eq!(text(&output.stderr), "");
    server.stop();
}

#[test]
fn aliases_and_short_options_work_like_the_full_names() {
    let (server, _dir) = server();
    for (key, value) in [("a", 1), ("b1", 2), ("b2", 3)] {
        let printed = succeeds(&server, &format!("set {key} {value}"));
        let revision = server.revision(key);
        assert_eq!(printed, format!("created \"{key}\" version 1 revision {revision}\n"));
    }
    for (line, expected) in [
        ("ls -p b -n 1", "b1\t2\n"),
        ("export -p a", "{\"key\":\"a\",\"value\":\"1\"}\n"),
        ("rm a", "deleted \"a\"\n"),
        ("del b1", "deleted \"b1\"\n"),
    ] {
        assert_eq!(succeeds(&server, line), expected, "{line}");
    }
    server.stop();
}

#[test]
fn put_stores_the_given_media_type() {
    let (server, _dir) = server();
    succeeds(&server, "put page <p> --content-type text/html");
    let entry: Value = serde_json::from_str(&succeeds(&server, "get page -o json")).expect("JSON");
    assert_eq!(entry["content_type"], "text/html", "{entry}");
    server.stop();
}
