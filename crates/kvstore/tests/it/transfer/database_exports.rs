//! Tests the import of tables from PostgreSQL and MySQL, as tab-separated text and as JSON rows.

use std::{path::Path, process::Command};

use kvstore_testkit::PostgresServer;
use serde_json::{Value, json};

use super::{csv_files::take_entries, redis_migration::import};
use crate::support::{
    resp_client::start,
    running::{ServerProcess, expect_exit, run},
};

/// Rows that a spreadsheet's rules would merge, change or skip.
const TABLE: &str = r#"
    CREATE TABLE customers (id text, note text, balance numeric);
    INSERT INTO customers VALUES
        ('a', '"Cut off', 1.250), ('b', 'plain', NULL), ('c', 'pipe 12"', -5),
        ('etag', '"abc123"', 0), ('said', '"Hello" she said', 1), ('missing', NULL, 1),
        ('empty', '', 1), ('word', 'NULL', 1), ('marker', '\N', 1), ('path', 'C:\new\', 1),
        (E' tab\tkey ', E'\b\f\n\r\t\013\001', 1), ('total', U&'\00e9\+01F600', 1),
        ('id', '\.', 1), ('1.23457E+11', '{"a": "x\ny"}', 1)"#;

/// Returns the documents by key, and deletes them from the server.
fn take_documents(server: &ServerProcess) -> Option<Value> {
    let document = |entry: &Value| {
        let document: Value = serde_json::from_str(entry.get("json")?.as_str()?).ok()?;
        Some((entry.get("key")?.as_str()?.to_owned(), document))
    };
    take_entries(server).iter().map(document).collect()
}

#[test]
fn commands_of_the_guide_import_a_postgres_table_exactly() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let (_, database) = url.rsplit_once('/').expect("a database name");
    postgres.sql(database, TABLE).expect("a table");
    let query = "SELECT json_object_agg('customer:' || id, c) FROM customers c";
    let expected: Value = serde_json::from_str(&postgres.sql(database, query).unwrap()).unwrap();

    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/import-export.md");
    let guide = std::fs::read_to_string(guide).expect("the guide exists");
    let blocks: Vec<_> =
        guide.split("```").filter_map(|block| block.strip_prefix("sh\npsql ")).collect();
    assert_eq!(blocks.len(), 2, "one command for JSON, and one for COPY");

    let (server, dir) = start(&[]);
    let psql = postgres.tool("psql").expect("psql is installed");
    let programs = [Path::new(env!("CARGO_BIN_EXE_kvstore")), Path::new(psql.get_program())];
    let path = std::env::join_paths(programs.iter().filter_map(|program| program.parent()));
    for block in blocks {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-ec", &format!("psql {block}")])
            .current_dir(dir.path())
            .env_clear()
            .envs(psql.get_envs().filter_map(|(name, value)| Some((name, value?))))
            .env("PATH", path.as_ref().unwrap())
            .env("PGDATABASE", database)
            .env("KVSTORE_URL", &server.url);
        assert_eq!(expect_exit(&run(shell, b""), 0), "14 entries stored\n", "{block}");
        assert_eq!(take_documents(&server).as_ref(), Some(&expected), "{block}");
    }

    let copy = postgres.sql(database, "COPY customers TO STDOUT (HEADER)").unwrap();
    for options in [&[][..], &["--dry-run"], &["--skip-invalid"], &["--delimiter", "tab"]] {
        let arguments = [&["-", "--key", "id"], options].concat();
        let (_, stderr) = import(&server, &arguments, copy.as_bytes(), 2);
        assert!(stderr.contains("row 2: ") && stderr.contains("--format postgres"), "{stderr}");
    }
    assert_eq!(take_documents(&server), Some(json!({})));
}

#[test]
fn escapes_and_nulls_follow_the_format() {
    let (server, _dir) = start(&[]);
    let special = json!({"key": "a", "text": "\"x\ty\r\nz\0\\\r"});
    let null = json!({"key": "a", "json": "null"});
    let plain = |text: &str| json!({"key": "a", "text": text});

    for (options, input, entry) in [
        // `mysql --batch` and `INTO OUTFILE` write the same value differently.
        ("mysql", "key\tvalue\na\t\"x\\ty\r\\nz\\0\\\\\r\n", special.clone()),
        ("mysql", "key\tvalue\na\t\"x\\\ty\r\\\nz\\0\\\\\r\n", special),
        ("mysql", "key\tvalue\na\t\\N\n", null.clone()),
        ("mysql --accept-loss nulls", "key\tvalue\na\tNULL\n", null),
        ("mysql", "key\tvalue\tttl\texpires_at\na\tv\tNULL\tNULL\n", plain("v")),
        ("postgres", "key\tvalue\texpires_at\na\tNULL\t\\N\n", plain("NULL")),
        ("postgres", "key\tvalue\r\na\tv\r\n", plain("v")),
        ("postgres --delimiter |", "key|value\na|x\\|y\n", plain("x|y")),
        ("csv", "key\tvalue\na\t\"C:\\temp\"\n", plain("C:\\temp")),
    ] {
        let arguments: Vec<_> = ["-", "--format"].into_iter().chain(options.split(' ')).collect();
        import(&server, &arguments, input.as_bytes(), 0);
        assert_eq!(take_entries(&server), [entry], "{input:?}");
    }
}

#[test]
fn invalid_rows_of_a_database_are_named() {
    let (server, _dir) = start(&[]);
    for (format, input, message) in [
        ("mysql", "key\tvalue\na\tNULL\n", "row 2: the entry \"a\" has the cell NULL"),
        ("mysql", "a\tv\nb\tv\n", "the first line must be a header"),
        ("postgres", "key\tvalue\n\\N\tv\n", "row 2: column \"key\": the key is null"),
        ("postgres", "key\tvalue\na\tC:\\Users\n", "row 2: column \"value\": a backslash"),
        ("postgres", "key\tvalue\tttl\na\tv", "row 2: the row has 2 cells"),
    ] {
        for mode in [&[][..], &["--dry-run"]] {
            let arguments = [&["-", "--format", format], mode].concat();
            let (_, stderr) = import(&server, &arguments, input.as_bytes(), 2);
            assert!(stderr.contains(message), "{input:?}: {stderr}");
        }
    }
    assert_eq!(take_documents(&server), Some(json!({})));
}
