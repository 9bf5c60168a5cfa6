//! Tests file import and CSV export with the cases in `tests/tables.json`, which the data browser's
//! tests also use.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_client::{Client, DeleteOptions};
use kvstore_types::Key;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

fn cases(direction: &str) -> Vec<Value> {
    let all: Value = serde_json::from_str(include_str!("../../tables.json")).expect("JSON");
    all.get(direction).and_then(Value::as_array).expect("cases").clone()
}

fn flags(case: &Value) -> Vec<String> {
    let options = case["options"].as_object().into_iter().flatten();
    let flag = |(name, value): (&String, &Value)| match value {
        Value::String(text) if name == "keyField" => format!("--key-field={text}"),
        Value::String(text) => format!("--{name}={text}"),
        Value::Array(names) => format!(
            "--{name}={}",
            names.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")
        ),
        _ => format!("--{name}"),
    };
    options.map(flag).collect()
}

fn concat_args<'a>(first: &[&'a str], flags: &'a [String]) -> Vec<&'a str> {
    first.iter().copied().chain(flags.iter().map(String::as_str)).collect()
}

/// Returns all entries in the format of the test cases, and deletes them from the server.
pub(crate) fn take_entries(server: &ServerProcess) -> Vec<Value> {
    let client = Client::new(&server.url, None).expect("a client");
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let exported = expect_exit(&server.client(&["export"], b""), 0);
    let entry = |line: &str| {
        let line: Value = serde_json::from_str(line).expect("JSON");
        let key = Key::new(line.get("key").and_then(Value::as_str).expect("a key")).expect("a key");
        let bytes =
            runtime.block_on(client.get_raw(&key)).expect("a response").expect("an entry").value;
        runtime
            .block_on(client.delete(&key, &DeleteOptions::default()))
            .expect("the key is deleted");
        let is_json = line.get("content_type").is_some_and(|kind| kind == "application/json");
        let value = match str::from_utf8(&bytes) {
            Ok(text) => (if is_json { "json" } else { "text" }, json!(text)),
            Err(_) => ("base64", json!(STANDARD.encode(&bytes))),
        };
        let content_type = line
            .get("content_type")
            .filter(|_| !is_json)
            .map(|kind| ("content_type", kind.clone()));
        let expires = line.get("expires_at").map(|_| ("expires", json!(true)));
        [("key", json!(key.as_str())), value]
            .into_iter()
            .chain(content_type)
            .chain(expires)
            .collect()
    };
    exported.lines().map(entry).collect()
}

fn sorted(entries: &Value) -> Vec<Value> {
    let mut entries = entries.as_array().expect("entries").clone();
    entries.sort_by_key(|entry| entry["key"].as_str().map(str::to_owned));
    entries
}

/// The real import reads a pipe and the dry run reads a file, so that both kinds of input are
/// tested.
#[test]
fn each_case_imports_its_entries_or_reports_the_cause_like_its_dry_run() {
    let (server, dir) = server();
    for case in cases("import") {
        let bytes = case["text"].as_str().map_or_else(
            || STANDARD.decode(case["base64"].as_str().expect("bytes")).expect("base64"),
            Vec::from,
        );
        let file = dir.path().join(case["file"].as_str().unwrap_or("table.csv"));
        std::fs::write(&file, &bytes).expect("a file");
        let (name, flags, path) = (&case["name"], flags(&case), file.to_str().expect("UTF-8"));
        let dry_run = run(kvstore(&concat_args(&["import", "--dry-run", path], &flags)), b"");
        let output = server.client(&concat_args(&["import", "-"], &flags), &bytes);
        let entries = take_entries(&server);
        let parts: Vec<_> = [&case["refused"], &case["warns"]]
            .into_iter()
            .flat_map(|parts| parts.as_array().map_or(std::slice::from_ref(parts), Vec::as_slice))
            .filter_map(Value::as_str)
            .collect();
        for output in [&output, &dry_run] {
            let stderr = text(&output.stderr).to_lowercase();
            for part in &parts {
                assert!(
                    stderr.contains(&part.to_lowercase()),
                    "{name}: {part:?} is missing from {stderr}"
                );
            }
            assert_eq!(stderr.is_empty(), parts.is_empty(), "{name}: {stderr}");
            let code = if case.get("entries").is_some() { 0 } else { 2 };
            assert_eq!(output.status.code(), Some(code), "{name}: {stderr}");
        }
        if let Some(expected) = case.get("entries") {
            assert_eq!(entries, sorted(expected), "{name}");
            assert_eq!(text(&dry_run.stderr), text(&output.stderr), "{name}");
        } else {
            assert_eq!(entries.len() as u64, case["stored_before"].as_u64().unwrap_or(0), "{name}");
        }
    }
    server.stop();
}

