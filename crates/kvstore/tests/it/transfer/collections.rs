//! Tests that an export either carries every collection completely or fails, and that an import
//! applies the lines of a collection exactly once.

#![expect(
    clippy::indexing_slicing,
    reason = "indexing a JSON value returns null instead of panicking"
)]

use std::{
    io::{BufRead, BufReader},
    process::{Command, Output, Stdio},
};

use kvstore_types::escape;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    server::collections::{call, get},
    support::running::{ServerProcess, expect_exit, kvstore, run, text},
};

const KINDS: [&str; 4] = ["list", "set", "zset", "stream"];

/// Starts a server whose value size limit is too low to return the largest test hash as one JSON
/// object. A read of that hash returns only its metadata entry (head).
fn start(dir: &TempDir, name: &str) -> ServerProcess {
    ServerProcess::start(&dir.path().join(name), &["--max-value-bytes", "40000"])
}

/// Stores a collection whose members contain bytes that are not valid UTF-8.
fn store(server: &ServerProcess, key: &str, kind: &str, count: usize, ttl: Option<u64>) {
    let element = |n: usize| {
        let bytes = [b"\0\xff\"\n\xf4\x8f\xb8\x80", n.to_string().as_bytes()].concat();
        let member = escape::to_text(&bytes);
        match kind {
            "zset" => json!([member, if n == 0 { "-inf".into() } else { format!("{}.1", n % 7) }]),
            "stream" => json!([format!("{}-1", n + 1), member, "v"]),
            "hash" => json!([member, "v".repeat(30)]),
            _ => json!(member),
        }
    };
    let elements: Vec<_> = (0..count).map(element).collect();
    let mut body = json!({ "type": kind, "elements": elements, "ttl": ttl });
    if kind == "stream" {
        body["last_id"] = json!("99999-0");
    }
    call(server, &format!("POST elements/?key={key}"), &body);
}

/// Returns what the commands and the API report about the elements and the expiry of a key.
fn contents(server: &ServerProcess, key: &str) -> (String, [Value; 2], bool) {
    let entry = get(server, &format!("kv/?key={key}"));
    let page = match entry["content_type"].as_str() {
        Some("application/json") | None => Value::Null,
        _ => get(server, &format!("elements/?key={key}&limit=1")),
    };
    let elements = expect_exit(&server.client(&["get", key], b""), 0);
    (elements, [page["type"].clone(), page["last_id"].clone()], entry["expires_at"].is_string())
}

#[test]
fn every_type_survives_an_export_and_repeated_imports() {
    let dir = TempDir::new().expect("a directory");
    let source = start(&dir, "source");
    // The key `..` cannot be sent in a path.
    let mut collections = vec![("..".to_owned(), "list", 200), ("empty".to_owned(), "stream", 0)];
    collections.extend([5, 400, 1_200].map(|count| (format!("hash-{count}"), "hash", count)));
    for kind in KINDS {
        collections.extend([3, 1_200].map(|count| (format!("{kind}-{count}"), kind, count)));
    }
    for (index, (key, kind, count)) in collections.iter().enumerate() {
        store(&source, key, kind, *count, (index % 3 == 0).then_some(86_400));
    }
    expect_exit(&source.client(&["put", "zz", "last"], b""), 0);
    let keys: Vec<_> = collections.iter().map(|(key, ..)| key.as_str()).chain(["zz"]).collect();
    let expected: Vec<_> = keys.iter().map(|key| contents(&source, key)).collect();
    assert_eq!(expected[6].0.lines().count(), 1_200, "`get` should print each element");
    let listed = expect_exit(&source.client(&["list", "list-"], b""), 0);
    assert_eq!(listed, "list-1200\t(list with 1200 elements)\nlist-3\t(list with 3 elements)\n");
    let dry_run = expect_exit(&source.client(&["export", "--dry-run"], b""), 0);
    assert_eq!(dry_run, "14 entries would be exported\n");

    for options in [&[][..], &["--with-metadata"]] {
        let exported = expect_exit(&source.client(&[&["export"], options].concat(), b""), 0);
        let appends: Vec<_> = exported.lines().map(|line| line.contains("\"append\":")).collect();
        assert!(appends.is_sorted() && !exported.contains("tree"), "{exported:.3000}");
        let dry_run = source.client(&["import", "-", "--dry-run"], exported.as_bytes());
        assert!(expect_exit(&dry_run, 0).contains(": 14 would be stored"));
        let target = start(&dir, &format!("target-{}", options.len()));
        for _ in 0..2 {
            let output = target.client(&[&["import", "-"], options].concat(), exported.as_bytes());
            assert_eq!(expect_exit(&output, 0), "14 entries stored\n");
        }
        for (key, expected) in keys.iter().zip(&expected) {
            assert!(contents(&target, key) == *expected, "{key} differs with {options:?}");
        }
        target.stop();
    }
    source.stop();
}

