//! Tests `put --json`, `incr`, `merge` and `expire`.

use serde_json::{Value, json};

use crate::support::{
    resp_client::{RespClient, start},
    running::{ServerProcess, expect_exit, text},
};

/// Runs a command whose arguments are separated by spaces, and returns its stdout.
#[track_caller]
pub(super) fn succeeds(server: &ServerProcess, line: &str) -> String {
    expect_exit(&server.client(&line.split(' ').collect::<Vec<_>>(), b""), 0)
}

/// Like [`succeeds`], but asserts the exit code and a part of stderr.
#[track_caller]
pub(super) fn expect_stderr(
    server: &ServerProcess,
    line: &str,
    code: i32,
    message: &str,
) -> String {
    let output = server.client(&line.split(' ').collect::<Vec<_>>(), b"");
    assert!(text(&output.stderr).contains(message), "{line}: {}", text(&output.stderr));
    expect_exit(&output, code)
}

#[track_caller]
fn entry(server: &ServerProcess, line: &str) -> Value {
    serde_json::from_str(&succeeds(server, &format!("{line} -o json"))).expect("JSON")
}

#[test]
fn json_value_can_be_stored_and_merged() {
    let (server, dir) = start(&[]);
    succeeds(&server, r#"put user --json {"name":"Ada","age":36} --ttl 1h"#);
    let merged = succeeds(&server, r#"merge user {"age":null,"born":1815.0}"#);
    let revision = server.revision("user");
    assert_eq!(merged, format!("updated \"user\" version 2 revision {revision}\n"));
    assert_eq!(succeeds(&server, "get user"), r#"{"name":"Ada","born":1815.0}"#);
    expect_exit(
        &server
            .client(&["merge", "user", "-", "--if-match", &revision.to_string()], b"{\"a\":1}\n"),
        0,
    );
    let file = dir.path().join("patch.json");
    std::fs::write(&file, "\u{feff}{\"b\":2}\r\n").expect("a file");
    let merged = entry(&server, &format!("merge user --file {}", file.display()));
    assert_eq!(merged["value"], json!({"name": "Ada", "born": 1815.0, "a": 1, "b": 2}));
    assert!(merged["expires_at"].is_string(), "{merged}");
    succeeds(&server, &format!("put copy --json --file {}", file.display()));
    assert_eq!(entry(&server, "get copy")["value"], json!({"b": 2}));

    succeeds(&server, "put string {}");
    let outdated = format!("merge user {{}} --if-match {revision}");
    let current = format!("revision {}", revision + 2);
    for (line, code, message) in [
        ("put user --json {", 2, "error: The body is not a JSON document"),
        ("put user --json 1 --content-type text/plain", 2, "cannot be used with"),
        ("merge string {}", 2, "`kvstore put --json`"),
        ("merge missing {}", 1, "the key \"missing\" does not exist"),
        ("merge missing {} -o json", 1, r#""kind":"key-not-found""#),
        (&outdated, 8, &current),
        ("merge user [1]", 2, "must be a JSON object"),
        (r#"merge user {},"ttl":1"#, 2, "not valid JSON"),
        ("merge user", 2, "<PATCH>"),
    ] {
        expect_stderr(&server, line, code, message);
    }
    assert_eq!(entry(&server, "get user"), merged);
    server.stop();
}

#[test]
fn incr_prints_the_new_number() {
    let (server, _dir) = start(&[]);
    let first = entry(&server, "incr n --initial-ttl 1h");
    assert!(first["value"] == 1 && first["expires_at"].is_string(), "{first}");
    assert_eq!(succeeds(&server, "incr n -5 --initial-ttl 2h"), "-4\n");
    for _ in 0..2 {
        assert_eq!(succeeds(&server, "incr n 10 --idempotency-key once"), "6\n");
    }
    assert_eq!(entry(&server, "get n")["expires_at"], first["expires_at"]);
    assert_ne!(entry(&server, "incr n --ttl 2h")["expires_at"], first["expires_at"]);
    succeeds(&server, "put text 41");
    assert_eq!(succeeds(&server, "incr text"), "42\n");

    succeeds(&server, "put word hello");
    expect_stderr(&server, "incr word", 2, "not a 64-bit integer");
    expect_stderr(&server, "incr n 9223372036854775807", 2, "overflow");
    expect_stderr(&server, "incr n 1.5", 2, "invalid value");
    expect_stderr(&server, "incr missing --if-match *", 8, "does not exist");
    let batch = server.client(&["batch"], br#"{"key":"word","increment":1}"#);
    expect_exit(&batch, 2);
    assert!(text(&batch.stderr).contains("inspect the value"), "{}", text(&batch.stderr));
    server.stop();
}

#[test]
fn expire_changes_only_the_ttl() {
    let (server, _dir) = start(&[]);
    let mut redis = RespClient::connect(&server);
    succeeds(&server, "put text v");
    redis.query(&format!("RPUSH large{}", " element".repeat(2_000)));
    for key in ["text", "large"] {
        let value = succeeds(&server, &format!("get {key}"));
        let printed = succeeds(&server, &format!("expire {key} 1h"));
        let stored = entry(&server, &format!("list --prefix {key}"));
        let time = stored["expires_at"].as_str().expect("an expiry");
        assert_eq!(printed, format!("\"{key}\" expires at {time}\n"));
        let printed = succeeds(&server, &format!("expire {key} never"));
        assert_eq!(printed, format!("\"{key}\" does not expire\n"));
        assert_eq!(succeeds(&server, &format!("get {key}")), value);
    }
    let changed = entry(&server, "expire text 90");
    assert!(changed["expires_at"].is_string() && changed.get("value").is_none(), "{changed}");
    expect_stderr(&server, "expire missing 1h", 1, "does not exist");
    expect_stderr(&server, "expire text 0", 2, "`never` removes");
    expect_stderr(&server, "expire text 1h --if-match 1", 8, "read the key again");
    server.stop();
}
