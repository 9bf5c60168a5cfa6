//! Tests `import --with-metadata` with rows from other programs, which have no revisions.

use std::io::Write;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    support::running::{ServerProcess, eventually, expect_exit, text},
    transfer::interrupted::start_import,
};

/// Enough rows for three batches.
const ROWS: u64 = 2_500;

/// Returns all entries of a server with their metadata, in key order.
pub(super) fn exported_entries(server: &ServerProcess) -> Vec<Value> {
    let lines = expect_exit(&server.client(&["export", "--with-metadata"], b""), 0);
    lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn row(number: u64) -> Value {
    json!({
        "key": format!("k{number:05}"),
        "value": "v",
        "version": number % 7 + 1,
        "created_at": "2024-01-02T03:04:05.000006Z",
        "updated_at": "2025-01-02T03:04:05.000007Z",
    })
}

fn row_with(number: u64, field: &str, value: Value) -> Value {
    let mut row = row(number);
    row.as_object_mut().expect("an object").insert(field.into(), value);
    row
}

fn restored_row(number: u64) -> Value {
    row_with(number, "revision", json!(number % 7 + 1))
}

fn ndjson(count: u64) -> String {
    (0..count).map(|number| format!("{}\n", row(number))).collect()
}

#[test]
fn row_without_a_revision_gets_its_version_as_its_revision() {
    let dir = TempDir::new().expect("a directory");
    let with_revision = row_with(3, "revision", json!(40));
    let rows = [row(1), row_with(2, "revision", Value::Null), with_revision.clone()];
    let lines = rows.iter().map(|row| format!("{row}\n")).collect::<String>();
    let array = serde_json::to_string_pretty(&rows).expect("JSON");
    let batch = json!({ "items": rows }).to_string();
    for (name, input) in [("lines", lines), ("array", array), ("batch", batch)] {
        let server = ServerProcess::start(&dir.path().join(name), &[]);
        let arguments = ["import", "-", "--with-metadata", "--dry-run"];
        expect_exit(&server.client(&arguments, input.as_bytes()), 0);
        let output = server.client(&["import", "-", "--with-metadata"], input.as_bytes());
        assert_eq!(expect_exit(&output, 0), "3 entries stored\n", "{name}");
        assert_eq!(
            exported_entries(&server),
            [restored_row(1), restored_row(2), with_revision.clone()],
            "{name}"
        );
        server.stop();
    }
}

#[test]
fn json_flag_and_prefix_keep_the_metadata() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let mut entry = restored_row(1);
    entry["value"] = json!("{\"a\":1}");
    entry["expires_at"] = json!("2099-01-02T03:04:05.000008Z");
    let arguments = ["import", "-", "--with-metadata", "--json", "--prefix=p:"];
    expect_exit(&server.client(&arguments, format!("{entry}\n").as_bytes()), 0);
    entry["key"] = json!("p:k00001");
    entry["value"] = json!({"a": 1});
    entry["content_type"] = json!("application/json");
    assert_eq!(exported_entries(&server), [entry]);
    server.stop();
}

#[test]
fn resumed_and_repeated_imports_assign_the_same_revisions() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let state_file = dir.path().join("state");
    let state_file = state_file.to_str().expect("UTF-8");
    let (mut child, mut pipe) = start_import(&server, &["--with-metadata", "--state", state_file]);
    pipe.write_all(ndjson(1_500).as_bytes()).expect("the import reads the input");
    eventually("the first batch is stored", || {
        server.client(&["get", "k00999"], b"").status.success()
    });
    child.kill().expect("the import is running");
    child.wait().expect("the import has exited");

    let expected: Vec<_> = (0..ROWS).map(restored_row).collect();
    for options in [&["--resume", "--state", state_file][..], &[]] {
        let arguments = [&["import", "-", "--with-metadata"], options].concat();
        expect_exit(&server.client(&arguments, ndjson(ROWS).as_bytes()), 0);
        assert!(exported_entries(&server) == expected, "the entries differ after {arguments:?}");
    }
    server.stop();
}

#[test]
fn incomplete_metadata_is_rejected_with_its_cause() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let without = |field: &str| {
        let mut row = row(1);
        row.as_object_mut().expect("an object").remove(field);
        row.to_string()
    };
    let with = |field, value| row_with(1, field, value).to_string();
    let csv = "key,value,version,created_at,updated_at\n\
               k,v,1,2024-01-02T03:04:05Z,2024-01-02T03:04:05Z";
    for (input, cause) in [
        (without("version"), "line 1: it has no version, but --with-metadata needs"),
        (without("created_at"), "line 1: it has no created_at, but --with-metadata needs"),
        (without("updated_at"), "line 1: it has no updated_at, but --with-metadata needs"),
        (with("version", json!("1")), "line 1: version must be an integer"),
        (with("version", json!(0)), "line 1: version and revision must be integers from 1"),
        (with("created_at", json!("2024-01-02T03:04:05")), "line 1: created_at must be a time"),
        (with("id", json!(1)), "unknown field \"id\""),
        (csv.to_owned(), "only supported for NDJSON and arrays"),
    ] {
        let output =
            server.client(&["import", "-", "--with-metadata"], format!("{input}\n").as_bytes());
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains(cause), "{input}: {}", text(&output.stderr));
    }
    assert!(exported_entries(&server).is_empty());
    server.stop();
}
