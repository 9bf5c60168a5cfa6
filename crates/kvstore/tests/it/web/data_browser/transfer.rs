//! Tests that import and export in the data browser behave the same as on the command line.

use serde_json::{Value, json};

use super::{
    assert_no_errors_or_external_requests, click_row, drop_file, import_items, keys, open, wait_for,
};
use crate::support::{
    chromium::Browser,
    running::{ServerProcess, expect_exit},
};

/// Drops a file onto the list and proceeds to the import dialog.
pub(crate) fn open_import_dialog(browser: &Browser, name: &str, text: &str) {
    drop_file(browser, "#list", name, text);
    browser.click("#ask button[value=choice]");
    wait_for(browser, &format!("Import {name}"));
}

/// Confirms the import dialog and waits for the import to finish.
pub(crate) fn confirm_import(browser: &Browser, stored: &str) {
    browser.wait(
        "the file to pass validation",
        "document.getElementById('import-ok')?.disabled === false",
    );
    browser.click("#import-ok");
    browser.wait(
        stored,
        &format!("document.getElementById('message').textContent.trim() === '{stored} stored.'"),
    );
}

#[track_caller]
fn expect_validation_error(browser: &Browser, error: &str) {
    let shows_error =
        format!("document.getElementById('import-fault')?.textContent.includes({error:?})");
    browser.wait(error, &format!("{shows_error} && document.getElementById('import-ok').disabled"));
}

#[test]
fn file_import_and_csv_export_match_the_command_line() {
    const CASES: &str = include_str!("../../../tables.json");
    let cases: Value = serde_json::from_str(CASES).expect("JSON");
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = Browser::start();
    // Use a page that does not watch for changes.
    browser.open(&format!("{}/kv-store/admin/#nodes", server.url));
    for kind in ["import", "export"] {
        let cases_of_kind = cases
            .get(kind)
            .and_then(Value::as_array)
            .filter(|cases_of_kind| !cases_of_kind.is_empty())
            .expect("cases");
        // Run the cases in chunks so that each script finishes within its timeout.
        for chunk in cases_of_kind.chunks(10) {
            let failures = browser.run(&format!(
                "return ({})({{ import: [], export: [], {kind}: {} }})",
                include_str!("tables.js"),
                json!(chunk)
            ));
            assert_eq!(failures, json!([]));
        }
    }
    drop(browser);
    server.stop();
}

#[test]
fn csv_import_uses_the_selected_key_and_numeric_columns() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = Browser::start();
    open(&browser, &server);
    open_import_dialog(
        &browser,
        "people.csv",
        "Customers\r\nname;id;zip;total\r\nAda;7;01234;-7,50\r\nBob;8;;1\r\n",
    );
    browser.click("#import-key option[value='=id']");
    browser.type_into("#import-prefix", "customer:");
    browser.click("[name=numbers][value=name]");
    expect_validation_error(&browser, "Row 3: column \"name\": \"Ada\" is not a number");
    browser.click("[name=numbers][value=name]");
    browser.click("[name=numbers][value=total]");
    wait_for(&browser, "\"total\":-7.50");
    browser.click("#import-key-field option[value=keep]");
    wait_for(&browser, "\"id\":\"7\"");
    browser.screenshot("data-import");
    browser.click("#import-key-field option[value=drop]");
    wait_for(&browser, "\"Ada\",\"zip\"");
    confirm_import(&browser, "2 entries");
    assert_eq!(
        expect_exit(&server.client(&["get", "customer:7"], b""), 0),
        r#"{"name":"Ada","zip":"01234","total":-7.50}"#
    );
    // The key count must update after an import.
    browser.wait("the count", "document.getElementById('total').innerText.trim() === '2 keys'");
    // A data row must not be mistaken for the header, even if it has more non-empty cells than the
    // header or contains many commas.
    open_import_dialog(&browser, "index.csv", ",name,city\n0,Ada,Bath\n1,Bob,Ulm\n");
    expect_validation_error(&browser, "Row 2: the entry \"Ada\" has a cell in a column");
    browser.click("#import-form [value=cancel]");
    open_import_dialog(&browser, "header.csv", "name;city\nAda;Bath, Somerset, England\nBob;Ulm\n");
    browser.wait(
        "the keys",
        "[...document.querySelectorAll('#import-sample dt')].map((key) => key.innerText).join() \
         === 'Ada,Bob'",
    );
    browser.click("#import-form [value=cancel]");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

