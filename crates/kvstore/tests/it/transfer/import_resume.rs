//! Tests imports that are resumed after a delay, or after an interruption at the worst possible
//! time.

use std::{io::Write, process::Child};

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    support::running::{ServerProcess, eventually, expect_exit, text},
    transfer::interrupted::start_import,
};

fn kill(mut child: Child) {
    child.kill().expect("the import is running");
    child.wait().expect("the import has exited");
}

fn has_key(server: &ServerProcess, key: &str) -> bool {
    server.client(&["get", key], b"").status.success()
}

/// Stores a key with a TTL of `seconds` and returns its expiry time.
fn put_with_ttl(server: &ServerProcess, key: &str, seconds: &str) -> String {
    expect_exit(&server.client(&["put", key, "v", "--ttl", seconds], b""), 0);
    let entry: Value =
        serde_json::from_str(&expect_exit(&server.client(&["get", key, "-o", "json"], b""), 0))
            .expect("JSON");
    entry.get("expires_at").and_then(Value::as_str).expect("an expiry").to_owned()
}

/// An entry that expires before the import is resumed must not be revived. A resumed import may
/// also resend a batch that was already stored. Its TTLs are shorter by then, so it differs from
/// the original request. It still must not be stored again, because other clients may have written
/// to its keys.
#[test]
fn entries_that_expire_before_resuming_are_not_revived() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let state_file = dir.path().join("state");
    let state_file = state_file.to_str().expect("UTF-8");
    let later = put_with_ttl(&server, "later", "3600");
    let soon = put_with_ttl(&server, "marker", "3");
    let line = |n: usize| match n {
        // Entry 1 has an expiry time that outlasts the test. The key `gone` appears twice, and its
        // last line expires before the import is resumed.
        1 => format!("{{\"key\":\"k{n:05}\",\"value\":\"{n}\",\"expires_at\":\"{later}\"}}\n"),
        1_200 => format!(
            "{{\"key\":\"gone\",\"value\":\"old\"}}\n{{\"key\":\"gone\",\"value\":\"new\",\"expires_at\":\"{soon}\"}}\n"
        ),
        _ => format!("{{\"key\":\"k{n:05}\",\"value\":\"{n}\"}}\n"),
    };
    let lines: String = (0..1_500).map(line).collect();
    let (child, mut pipe) =
        start_import(&server, &["--state", state_file, "--accept-loss=repeated-keys"]);
    pipe.write_all(lines.as_bytes()).expect("the import reads the input");
    eventually("the first batch is stored", || has_key(&server, "k00999"));
    kill(child);

    eventually("the marker expired", || !has_key(&server, "marker"));
    let arguments =
        ["import", "-", "--resume", "--state", state_file, "--accept-loss=repeated-keys"];
    let output = server.client(&arguments, lines.as_bytes());
    let stdout = expect_exit(&output, 0);
    assert!(stdout.ends_with(", 1 had expired\n"), "{stdout}");
    assert!(!has_key(&server, "gone"), "an expired entry was revived");
    let listed = expect_exit(&server.client(&["list", "--prefix", "k", "-o", "json"], b""), 0);
    assert_eq!(
        listed.lines().filter(|line| line.contains("\"version\":1,")).count(),
        1_499,
        "no entry may be stored twice: {listed}"
    );
    server.stop();
}

fn entry(n: usize, updated_at: &str) -> String {
    format!(
        "{{\"key\":\"k{n:05}\",\"value\":\"v\",\"version\":1,\"revision\":{},\"created_at\":\"2026-01-01T00:00:00.000000Z\",\"updated_at\":\"{updated_at}\"}}\n",
        n + 1
    )
}

/// The server rejects one entry, so the import stores the batch without it and is then killed. The
/// resumed import must leave out the same entry when it resends the batch. Otherwise the server
/// does not recognize the batch as a retry and reports a conflicting write.
#[test]
fn metadata_import_that_skipped_an_entry_resumes_after_a_kill() {
    let dir = TempDir::new().expect("a directory");
    let lines: String = (0..1_500)
        .map(|n| {
            entry(
                n,
                if n == 500 {
                    "2199-01-01T00:00:00.000000Z"
                } else {
                    "2026-01-01T00:00:00.000000Z"
                },
            )
        })
        .collect();
    // The kill must happen after the rest of the batch is stored but before the state file records
    // that. The window is short, so try several times.
    let hit_window = (0..20).any(|attempt| {
        let server = ServerProcess::start(&dir.path().join(format!("data-{attempt}")), &[]);
        let state_file = dir.path().join(format!("state-{attempt}"));
        let options =
            ["--with-metadata", "--skip-invalid", "--state", state_file.to_str().expect("UTF-8")];
        let (child, mut pipe) = start_import(&server, &options);
        pipe.write_all(lines.as_bytes()).expect("the import reads the input");
        eventually("the rest of the batch is stored", || has_key(&server, "k00999"));
        kill(child);
        let state: Value =
            serde_json::from_slice(&std::fs::read(&state_file).expect("a state")).expect("JSON");
        let output =
            server.client(&[&["import", "-", "--resume"], &options[..]].concat(), lines.as_bytes());
        assert_eq!(
            expect_exit(&output, 0),
            "1499 entries stored, 1 skipped\n",
            "{}",
            text(&output.stderr)
        );
        server.stop();
        state["last_batch"].is_null()
    });
    assert!(hit_window, "no attempt killed the import within the critical window");
}
