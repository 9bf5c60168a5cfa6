//! Tests that `kvstore import` never drops data silently. Anything that it cannot import is
//! reported and counted, and affects the exit code.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, text};

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

/// Applications often use the year 9999 for a key that should never expire. Such a key must not
/// stop the import, and the warning must name it.
#[test]
fn expiry_time_above_the_maximum_is_capped_with_a_warning() {
    let (server, _dir) = server();
    let lines = b"{\"key\":\"remember:2\",\"value\":\"v\",\"expires_at\":\"infinity\"}\n{\"key\":\"remember:3\",\"value\":\"v\",\"expires_at\":\"9999-06-01T00:00:00Z\"}\n";
    let output = server.client(&["import", "--format=ndjson", "-"], lines);
    expect_exit(&output, 0);
    let stderr = text(&output.stderr);
    let warning = "after 9999-01-01, and will expire on that day: \"remember:2\", \"remember:3\"";
    assert!(stderr.contains(warning), "{stderr}");
    let entry = expect_exit(&server.client(&["get", "remember:3", "-o", "json"], b""), 0);
    let entry: Value = serde_json::from_str(&entry).expect("JSON");
    assert!(entry["expires_at"].is_string(), "{entry}");
    server.stop();
}

#[test]
fn expiry_conventions_of_other_systems_are_recognized() {
    const CAPPED: &str = "after 9999-01-01, and will expire on that day";
    const NOT_POSITIVE: &str = "ttl must be a positive number of seconds, or be empty";
    let (server, _dir) = server();

    for (column, cell, exit_code, message) in [
        ("ttl", "1930384800", 2, "if it is a Unix time"),
        ("ttl", "-1", 2, NOT_POSITIVE),
        ("ttl", "-2", 2, NOT_POSITIVE),
        ("ttl", "0", 2, NOT_POSITIVE),
        ("expires_at", "9999-12-31T23:59:59Z", 0, CAPPED),
        ("expires_at", "9999-12-31T23:59:59.9999999+02:00", 0, CAPPED),
    ] {
        let csv = format!("key,value,{column}\nk,v,{cell}\n");
        let ndjson = format!("{{\"key\":\"k\",\"value\":\"v\",\"{column}\":\"{cell}\"}}\n");
        for (format, input) in [("--format=csv", csv), ("--format=ndjson", ndjson)] {
            let output = server.client(&["import", format, "-"], input.as_bytes());
            expect_exit(&output, exit_code);
            assert!(text(&output.stderr).contains(message), "{input}: {output:?}");
        }
    }

    for cell in ["9999-12-31", "9999-12-31 23:59:59", "9999-12-31 23:59:59.997", "infinity"] {
        let csv = format!("key,value,expires_at\nk,v,{cell}\n");
        let output = server.client(&["import", "--format=csv", "-"], csv.as_bytes());
        expect_exit(&output, 0);
        assert!(text(&output.stderr).contains(CAPPED), "{cell}: {output:?}");
    }
}

