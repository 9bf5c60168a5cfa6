//! Tests the machine-readable output of long-running commands: a final JSON document, JSON progress
//! events, and structured errors.

use std::process::Output;

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    backup::create::start_filled_server,
    support::running::{ServerProcess, expect_exit, kvstore, run, text},
};

/// Parses each line of stdout as JSON.
#[track_caller]
fn documents(output: &Output, code: i32) -> Vec<Value> {
    let printed = expect_exit(output, code);
    printed
        .lines()
        .map(|line| {
            serde_json::from_str(line).map_err(|error| format!("{line}: {error}")).expect("JSON")
        })
        .collect()
}

/// Parses the last line of stderr as JSON.
#[track_caller]
fn last_stderr_event(output: &Output, code: i32) -> Value {
    expect_exit(output, code);
    let printed = text(&output.stderr);
    let last = printed.lines().last().unwrap_or_default();
    serde_json::from_str(last).map_err(|error| format!("{printed}: {error}")).expect("JSON")
}

#[test]
fn long_commands_report_progress_and_results_as_json() {
    let dir = TempDir::new().expect("a directory");
    let server = start_filled_server(&dir.path().join("data"), &[]);
    let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
    let (backup_dir, restored) = (path("copy"), path("restored"));
    let json_options = ["-o", "json", "--progress", "json"];

    let lines = b"{\"key\":\"a\",\"value\":\"1\"}\nx\n{\"key\":\"b\",\"value\":\"2\",\"expires_at\":\"2020-01-01T00:00:00Z\"}\n";
    let counts = serde_json::json!({"lines": 3, "entries": 1, "skipped": 1, "expired": 1});
    let output =
        server.client(&[&["import", "-", "--skip-invalid"], &json_options[..]].concat(), lines);
    assert_eq!(documents(&output, 0), std::slice::from_ref(&counts));
    let mut dry_run_counts = counts;
    dry_run_counts["dry_run"] = true.into();
    assert_eq!(
        documents(&server.client(&["import", "-", "--dry-run", "-o", "json"], lines), 2),
        [dry_run_counts]
    );

    let revision = server.revision("a");
    let output = server.client(&[&["backup", &backup_dir], &json_options[..]].concat(), b"");
    let document = documents(&output, 0).remove(0);
    assert_eq!(
        (&document["revision"], &document["directory"]),
        (&revision.into(), &backup_dir.clone().into()),
        "{document}"
    );
    assert!(
        document["files"].as_u64() > Some(3) && document["bytes"].as_u64() > Some(12 << 20),
        "{document}"
    );
    let (bytes, end) = (document["bytes"].clone(), last_stderr_event(&output, 0));
    assert_eq!(
        (&end["event"], &end["bytes"], &end["bytes_total"]),
        (&"end".into(), &bytes, &bytes),
        "{end}"
    );
    assert!(end.get("entries").is_none(), "backup progress must not count entries: {end}");

    let output = server.client(
        &[&["restore", &backup_dir, "--data-dir", &restored], &json_options[..]].concat(),
        b"",
    );
    let document = documents(&output, 0).remove(0);
    assert_eq!(
        (&document["revision"], &document["bytes"]),
        (&revision.into(), &bytes),
        "{document}"
    );
    assert!(
        document["identity"].is_string() && document["identity"] != document["made_from"],
        "{document}"
    );
    assert_eq!(last_stderr_event(&output, 0)["bytes"], bytes);

    let output = server.client(&[&["check", &backup_dir], &json_options[..]].concat(), b"");
    let document = documents(&output, 0).remove(0);
    assert_eq!(
        (&document["sound"], &document["findings"], &document["revision"]),
        (&true.into(), &0.into(), &revision.into()),
        "{document}"
    );
    let end = last_stderr_event(&output, 0);
    assert_eq!((&end["event"], end["records"].is_u64()), (&"end".into(), true), "{end}");

    std::fs::remove_file(format!("{backup_dir}/kvstore-backup.b3")).expect("removable");
    let output = server.client(&["check", &backup_dir, "-o", "json"], b"");
    let found = documents(&output, 4);
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(
        found[0]["finding"]["what"].as_str().is_some_and(|what| what.contains("is missing")),
        "{found:?}"
    );
    assert_eq!(
        (&found[1]["sound"], &found[1]["findings"]),
        (&false.into(), &1.into()),
        "{found:?}"
    );
    server.stop();
}

/// A script must be able to distinguish errors such as a failed precondition and an unreachable
/// server without parsing their messages.
#[test]
fn errors_are_json_if_the_output_format_is_json() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--max-value-bytes", "10"]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    let json = |arguments: &[&str], code| {
        last_stderr_event(
            &server.client(
                &[arguments, &["-o", "json"]].concat(),
                b"{\"key\":\"k\",\"value\":\"01234567890\"}\n",
            ),
            code,
        )
    };

    let error = json(&["put", "k", "w", "--if-absent"], 8);
    assert_eq!(
        (&error["status"], &error["kind"], &error["exit"]),
        (&412.into(), &"precondition-failed".into(), &8.into()),
        "{error}"
    );
    assert!(
        error["title"].is_string()
            && error["detail"].as_str().is_some_and(|text| text.contains("read the key again")),
        "{error}"
    );
    let error = last_stderr_event(
        &run(kvstore(&["put", "k", "v", "-o", "json", "--url", "http://127.0.0.1:1"]), b""),
        7,
    );
    assert_eq!(
        (&error["status"], &error["kind"]),
        (&Value::Null, &"unreachable".into()),
        "{error}"
    );
    for arguments in [&["get", "nobody"][..], &["delete", "nobody"]] {
        let error = json(arguments, 1);
        assert_eq!(
            (&error["status"], &error["kind"]),
            (&404.into(), &"key-not-found".into()),
            "{error}"
        );
    }
    assert_eq!(
        last_stderr_event(&server.client(&["get", "nobody", "-o", "json"], b""), 1)["kind"],
        "key-not-found"
    );
    // Context that is added to an error must not hide its original status.
    let error = json(&["import", "-"], 2);
    assert_eq!(error["status"], 413, "{error}");
    assert!(
        error["detail"]
            .as_str()
            .is_some_and(|text| text.contains("line 1: ") && text.contains("the import stopped")),
        "{error}"
    );
    let nowhere = dir.path().join("nowhere").display().to_string();
    let error = json(&["restore", &nowhere, "--data-dir", &nowhere], 3);
    assert_eq!((&error["kind"], &error["exit"]), (&"directory".into(), &3.into()), "{error}");
    assert_eq!(json(&["import", &nowhere], 2)["kind"], "error");
    // Without `-o json`, the error is plain text.
    let output = server.client(&["put", "k", "w", "--if-absent"], b"");
    assert!(text(&output.stderr).starts_with("error: "), "{}", text(&output.stderr));
    server.stop();
}