#[test]
fn csv_carries_small_collections_and_rejects_large_ones() {
    let dir = TempDir::new().expect("a directory");
    let server = start(&dir, "data");
    KINDS.into_iter().for_each(|kind| store(&server, kind, kind, 3, None));
    let expected = KINDS.map(|kind| contents(&server, kind));
    for options in [&["--format", "csv"][..], &["--format", "csv", "--columns"], &["--compact"]] {
        let exported = expect_exit(&server.client(&[&["export"], options].concat(), b""), 0);
        call(&server, "DELETE kv/?start=a", &Value::Null);
        expect_exit(&server.client(&["import", "-"], exported.as_bytes()), 0);
        assert_eq!(KINDS.map(|kind| contents(&server, kind)), expected, "{options:?}");
    }

    store(&server, "large", "list", 200, None);
    let out = TempDir::new().expect("a directory");
    let file = out.path().join("all.csv");
    let output = server.client(&["export", file.to_str().expect("UTF-8"), "--format", "csv"], b"");
    expect_exit(&output, 2);
    let stderr = text(&output.stderr);
    assert!(stderr.contains("\"large\"") && stderr.contains("--format ndjson"), "{stderr}");
    assert!(!stderr.contains("--resume"), "{stderr}");
    assert_eq!(out.path().read_dir().expect("a directory").count(), 0);
    server.stop();
}

/// Stores a list of two pages under the key `jobs`.
fn store_long_list(server: &ServerProcess) {
    let elements: Vec<_> = (0..4_000).map(|n| format!("{n:0300}")).collect();
    let body = json!({ "type": "list", "elements": elements, "replace": true });
    call(server, "POST elements/jobs/", &body);
}