#[test]
fn only_its_own_flag_accepts_a_loss() {
    let (server, _dir) = server();
    for case in cases("import").iter().filter(|case| case.get("accepted").is_some()) {
        let (name, flags, accepted) = (&case["name"], flags(case), &case["accepted"]);
        let input = case["text"].as_str().expect("text").as_bytes();
        let flag = accepted["flag"].as_str().expect("a flag");
        let import = |command: &[&str], more: &[&str]| {
            server.client(&[&concat_args(command, &flags)[..], more].concat(), input)
        };

        for command in [&["import", "-", "--dry-run"][..], &["import", "-"]] {
            let output = import(command, &["--skip-invalid", "--accept-loss=nulls"]);
            assert_eq!(output.status.code(), Some(2), "{name}: {output:?}");
            take_entries(&server);

            let output = import(command, &[flag]);
            expect_exit(&output, 0);
            match accepted["warns"].as_str() {
                Some(warning) => assert!(text(&output.stderr).contains(warning), "{output:?}"),
                None => assert_eq!(text(&output.stderr), "", "{name}"),
            }
        }
        assert_eq!(take_entries(&server), sorted(&accepted["entries"]), "{name}");
    }
    server.stop();
}

#[test]
fn nothing_of_a_refused_file_is_stored() {
    let (server, dir) = server();
    for case in cases("import").iter().filter(|case| case.get("stored_before").is_some()) {
        let file = dir.path().join(case["file"].as_str().unwrap_or("table.csv"));
        let bytes = case["text"].as_str().map_or_else(
            || STANDARD.decode(case["base64"].as_str().expect("bytes")).expect("base64"),
            Vec::from,
        );
        std::fs::write(&file, bytes).expect("a file");

        let flags = flags(case);
        let output = server.client(&concat_args(&["import", file.to_str().unwrap()], &flags), b"");
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains("nothing was stored"), "{output:?}");
        assert_eq!(take_entries(&server), [] as [Value; 0], "{}", case["name"]);
    }
    server.stop();
}

#[test]
fn each_export_matches_its_csv_case_and_round_trips() {
    let (server, _dir) = server();
    for case in cases("export") {
        let entries = sorted(&case["entries"]);
        for entry in &entries {
            let kind =
                entry["content_type"].as_str().or(entry.get("json").map(|_| "application/json"));
            let kind: Vec<_> =
                kind.map(|kind| format!("--content-type={kind}")).into_iter().collect();
            let value = entry["text"].as_str().or(entry["json"].as_str()).expect("a value");
            expect_exit(
                &server.client(
                    &concat_args(&["put", entry["key"].as_str().expect("a key"), "-"], &kind),
                    value.as_bytes(),
                ),
                0,
            );
        }
        let csv_text = expect_exit(
            &server.client(&concat_args(&["export", "--format", "csv"], &flags(&case)), b""),
            0,
        );
        assert_eq!(csv_text, case["text"].as_str().expect("a table"), "{}", case["name"]);
        assert_eq!(take_entries(&server), entries);
        expect_exit(&server.client(&["import", "-"], csv_text.as_bytes()), 0);
        assert_eq!(take_entries(&server), entries, "{}", case["name"]);
    }
    server.stop();
}

