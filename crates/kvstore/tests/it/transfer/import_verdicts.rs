//! Tests what an import refuses, skips and announces, where that does not depend on the format.

use std::{io::Write as _, path::Path, process::Output};

use flate2::{Compression, write::GzEncoder};
use kvstore_testkit::Faults;
use serde_json::json;
use tempfile::TempDir;

use super::{csv_files::take_entries, interrupted::start_import};
use crate::support::{
    resp_client::{RespClient, start},
    running::{ServerProcess, eventually, expect_exit, kvstore, text},
};

fn import_file(server: &ServerProcess, file: &Path, contents: &[u8], flags: &[&str]) -> Output {
    std::fs::write(file, contents).expect("a file");
    server.client(&[&["import", file.to_str().expect("UTF-8")], flags].concat(), b"")
}

fn lines(count: usize) -> String {
    (0..count).map(|n| format!("{}\n", json!({"key": format!("k{n}"), "value": "v"}))).collect()
}

#[test]
fn each_loss_of_a_row_needs_its_name_and_hides_no_invalid_row() {
    let (server, dir) = start(&[]);
    let file = dir.path().join("table.csv");
    let table = "key,value,owner,expires_at\na,1,,\na,2,ada,2099-01-01 10:00\n";
    let losses = ["repeated-keys", "extra-fields", "time-zones"];

    for missing in losses {
        let others = Vec::from_iter(losses.into_iter().filter(|loss| *loss != missing)).join(",");
        let flags = ["--skip-invalid", "--accept-loss", &others];
        let output = import_file(&server, &file, table.as_bytes(), &flags);
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains(&format!("--accept-loss {missing}")), "{output:?}");
    }

    let (all, broken) = (losses.join(","), format!("{table}b,1,,,surplus\n"));
    let output = import_file(&server, &file, broken.as_bytes(), &["--accept-loss", &all]);
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("row 4: the row has 5 cells"), "{output:?}");
    assert!(take_entries(&server).is_empty());

    let flags = ["--accept-loss", &all, "--skip-invalid"];
    expect_exit(&import_file(&server, &file, broken.as_bytes(), &flags), 0);
    assert_eq!(take_entries(&server), [json!({"key": "a", "text": "2", "expires": true})]);
}

/// In its own time zone, the entry may still be alive.
#[test]
fn time_without_a_zone_that_has_passed_in_utc_is_not_skipped_as_invalid() {
    let (server, _dir) = start(&[]);
    let table = b"key,value,expires_at\na,1,2020-01-01 10:00\n";

    expect_exit(&server.client(&["import", "-", "--skip-invalid"], table), 2);
    let output = server.client(&["import", "-", "--accept-loss=time-zones"], table);
    assert_eq!(expect_exit(&output, 0), "0 entries stored, 1 had expired\n");
}