/// Exports page by page to a pipe, and calls `change` after the first line of each attempt. The rest
/// of the first page does not fit into the pipe, so the export cannot request the second page until
/// `change` has returned.
fn export_while(server: &ServerProcess, mut change: impl FnMut(u32)) -> (String, Output) {
    let mut command = kvstore(&["export", "--allow-changes", "--url", &server.url]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the export starts");
    let (mut lines, mut attempts) = (String::new(), 0);
    for line in BufReader::new(child.stdout.take().expect("a pipe")).lines() {
        let line = line.expect("a line");
        if line.contains("\"replace\":true") && !line.contains("[]") {
            attempts += 1;
            change(attempts);
        }
        lines.extend([&line, "\n"]);
    }
    (lines, child.wait_with_output().expect("the export exits"))
}

#[test]
fn list_that_changes_during_an_export_is_read_again() {
    let dir = TempDir::new().expect("a directory");
    let (source, target) = (start(&dir, "source"), start(&dir, "target"));
    let push = || {
        let body = json!({ "type": "list", "elements": ["new"], "front": true });
        call(&source, "POST elements/jobs/", &body);
    };
    let import = |(lines, output): (String, Output)| {
        expect_exit(&output, 0);
        expect_exit(&target.client(&["import", "-"], lines.as_bytes()), 0)
    };
    store_long_list(&source);
    store(&source, "later", "list", 200, None);
    let (lines, output) = export_while(&source, |_| push());
    assert!(lines.contains("\"key\":\"later\""), "the other keys should be exported");
    call(&source, "DELETE kv/?prefix=later", &Value::Null);
    expect_exit(&output, 2);
    let stderr = text(&output.stderr);
    assert!(stderr.contains("\"jobs\" changed during each of 3 attempts"), "{stderr}");

    let exported = export_while(&source, |attempt| (attempt < 3).then(push).unwrap_or_default());
    assert_eq!(import(exported), "1 entry stored\n");
    assert!(contents(&target, "jobs") == contents(&source, "jobs"));

    import(export_while(&source, |_| drop(source.client(&["put", "jobs", "text"], b""))));
    assert_eq!(contents(&target, "jobs").0, "text");

    store_long_list(&source);
    import(export_while(&source, |_| drop(source.client(&["delete", "jobs"], b""))));
    expect_exit(&target.client(&["get", "jobs"], b""), 1);

    // Set a TTL on the list during the export, so that the export writes the list a second time.
    // Then backdate the expiry time of that second copy, so that the import skips it as expired.
    // The elements of the first copy must not remain in the target.
    store_long_list(&source);
    let expire = || drop(call(&source, "PATCH kv/jobs/", &json!({ "ttl": 86_400 })));
    let (lines, output) =
        export_while(&source, |attempt| (attempt == 1).then(expire).unwrap_or_default());
    let year = lines.split_once("\"expires_at\":\"").and_then(|(_, time)| time.get(..4));
    let start_of_time = format!("\"expires_at\":\"{}", year.expect("an expiry time"));
    import((lines.replace(&start_of_time, "\"expires_at\":\"2000"), output));
    expect_exit(&target.client(&["get", "jobs"], b""), 1);
    source.stop();
    target.stop();
}

#[test]
fn set_or_hash_that_is_replaced_during_an_export_is_read_again() {
    let dir = TempDir::new().expect("a directory");
    let (source, target) = (start(&dir, "source"), start(&dir, "target"));
    for kind in ["set", "hash"] {
        let element = |name| if kind == "set" { json!(name) } else { json!([name, "v"]) };
        let mut elements: Vec<_> = (0..4_000).map(|n| element(format!("{n:0300}"))).collect();
        let mut replace = || {
            elements.reverse();
            let body = json!({ "type": kind, "elements": elements, "replace": true });
            call(&source, "POST elements/live/", &body);
        };
        replace();
        let (lines, output) =
            export_while(&source, |attempt| (attempt == 1).then(&mut replace).unwrap_or_default());
        expect_exit(&output, 0);
        expect_exit(&target.client(&["import", "-"], lines.as_bytes()), 0);
        assert_eq!(get(&target, "elements/live/?limit=1")["length"], 4_000, "{kind}");
    }
}

#[test]
fn element_whose_line_exceeds_the_usual_limit_is_imported_again() {
    let dir = TempDir::new().expect("a directory");
    let limits = ["--max-body-bytes", "100000000", "--memory-mb", "4096"];
    let server = ServerProcess::start(&dir.path().join("data"), &limits);
    // Each control character takes six bytes in JSON.
    let body = json!({ "type": "list", "elements": ["\u{1}".repeat(11 << 20)] });
    call(&server, "POST elements/jobs/", &body);
    let exported = server.client(&["export"], b"").stdout;
    assert!(exported.len() > 64 << 20);
    let target = ServerProcess::start(&dir.path().join("target"), &[]);
    expect_exit(&target.client(&["import", "-"], &exported), 0);
    assert!(target.client(&["export"], b"").stdout == exported);
    server.stop();
}

#[test]
fn export_resumes_in_the_middle_of_the_collections() {
    let dir = TempDir::new().expect("a directory");
    let server = start(&dir, "data");
    store(&server, "first", "set", 200, None);
    store_long_list(&server);
    store(&server, "last", "zset", 200, None);
    expect_exit(&server.client(&["put", "other", "v"], b""), 0);
    let complete = expect_exit(&server.client(&["export"], b""), 0);

    let out = TempDir::new().expect("a directory");
    let file = out.path().join("all.ndjson");
    let file = file.to_str().expect("UTF-8");
    // The file size limit is reached within the long list.
    let mut limited = Command::new("bash");
    let script =
        "trap '' XFSZ; ulimit -f 1100; exec \"$0\" export \"$1\" --allow-changes --url \"$2\"";
    limited.env_clear().args(["-c", script, env!("CARGO_BIN_EXE_kvstore"), file, &server.url]);
    let output = run(limited, b"");
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("after writing 2 entries"), "{}", text(&output.stderr));

    expect_exit(&server.client(&["put", "too-late", "v"], b""), 0);
    let resumed = server.client(&["export", file, "--resume", "--allow-changes"], b"");
    assert_eq!(expect_exit(&resumed, 0), "4 entries exported\n");
    assert!(std::fs::read_to_string(file).expect("the export") == complete);
    assert_eq!(out.path().read_dir().expect("a directory").count(), 1);
    server.stop();
}

