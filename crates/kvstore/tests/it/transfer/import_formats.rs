//! Tests that `kvstore import` recognizes common file formats and reports data that it cannot
//! store.

use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, text};

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

/// Returns all stored entries as NDJSON.
fn export_all(server: &ServerProcess) -> String {
    expect_exit(&server.client(&["export", "-"], b""), 0)
}

#[test]
fn files_of_other_programs_are_recognized() {
    let heroes =
        "{\"key\":\"hero\",\"value\":\"batman\"}\n{\"key\":\"villain\",\"value\":\"joker\"}\n";
    let in_utf_16: Vec<u8> = "\u{feff}key;value\r\nhero;batman\r\nvillain;joker\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    for input in [
        br#"[{"key": "hero", "value": "batman"}, {"key": "villain", "value": "joker"}]"#.as_slice(),
        b"\xef\xbb\xbf{\n  \"hero\": \"batman\",\n  \"villain\": \"joker\"\n}\n",
        b"\xef\xbb\xbfkey;value\r\nhero;batman\r\nvillain;joker\r\n",
        b"Who is who\n\nValue,Key\nbatman,hero\n\"joker\",\"villain\"\n,\n",
        &in_utf_16,
        br#"[{"key":"hero","flags":0,"value":"YmF0bWFu"},{"key":"villain","flags":0,"value":"am9rZXI="}]"#,
        br#"[{"key":"hero","value":"YmF0bWFu","base64":true},{"key":"villain","value":"joker"}]"#,
        b"{\"db\":0,\"key\":\"hero\",\"ttl\":-1,\"type\":\"string\",\"value\":\"batman\",\"size\":6}\n\
          {\"db\":0,\"key\":\"villain\",\"ttl\":-1,\"type\":\"string\",\"value\":\"joker\",\"size\":5}\n",
    ] {
        let (server, _dir) = server();
        let output = server.client(&["import", "-"], input);
        assert_eq!(expect_exit(&output, 0), "2 entries stored\n", "{}", String::from_utf8_lossy(input));
        assert_eq!(export_all(&server), heroes, "{}", String::from_utf8_lossy(input));
    }
}

#[test]
fn mixed_format_file_is_imported_up_to_the_first_invalid_line() {
    let (server, _dir) = server();
    let half = b"{\"key\":\"a\",\"value\":\"1\"}\n{\"db\":0,\"key\":\"b\",\"ttl\":-1,\"type\":\"string\",\"value\":\"2\"}\nc;3\n";
    let output = server.client(&["import", "-"], half);
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("line 3"), "{}", text(&output.stderr));
    assert_eq!(
        export_all(&server),
        "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\"}\n"
    );
}

#[test]
fn rows_that_do_not_match_the_header_are_reported() {
    for (csv, expected, entries) in [
        ("key,value\na,1\nb,\"2\nc,3\nd,4\n", "a quoted cell is not closed", 1),
        ("key,value\na,1\nb,1,20\n", "3 cells but the header has 2 columns", 1),
        (
            "key,value,tll\na,1,60\nb,2,\n",
            "row 2: the entry \"a\" has a cell in a column that is unknown",
            0,
        ),
        ("key,value,,\na,1,,\nb,\"2\n\",,", "", 2),
    ] {
        let (server, _dir) = server();
        let output = server.client(&["import", "-"], csv.as_bytes());
        assert!(text(&output.stderr).contains(expected), "{csv}: {}", text(&output.stderr));
        assert_eq!(export_all(&server).lines().count(), entries, "{csv}");
    }
}

#[test]
fn spreadsheet_safe_csv_round_trips_byte_for_byte() {
    let (server, dir) = server();
    let lines = concat!(
        "{\"key\":\"+1\",\"value\":\"-5\"}\n",
        "{\"key\":\"=cmd\",\"value\":\"=1+1\"}\n",
        "{\"key\":\"a, b\",\"value\":\"over\\ntwo \\\"lines\\\"\"}\n",
        "{\"key\":\"bytes\",\"value\":\"/w==\",\"encoding\":\"base64\"}\n",
        "{\"key\":\"document\",\"value\":{\"price\":1.10},\"content_type\":\"application/json\"}\n",
        "{\"key\":\"quoted\",\"value\":\"'=1\"}\n",
    );
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    let before = export_all(&server);
    let path = dir.path().join("table.csv");
    let path = path.to_str().expect("UTF-8");
    expect_exit(&server.client(&["export", "--format", "csv", path], b""), 0);
    let csv = std::fs::read_to_string(path).expect("a table");
    assert!(csv.lines().all(|row| !row.starts_with(['=', '+'])), "{csv}");
    let (other, _other_dir) = self::server();
    expect_exit(&other.client(&["import", path], b""), 0);
    assert_eq!(export_all(&other), before, "{csv}");
}

#[test]
fn json_flag_stores_valid_json_text_as_json() {
    let (server, _dir) = server();
    expect_exit(
        &server.client(&["import", "--json", "-"], b"key,value\na,\"{\"\"b\"\":1.10}\"\nc,Ada\n"),
        0,
    );
    assert_eq!(
        export_all(&server),
        "{\"key\":\"a\",\"value\":{\"b\":1.10},\"content_type\":\"application/json\"}\n{\"key\":\"c\",\"value\":\"Ada\"}\n"
    );
}