/// The fields of a single row, or of a page of rows, must not be imported as keys, because that
/// could overwrite existing entries.
#[test]
fn import_format_is_never_guessed_from_a_single_field() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let get = |key: &str| expect_exit(&server.client(&["get", key], b""), 0);
    let browser = Browser::start();
    open(&browser, &server);
    let metadata = r#""version":1,"revision":2,"created_at":"2026-11-22T21:00:00Z","updated_at":"2026-11-22T21:00:00Z""#;
    for (name, text, error) in [
        (
            "row.ndjson",
            "{\"id\":\"1\",\"name\":\"Ann\"}\n",
            "an object of keys and values, or a single row",
        ),
        ("rows.json", "{\"id\":\"1\"}\n{\"id\":\"2\"}\n", "Choose the field that contains the key"),
        ("page.json", r#"{"page":1,"items":[{"id":"a"}]}"#, "or a page with rows in \"items\""),
        (
            "hash.json",
            r#"{"db":0,"key":"a","ttl":-1,"type":"hash","value":{"b":"c"}}"#,
            "a Redis hash of database 0; use kvstore import",
        ),
        (
            "sessions.json",
            r#"{"db":1,"key":"a","ttl":-1,"type":"string","value":"b"}"#,
            "a Redis string of database 1; use kvstore import",
        ),
        (
            "wrappers.json",
            r#"{"a":{"type":"string","value":"b","ttl":599.786,"expireat":1893456000.0}}"#,
            "a Redis dump, so use kvstore import",
        ),
        (
            "typo.ndjson",
            "{\"key\":\"x\",\"value\":1}\n\n{\"key\":\"y\",\"value\":1,\"tll\":1}\n",
            "Line 3: the entry \"y\" has the unknown field \"tll\"",
        ),
    ] {
        open_import_dialog(&browser, name, text);
        expect_validation_error(&browser, error);
        browser.click("#import-form [value=cancel]");
    }
    drop_file(&browser, "#list", "cut.json", "{\"a\": 1,\n \"b\": ");
    browser.click("#ask button[value=choice]");
    wait_for(&browser, "Line 2, column 7: unexpected end of the document.");
    assert_eq!(keys(&server), "");

    open_import_dialog(
        &browser,
        "mongo.ndjson",
        "{\"_id\":{\"$oid\":\"65f0\"},\"n\":9007199254740993}\n",
    );
    browser.click("#import-key option[value='=/_id/$oid']");
    confirm_import(&browser, "1 entry");
    assert_eq!(get("65f0"), "{\"_id\":{\"$oid\":\"65f0\"},\"n\":9007199254740993}");
    open_import_dialog(&browser, "marked.json", "\u{feff}{\"x\": 1, \"y\": 2, \"z\": 3}");
    confirm_import(&browser, "3 entries");
    open_import_dialog(&browser, "vault.json", r#"{"lease_duration":0,"data":{"a":"1"}}"#);
    expect_validation_error(&browser, "a response from Vault");
    browser.click("#import-key option[value=map]");
    wait_for(&browser, "Import 2 entries");
    browser.click("#import-form [value=cancel]");
    open_import_dialog(
        &browser,
        "later.ndjson",
        &["a", "b"]
            .map(|key| format!("{{\"key\":\"{key}\",\"value\":\"of {key}\",{metadata}}}\n"))
            .concat(),
    );
    confirm_import(&browser, "2 entries");
    assert_eq!(get("b"), "of b");
    let session = r#"{"db":0,"key":"session","ttl":600,"type":"string","value":"abc"}"#;
    open_import_dialog(&browser, "strings.json", session);
    browser.type_into("#import-prefix", "old:");
    wait_for(&browser, "old:session");
    confirm_import(&browser, "1 entry");
    let entry = expect_exit(&server.client(&["get", "old:session", "-o", "json"], b""), 0);
    assert!(entry.contains("\"abc\"") && entry.contains("expires_at"), "{entry}");
    drop(browser);
    server.stop();
}

#[test]
fn imports_from_other_stores_match_the_command_line() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let [by_page, by_command] = dirs.each_ref().map(|dir| ServerProcess::start(dir.path(), &[]));
    let browser = Browser::start();
    open(&browser, &by_page);
    let deno = concat!(
        r#"{"key":[{"type":"string","value":"deno"},{"type":"number","value":7}],"versionstamp":"06","value":{"type":"object","#,
        r#""value":{"b":{"type":"Array","value":[{"type":"null","value":null}]},"a":{"type":"number","value":1.10}}}}"#,
        "\n",
        r#"{"key":[{"type":"string","value":"bytes"}],"value":{"type":"Uint8Array","value":"_w"}}"#,
    );
    // Consecutive files have different entry counts, so that the previous completion message cannot
    // be mistaken for the current one.
    for (text, stored) in [
        (
            r#"[{"key":"consul","flags":0,"value":"MQ==","namespace":"default","partition":"default"}]"#,
            "1 entry",
        ),
        (
            r#"[{"key":"cloud","value":"/w==","base64":true},{"key":"flare","value":"1","metadata":null}]"#,
            "2 entries",
        ),
        (r#"{"db":0,"key":"redis","ttl":-1,"type":"string","value":"1","size":1}"#, "1 entry"),
        (deno, "2 entries"),
        (
            r#"{"header":{"revision":3},"kvs":[{"key":"ZXRjZA==","value":"Mg==","version":1}],"count":1}"#,
            "1 entry",
        ),
        ("{\n \"header\": \"a map\",\n \"nested\": {\n  \"a\": 1.10\n }\n}\n", "2 entries"),
        (r#"{"items":[{"key":"batch","value":[1]}]}"#, "1 entry"),
    ] {
        open_import_dialog(&browser, "other.json", text);
        confirm_import(&browser, stored);
        let mut arguments = vec!["import", "-"];
        arguments.extend(text.starts_with(r#"{"db":"#).then_some("--keep-extra-keys"));
        expect_exit(&by_command.client(&arguments, text.as_bytes()), 0);
    }
    let [page, command] =
        [&by_page, &by_command].map(|server| expect_exit(&server.client(&["export"], b""), 0));
    assert_eq!(page, command);
    drop(browser);
    by_page.stop();
    by_command.stop();
}

/// The page must export the same CSV as `kvstore export`, and must be able to import it again.
#[test]
fn exports_match_the_command_line_and_round_trip() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let export =
        |options: &[&str]| expect_exit(&server.client(&[&["export"], options].concat(), b""), 0);
    let items = [
        json!({ "key": "shop/1", "value": { "name": "=Ann", "total": -7.5, "zip": "01234" } }),
        json!({ "key": "shop/2", "value": "x;=1+1;" }),
        json!({ "key": "shop/3", "value": "/wA=", "encoding": "base64", "content_type": "image/png" }),
    ];
    import_items(&server, &items);
    expect_exit(
        &server.client(&["put", "shop/4", "[\n 1\n]\n", "--content-type", "application/json"], b""),
        0,
    );
    let before = export(&[]);
    let browser = Browser::start();
    open(&browser, &server);
    click_row(&browser, "shop/");
    for (clicks, options) in [
        (&["[name=compact]"][..], &["--compact"][..]),
        (&["[value=entries]", "option[value=',']"], &["--format", "csv"]),
        (
            &["[value=columns]", "option[value=';']"],
            &["--format", "csv", "--columns", "--delimiter", ";"],
        ),
        (&[], &[]),
    ] {
        // Intercept the file instead of downloading it.
        browser.run(
            "window.saved = null; HTMLAnchorElement.prototype.click = () => {};
             URL.createObjectURL = (blob) => { if (/csv|ndjson/.test(blob.type)) window.saved = blob; return 'blob:'; }",
        );
        browser.click("#list-menu summary");
        browser.click("#export");
        clicks
            .iter()
            .chain(&["#export-ok"])
            .for_each(|control| browser.click(&format!("#export-form {control}")));
        browser.wait("the file", "window.saved");
        let file = browser.run(
            "return window.saved.bytes().then((bytes) => new TextDecoder('utf-8', { ignoreBOM: \
             true }).decode(bytes))",
        );
        assert_eq!(file, export(options), "{options:?}");
        if options != ["--compact"] {
            expect_exit(&server.client(&["put", "shop/1", "changed"], b""), 0);
            open_import_dialog(&browser, "kvstore.txt", file.as_str().expect("a string"));
            confirm_import(&browser, "4 entries");
            assert_eq!(export(&[]), before, "{options:?}");
        }
    }
    drop(browser);
    server.stop();
}