/// An item without a value must not overwrite an existing entry with an empty value.
#[test]
fn incomplete_etcd_export_is_reported() {
    let (server, _dir) = server();
    expect_exit(&server.client(&["put", "a", "kept"], b""), 0);
    let import = |export: &Value, extra_arguments: &[&str]| {
        let output = server.client(
            &[&["import", "--format", "etcd", "-"], extra_arguments].concat(),
            export.to_string().as_bytes(),
        );
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    let key =
        |name: &str| json!({"key": name, "create_revision": 2, "mod_revision": 2, "version": 1});
    let keys_only =
        json!({"header": {"revision": 3}, "kvs": [key("YQ=="), key("Yg==")], "count": 2});
    let many: Vec<_> = (0..2_500).map(|n| key(&STANDARD.encode(format!("k{n}")))).collect();
    for export in [&keys_only, &json!({"header": {}, "kvs": many, "count": 2_500})] {
        let (code, _, stderr) = import(export, &[]);
        assert!(
            code == Some(2)
                && stderr.contains("no values; export again without --keys-only")
                && stderr.contains("0 entries were stored"),
            "{stderr}"
        );
    }
    assert_eq!(expect_exit(&server.client(&["get", "a"], b""), 0), "kept");
    let (code, stdout, stderr) = import(&keys_only, &["--accept-loss=empty-values"]);
    assert!(
        code == Some(0)
            && stdout == "2 entries stored\n"
            && stderr.contains("2 entries but no values"),
        "{stdout}{stderr}"
    );

    let limited =
        json!({"header": {}, "kvs": [{"key": "YQ==", "value": "MQ=="}], "more": true, "count": 7});
    let (code, stdout, stderr) = import(&limited, &[]);
    assert!(
        code == Some(2) && stdout.is_empty() && stderr.contains("export again without --limit"),
        "{stdout}{stderr}"
    );
    assert_eq!(import(&limited, &["--accept-loss=unseen-keys"]).0, Some(0));
    let (code, _, stderr) = import(&json!({"a": 1}), &[]);
    assert!(code == Some(2) && stderr.contains("neither \"header\" nor \"kvs\""), "{stderr}");
    assert_eq!(
        import(&json!({"header": {"revision": 1}}), &[]).1,
        "0 entries stored\n",
        "an export of an empty etcd must be accepted"
    );
    server.stop();
}

/// Every entry of a JSON array must be stored, not only the last one.
#[test]
fn json_array_is_imported_completely_and_can_be_resumed() {
    let (server, dir) = server();
    let items: Vec<_> = (0..10_001)
        .map(|n| json!({"key": format!("k{n:05}"), "value": format!("]}},\"\\{n}")}))
        .collect();
    let array = json!(items);
    let pretty = serde_json::to_string_pretty(&array).expect("JSON");
    let file = dir.path().join("a.json");
    let path = file.to_str().expect("UTF-8");
    let texts =
        [array.to_string(), pretty.clone(), format!("\u{feff}{}\n", json!({"items": items}))];
    for text in texts {
        std::fs::write(&file, &text).expect("a file");
        assert_eq!(
            expect_exit(&server.client(&["import", path], b""), 0),
            "10001 entries stored\n"
        );
        expect_exit(&server.client(&["delete", "--prefix", "k", "--yes"], b""), 0);
    }
    // An invalid item in the middle of a pipe is reported, and the import resumes after it is fixed.
    let state = format!("--state={path}.import-state");
    let broken = pretty.replace("\"k05000\"", "5000000");
    let output = server.client(&["import", "-", &state], broken.as_bytes());
    expect_exit(&output, 2);
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("item 5001: the key: it must be a string")
            && stderr.contains("5000 entries were stored"),
        "{stderr}"
    );
    std::fs::write(&file, &pretty).expect("a file");
    assert_eq!(
        expect_exit(&server.client(&["import", "--resume", path], b""), 0),
        "10001 entries stored\n"
    );
    assert_eq!(expect_exit(&server.client(&["get", "k10000"], b""), 0), "]},\"\\10000");
    // A truncated array is reported, and so is an element that is not an item. Data after the array
    // is read as further input.
    let output = server.client(&["import", "-"], pretty.trim_end_matches(']').as_bytes());
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr).contains("the input ends inside the array"),
        "{}",
        text(&output.stderr)
    );
    let mixed = b"[1, {\"key\": \"x\", \"value\": \"1\"}]\n[{\"key\": \"z\", \"value\": \"3\"}] {\"key\": \"y\", \"value\": \"2\"}\n";
    assert_eq!(
        expect_exit(&server.client(&["import", "-", "--skip-invalid"], mixed), 0),
        "3 entries stored, 1 skipped\n"
    );
    assert_eq!(expect_exit(&server.client(&["import", "-"], b" [ ] "), 0), "0 entries stored\n");
    server.stop();
}

#[test]
fn resumed_import_still_refuses_a_repeated_key() {
    let (server, dir) = server();
    let state = format!("--state={}", dir.path().join("state").display());
    let items = (0..=2_500).map(|n| json!({"key": format!("k{}", n % 2_500), "value": n}));
    let items = Vec::from_iter(items);
    let lines: String = items.iter().map(|item| format!("{item}\n")).collect();

    for input in [lines, json!(items).to_string()] {
        let import = |options: &[&str]| {
            server.client(&[&["import", "-"], options].concat(), input.as_bytes())
        };
        for options in [&["--dry-run"][..], &[&state], &[&state, "--resume"]] {
            let output = import(options);
            expect_exit(&output, 2);
            let message = "2501: the entry \"k0\" has the same key as an earlier row";
            assert!(text(&output.stderr).contains(message), "{options:?}: {output:?}");
        }

        let output = import(&[&state, "--resume", "--accept-loss=repeated-keys"]);
        assert_eq!(expect_exit(&output, 0), "2501 entries stored\n");
    }
    server.stop();
}

#[test]
fn unset_times_are_refused_in_every_form() {
    let (server, _dir) = server();
    let entry = json!({
        "key": "a", "value": 1, "version": 1, "expires_at": "0001-01-01T00:00:00Z",
        "created_at": "2026-01-01T00:00:00Z", "updated_at": "2026-01-01T00:00:00Z",
    });
    let dump = json!({"a": {"type": "string", "value": "v", "expireat": 0}});

    for (input, options, message) in [
        (entry, &["--with-metadata"][..], "later than 1970-01-01"),
        (dump, &[], "later than 1970-01-01"),
    ] {
        let arguments = [&["import", "-"], options].concat();
        let output = server.client(&arguments, input.to_string().as_bytes());
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains(message), "{input}: {output:?}");
    }
    server.stop();
}