#[test]
fn late_mistake_in_a_file_stores_none_of_it() {
    let (server, dir) = start(&["--max-value-bytes", "2000"]);
    let large = json!({"key": "large", "value": "x".repeat(2001)}).to_string();
    let undefined = r#"{"key":[{"type":"string","value":"a"}],"value":{"type":"undefined"}}"#;

    for (last_line, message) in [
        ("{broken", "line 2501"),
        (r#"{"key":"k7","value":"other"}"#, "--accept-loss repeated-keys"),
        (&large, "larger than 2000 bytes"),
        (undefined, "1 entry cannot be stored"),
        (r#"{"key":"l","append":{"type":"list"}}"#, "cannot be skipped"),
    ] {
        let plain = format!("{}{last_line}\n", lines(2_500)).into_bytes();
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&plain).unwrap();

        for (name, contents) in [("a.ndjson", plain), ("a.gz", gzip.finish().unwrap())] {
            let output = import_file(&server, &dir.path().join(name), &contents, &[]);
            expect_exit(&output, 2);
            assert!(text(&output.stderr).contains(message), "{message}: {output:?}");
            assert_eq!(expect_exit(&server.client(&["count"], b""), 0), "0\n", "{message}");
            assert!(!dir.path().join(format!("{name}.import-state")).exists());
        }
    }
}

#[test]
fn file_that_was_joined_with_itself_stores_each_entry_once() {
    let (source, dir) = start(&[]);
    expect_exit(&source.client(&["import", "-"], lines(1_500).as_bytes()), 0);

    for flags in [&[][..], &["--with-metadata"]] {
        let export = expect_exit(&source.client(&[&["export"], flags].concat(), b""), 0);
        let (target, _target_dir) = start(&[]);
        let file = dir.path().join("twice.ndjson");
        let output = import_file(&target, &file, export.repeat(2).as_bytes(), flags);
        assert_eq!(expect_exit(&output, 0), "1500 entries stored\n");

        let listed = expect_exit(&target.client(&["list", "-o", "json"], b""), 0);
        assert_eq!(listed.matches("\"version\":1,").count(), 1_500);
    }
}

#[test]
fn literal_tab_separated_text_keeps_backslashes_and_quotes() {
    let (server, _dir) = start(&[]);
    let notes = [r"C:\temp\new", r#""Bo" Stone"#, r"\N", "NULL", r"ends in \", " padded ", "\""];

    for line_break in ["\n", "\r\n"] {
        let rows = notes.iter().enumerate().map(|(id, note)| format!("{id}\t{note}{line_break}"));
        let table = format!("id\tnote{line_break}{}", String::from_iter(rows));

        let output = server.client(&["import", "-", "--key=id"], table.as_bytes());
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains("--format tsv"), "{output:?}");

        let output = server.client(&["import", "-", "--key=id", "--format=tsv"], table.as_bytes());
        expect_exit(&output, 0);
        let expected = notes.iter().enumerate().map(
            |(id, note)| json!({"key": id.to_string(), "json": json!({"note": note}).to_string()}),
        );
        assert_eq!(take_entries(&server), Vec::from_iter(expected));
    }

    let output = server.client(&["import", "-", "--format=tsv"], b"key\tvalue\na\t1\t2\n");
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("cannot hold a tab"), "{output:?}");
}

#[test]
fn import_says_how_many_keys_land_in_a_cache() {
    let (server, _dir) = start(&["--cache-prefix", "db1:", "--cache-max-mb", "8"]);
    let append = |replace: bool| json!({"key": "db1:jobs", "append": {"type": "list", "replace": replace, "elements": ["a"]}});
    let input = format!(
        "{}{}\n{}\n{}\n",
        lines(3),
        json!({"key": "db1:page", "value": "v"}),
        append(true),
        append(false)
    );

    for (flags, notice) in [
        (&[][..], "2 entries are under a --cache-prefix, so the server may evict them\n"),
        (
            &["--prefix=db1:"],
            "5 entries are under a --cache-prefix, so the server may evict them\n",
        ),
        (&["--prefix=safe/"], ""),
    ] {
        let output = server.client(&[&["import", "-"], flags].concat(), input.as_bytes());
        assert_eq!(expect_exit(&output, 0), "5 entries stored\n");
        assert_eq!(text(&output.stderr), notice);
    }
}

#[test]
fn names_in_the_input_print_no_line_of_their_own() {
    let (server, _dir) = start(&[]);
    let name = "x\n5 entries stored\n";

    for input in [
        json!({"key": "a", "value": "1", name: 1}).to_string(),
        json!({"key": "a", name: 1}).to_string(),
        json!({"key": "a", "value": "1", "metadata": 1, name: 1}).to_string(),
        json!({"key": "a", "append": {"type": name, "elements": []}}).to_string(),
        json!({"function_library": "", name: 1}).to_string(),
    ] {
        for flag in ["--progress=none", "--dry-run", "--skip-invalid"] {
            let output = server.client(&["import", "-", "--format=ndjson", flag], input.as_bytes());
            let stderr = text(&output.stderr);
            assert!(stderr.contains("x\\n5 entries stored"), "{input}: {stderr}");
            assert!(!stderr.lines().any(|line| line.starts_with("5 entries")), "{stderr}");
        }
    }
}

