//! Tests that `kvstore import` never guesses the format from a single field. Ambiguous input is
//! rejected before anything is stored, and the error names the option that resolves the ambiguity.

use tempfile::TempDir;

use crate::{
    support::running::{ServerProcess, expect_exit, text},
    transfer::csv_files::take_entries,
};

const ROWS: &str = "{\"id\":\"1\",\"name\":\"Ann\",\"total\":1.10}\n{\"id\":2,\"name\":\"Bob\"}\n";
const PAGE: &str = r#"{"page":1,"perPage":30,"items":[{"id":"1","name":"Ann","total":1.10},{"id":2,"name":"Bob"}]}"#;

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

/// Removes all entries from the server and returns each one as `key=value`.
fn take_pairs(server: &ServerProcess) -> Vec<String> {
    let entries = take_entries(server);
    let pair = |entry: &serde_json::Value| {
        Some(format!(
            "{}={}",
            entry["key"].as_str()?,
            entry["text"].as_str().or(entry["json"].as_str())?
        ))
    };
    entries.iter().map(|entry| pair(entry).expect("text")).collect()
}

/// The columns of the first row must not be imported as keys, because that could overwrite existing
/// entries.
#[test]
fn ambiguous_input_stores_nothing() {
    let (server, dir) = server();
    let fields: String =
        (0..5_000).map(|n| format!("\"k{n}\": \"{}\",", "v".repeat(1_000))).collect();
    let (truncated, with_trailing_data) =
        (format!("{{{fields}\"z\": 1"), format!("{{{fields}\"z\": 1}} x"));
    for (name, input, options, parts) in [
        ("rows.json", ROWS.as_bytes(), &[][..], &["--key id", "--format ndjson"][..]),
        (
            "rows.json",
            ROWS.as_bytes(),
            &["--format", "map"],
            &["line 2: expected the end of the input"],
        ),
        (
            "page.json",
            PAGE.as_bytes(),
            &[],
            &["a page with rows in \"items\"", "--format map", "--key id"],
        ),
        ("row.json", br#"{"key":"u1","name":"Ann","age":3}"#, &[], &["--format map", "--key id"]),
        ("typo.json", br#"{"valeu":"v","key":"k"}"#, &[], &["an item that lacks", "--format map"]),
        (
            "one.ndjson",
            br#"{"id":"1","name":"Ann"}"#,
            &[],
            &["a single row", "--format map", "--key id"],
        ),
        ("array.json", br#"[{"id":"1","name":"Ann"}]"#, &[], &["item 1", "--key id"]),
        ("cut.json", truncated.as_bytes(), &[], &["may be truncated"]),
        (
            "followed.json",
            with_trailing_data.as_bytes(),
            &["--skip-invalid"],
            &["expected the end of the input", "found 'x'"],
        ),
        ("bad.json", b"{\"a\": 1,\n \"b\": [1,\n x]}", &[], &["line 3: expected value"]),
        ("table.csv", b"key,name,age\nuser:1,Ann,31\n", &[], &["no column `value`", "--key"]),
        ("dump.rdb", b"REDIS0011\xfa\x09redis-ver", &[], &["the RDB file"]),
    ] {
        let file = dir.path().join(name);
        std::fs::write(&file, input).expect("a file");
        // Import each input from a file and from a pipe. `one.ndjson` is ambiguous only because of
        // its file name, so it is not piped.
        for source in [file.to_str().expect("UTF-8"), "-"]
            .into_iter()
            .take(if name == "one.ndjson" { 1 } else { 2 })
        {
            let output = server.client(&[&["import", source], options].concat(), input);
            expect_exit(&output, 2);
            assert!(
                parts.iter().all(|part| text(&output.stderr).contains(part)),
                "{name} from {source}: {}",
                text(&output.stderr)
            );
        }
        assert_eq!(take_pairs(&server), [""; 0], "{name}");
    }
    let complete = server.client(&["import", "-"], format!("{{{fields}\"z\": 1}}").as_bytes());
    assert_eq!(
        expect_exit(&complete, 0),
        "5001 entries stored\n",
        "piped input that exceeds the memory buffer must be imported"
    );
    server.stop();
}

#[test]
fn format_detection_considers_all_fields_of_an_object() {
    let (server, _dir) = server();
    for (input, options, pairs) in [
        (r#"{"count":5,"name":"x"}"#, &[][..], &["count=5", "name=x"][..]),
        (r#"{"header":{"title":"t"}}"#, &[], &[r#"header={"title":"t"}"#]),
        (r#"{"version":"1.0","name":"x"}"#, &[], &["name=x", "version=1.0"]),
        (r#"{"items":[1],"name":"x"}"#, &[], &["items=[1]", "name=x"]),
        (
            r#"{"kvs":[{"key":"YQ==","value":"MQ=="}],"header":{"revision":2},"count":1}"#,
            &[],
            &["a=1"],
        ),
        (r#"{"expires_at":null,"value":"1","key":"a"}"#, &[], &["a=1"]),
        (r#"{"key":"k","value":"v"}"#, &["--format", "map"], &["key=k", "value=v"]),
        (
            "{\n \"key\": \"a\",\n \"value\": {\n  \"b\": 1\n }\n}\n{\n \"key\": \"c\",\n \
             \"value\": 2\n}\n",
            &[],
            &[r#"a={"b": 1}"#, "c=2"],
        ),
        (
            r#"[{"key":"a","flags":0,"value":"MQ==","namespace":"default","partition":"default"}]"#,
            &[],
            &["a=1"],
        ),
        (
            r#"{"Item":{"pk":{"S":"u#1"}}}"#,
            &["--key", "/Item/pk/S"],
            &[r#"u#1={"Item":{"pk":{"S":"u#1"}}}"#],
        ),
    ] {
        expect_exit(&server.client(&[&["import", "-"], options].concat(), input.as_bytes()), 0);
        assert_eq!(take_pairs(&server), pairs, "{input}");
    }
    server.stop();
}

#[test]
fn rows_of_another_database_become_documents() {
    let (server, _dir) = server();
    for input in [ROWS, PAGE, &format!("[{}]", ROWS.trim().replace('\n', ","))] {
        expect_exit(
            &server.client(&["import", "-", "--key", "id", "--prefix", "u:"], input.as_bytes()),
            0,
        );
        assert_eq!(
            take_pairs(&server),
            [r#"u:1={"id":"1","name":"Ann","total":1.10}"#, r#"u:2={"id":2,"name":"Bob"}"#],
            "{input}"
        );
    }
    let output = server.client(&["import", "-", "--key", "total"], ROWS.as_bytes());
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr).contains("item 2: the row has no field \"total\""),
        "{}",
        text(&output.stderr)
    );
    server.stop();
}