#[test]
fn resumed_import_does_not_repeat_an_append() {
    let dir = TempDir::new().expect("a directory");
    let server = start(&dir, "data");
    let line = |n: usize| {
        let append = json!({ "type": "list", "replace": n == 0, "elements": [n.to_string()] });
        format!("{}\n", json!({ "key": "jobs", "append": append }))
    };
    let state_file = dir.path().join("state");
    let import = ["import", "-", "--resume", "--state", state_file.to_str().expect("UTF-8")];
    let import_until = |count: usize| {
        let input: String = (0..count).map(line).chain(["invalid\n".into()]).collect();
        expect_exit(&server.client(&import, input.as_bytes()), 2);
    };
    // Put an older state file back, to simulate an import that crashed before it saved its
    // progress.
    import_until(5);
    let older_state = std::fs::read(&state_file).expect("a state");
    import_until(15);
    std::fs::write(&state_file, older_state).expect("the state is written");
    let input: String = (0..20).map(line).collect();
    assert_eq!(expect_exit(&server.client(&import, input.as_bytes()), 0), "1 entry stored\n");
    let expected: String = (0..20).map(|n| format!("\"{n}\"\n")).collect();
    assert_eq!(contents(&server, "jobs").0, expected);
    server.stop();
}

#[test]
fn invalid_or_expired_append_lines_are_not_stored() {
    let dir = TempDir::new().expect("a directory");
    let server = start(&dir, "data");
    let line = |append: Value| json!({ "key": "k", "append": append });
    let valid = line(json!({ "type": "zset", "elements": [["a", "1"]] }));
    for (invalid, reason) in [
        (line(json!({ "type": "tree", "elements": [] })), "unknown variant"),
        (line(json!({ "type": "list", "elements": [], "front": true })), "unknown field"),
        (json!({ "key": "k", "value": "v", "ttl": 0 }), "after an invalid line"),
        (line(json!({ "type": "list", "elements": "a" })), "must be an array"),
        (line(json!({ "type": "list", "elements": vec![""; 10_001] })), "the limit for a line"),
    ] {
        let input = format!("{invalid}\n{valid}\n");
        let output = server.client(&["import", "-", "--skip-invalid"], input.as_bytes());
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains(reason), "{}", text(&output.stderr));
    }
    let rejected = line(json!({ "type": "zset", "elements": [["a", "nan"]] }));
    let input = format!("{rejected}\n{valid}\n");
    let output = server.client(&["import", "-", "--skip-invalid"], input.as_bytes());
    assert!(!output.status.success());
    assert!(text(&output.stderr).contains("\"k\" at line 1"), "{}", text(&output.stderr));

    let mut expired = valid;
    expired["expires_at"] = json!("2020-01-01T00:00:00Z");
    let output = server.client(&["import", "-"], format!("{expired}\n{expired}\n").as_bytes());
    assert_eq!(expect_exit(&output, 0), "0 entries stored, 1 had expired\n");
    assert_eq!(get(&server, "kv/")["count"], 0);
    server.stop();
}