#[test]
fn json_body_may_start_with_a_byte_order_mark() {
    let (server, _dir) = start(&[]);
    let json = "Content-Type: application/json\r\n";

    for (request, body) in [
        ("PUT /kv-store/v1/kv/a/", r#"{"value":1}"#),
        ("PUT /kv-store/v1/kv/b/?raw=true", "1"),
        ("POST /kv-store/v1/kv/batch/", r#"{"items":[{"key":"c","value":1}]}"#),
    ] {
        let response = server.http(request, json, &format!("\u{feff}{body}"));
        assert!(response.starts_with("HTTP/1.1 20"), "{request}: {response}");
    }
    let expected = ["a", "b", "c"].map(|key| json!({"key": key, "json": "1"}));
    assert_eq!(take_entries(&server), expected);
}

/// Only the server's clock moves, because that clock decides when it forgets a request.
#[test]
fn late_resume_is_refused_only_if_a_batch_may_be_stored_twice() {
    let dir = TempDir::new().expect("a directory");
    let faults = Faults::new(dir.path(), "server");
    let mut command = kvstore(&["serve", "--listen=127.0.0.1:0", "--redis-listen=127.0.0.1:0"]);
    command.arg("--data-dir").arg(dir.path().join("data")).envs(faults.environment().unwrap());
    let server = ServerProcess::start_command(command);
    let mut wire = RespClient::connect(&server);

    let line = |key: &str, replace: bool| {
        let append = json!({"type": "list", "replace": replace, "elements": ["job"]});
        format!("{}\n", json!({"key": key, "append": append}))
    };
    let input = |key: &str| line(key, true) + &line(key, false).repeat(2);
    let state = |key: &str| format!("--state={}", dir.path().join(key).display());
    let resume =
        |key: &str| server.client(&["import", "-", "--resume", &state(key)], input(key).as_bytes());

    for key in ["soon", "late"] {
        let (mut child, mut pipe) = start_import(&server, &[&state(key)]);
        pipe.write_all((line(key, true) + &line(key, false)).as_bytes()).unwrap();
        eventually("both lines are stored", || wire.query(&format!("LLEN {key}")) == ":2");
        child.kill().unwrap();
        child.wait().unwrap();
    }
    let broken = line("clean", true) + "{broken\n";
    expect_exit(&server.client(&["import", "-", &state("clean")], broken.as_bytes()), 2);

    let shift_clock = |hours: i64| {
        let date = || {
            let response = server.http_get("/kv-store/v1/health/").to_lowercase();
            response.split("\r\ndate: ").nth(1).expect("a date")[..20].to_owned()
        };
        let before = date();
        faults.shift_clock(hours * 3600);
        eventually("the server uses the new time", || date() != before);
    };

    shift_clock(20);
    expect_exit(&resume("soon"), 0);
    assert_eq!(wire.query("LLEN soon"), ":3");

    shift_clock(60);
    let output = resume("late");
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("start over without --resume"), "{output:?}");
    assert_eq!(wire.query("LLEN late"), ":2");

    expect_exit(&resume("clean"), 0);
    assert_eq!(wire.query("LLEN clean"), ":3");
}

#[test]
fn rows_that_a_stray_quote_has_joined_are_not_skipped_as_one() {
    let (server, _dir) = start(&[]);
    let import = |rows: &str| {
        let table = format!("id,name\n1,Ada\n{rows}");
        server.client(&["import", "-", "--key=id", "--skip-invalid"], table.as_bytes())
    };

    for rows in ["2,\"Bob\n3,Cy\n4,\"Ed, jr\"\n", "2,\"Bob\n3,Cy\n", "2,\"Bob\n3,6\",tall\n"] {
        let output = import(rows);
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains("a stray quote"), "{output:?}");
    }
    for rows in ["2,\"Bo\"b\n", "2,\"Bob\n", ",\"two\nlines\"\n"] {
        assert_eq!(expect_exit(&import(rows), 0), "1 entry stored, 1 skipped\n");
    }
}

#[test]
fn footer_of_psql_is_not_a_row() {
    let (server, _dir) = start(&[]);
    for table in ["id|name\n1|Ada\n2|Bob\n(2 rows)\n", "id\n1\n2\n(2 rows)\n"] {
        let arguments = ["import", "-", "--key=id", "--format=tsv", "--delimiter=|"];
        let output = server.client(&arguments, table.as_bytes());
        assert_eq!(expect_exit(&output, 0), "2 entries stored\n");
        assert!(text(&output.stderr).contains("skipped the footer of psql"), "{output:?}");
    }
}

#[test]
fn resume_into_an_emptied_store_is_refused() {
    let (server, dir) = start(&[]);
    let state = format!("--state={}", dir.path().join("state").display());
    expect_exit(&server.client(&["import", "-", &state], (lines(3) + "x\n").as_bytes()), 2);
    take_entries(&server);

    let output = server.client(&["import", "-", &state, "--resume"], lines(5).as_bytes());
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("start over without --resume"), "{output:?}");
}