#[test]
fn fields_first_seen_in_late_rows_get_a_column_and_non_tabular_values_use_one_cell() {
    let (server, dir) = server();
    let mut lines: String =
        (0..1_200).map(|n| format!("{{\"key\":\"k{n:04}\",\"value\":{{\"n\":{n}}}}}\n")).collect();
    let long = "x".repeat(40_000);
    for (key, value) in [
        ("l", r#"{"late":1}"#),
        ("m", "[1]"),
        ("n", r#"{" n":1}"#),
        ("o", &format!(r#"{{"n":"{long}"}}"#)),
    ] {
        lines.push_str(&format!("{{\"key\":\"{key}\",\"value\":{value}}}\n"));
    }
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    let csv_text = expect_exit(&server.client(&["export", "--format", "csv", "--columns"], b""), 0);
    assert!(
        csv_text.starts_with("key,n,late,kv:value,") && csv_text.contains("\r\nl,,1,,"),
        "{}",
        &csv_text[..200]
    );
    let other = ServerProcess::start(&dir.path().join("other"), &[]);
    expect_exit(&other.client(&["import", "-"], csv_text.as_bytes()), 0);
    assert!(
        other.client(&["export"], b"").stdout == server.client(&["export"], b"").stdout,
        "the entries differ"
    );
    let truncated =
        other.client(&["import", "-"], csv_text.replace(&long, &long[..32_000]).as_bytes());
    expect_exit(&truncated, 2);
    assert!(
        text(&truncated.stderr)
            .contains("row 1205: column \"kv:value\": the cell was exported with 40008 characters"),
        "{}",
        text(&truncated.stderr)
    );
}

/// By default, a pretty-printed document is exported as base64, which neither jq nor a person can
/// read. `--compact` exports it as JSON on one line instead. The test also imports an older CSV
/// export, which has extra quotes around the base64.
#[test]
fn compact_export_uses_one_line_and_old_quoted_base64_is_imported() {
    let (server, _dir) = server();
    let old_export = "key,value,encoding,content_type,expires_at,guard\r\np,\"\"\"ewogICJhIjogMS4xMAp9Cg==\"\"\",base64,application/json,,\r\n";
    expect_exit(&server.client(&["import", "-"], old_export.as_bytes()), 0);
    assert_eq!(expect_exit(&server.client(&["get", "p"], b""), 0), "{\n  \"a\": 1.10\n}\n");
    let line = expect_exit(&server.client(&["export", "--compact"], b""), 0);
    assert_eq!(
        line,
        "{\"key\":\"p\",\"value\":{\"a\": 1.10},\"content_type\":\"application/json\"}\n"
    );
    server.stop();
}

#[test]
fn data_above_the_header_is_counted_and_can_be_skipped() {
    let (server, _dir) = server();
    let sorted = b"Settings\na,1\nb,2\nkey,value\nm,3\nz\n";
    for (options, stdout) in [
        (&["--dry-run"][..], "4 read: 1 would be stored, 0 had expired, 3 can't be stored\n"),
        (&[], "1 entry stored, 3 skipped\n"),
    ] {
        let output = server.client(&[&["import", "-", "--skip-invalid"], options].concat(), sorted);
        assert_eq!(expect_exit(&output, 0), stdout);
        let stderr = text(&output.stderr);
        let places: Vec<_> = stderr.lines().filter_map(|line| line.split(':').next()).collect();
        assert_eq!(places, ["row 2", "row 3", "row 6", "skipped 1 row above the header"]);
    }
    server.stop();
}

/// The import searches a whole file for the decimal separator, but only the start of piped input.
#[test]
fn decimal_comma_at_the_end_of_a_large_file_applies_to_its_first_row() {
    let (server, dir) = server();
    let rows: String = (2..30).map(|id| format!("{id}\t1\t{}\n", "x".repeat(100_000))).collect();
    let (file, csv) =
        (dir.path().join("a.tsv"), format!("id\tn\ta\n1\t1.250\t\n{rows}30\t12,5\t\n"));
    std::fs::write(&file, &csv).expect("a file");
    for (source, error) in [
        (file.to_str().expect("UTF-8"), "row 2: column \"n\": 1.250 contains a point"),
        ("-", "row 2: column \"n\": 1.250 is ambiguous"),
    ] {
        let stdin = if source == "-" { csv.as_bytes() } else { b"" };
        let output = server.client(&["import", source, "--key=id", "--numbers=n"], stdin);
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains(error), "{}", text(&output.stderr));
    }
    server.stop();
}

#[test]
fn put_infers_the_media_type_for_images_but_not_for_text() {
    let (server, dir) = server();
    for (name, bytes) in
        [("a.PNG", &b"\x89PNG"[..]), ("b.json", b"{}"), ("c.ts", b"let a"), ("d.svg", b"<svg/>")]
    {
        let file = dir.path().join(name);
        std::fs::write(&file, bytes).expect("a file");
        expect_exit(
            &server.client(&["put", name, "--file", file.to_str().expect("UTF-8")], b""),
            0,
        );
    }
    let types: Vec<_> = take_entries(&server)
        .iter()
        .map(|entry| (entry["content_type"].clone(), entry.get("json").is_some()))
        .collect();
    assert_eq!(
        types,
        [json!("image/png"), Value::Null, Value::Null, json!("image/svg+xml")]
            .map(|kind| (kind, false))
    );
    server.stop();
}
