//! Tests creating, editing, renaming, importing and deleting values through the data browser's user
//! interface.

use serde_json::json;

use crate::{
    support::{
        backend::{Backend, TestDatabase, test_each_backend},
        chromium::Browser,
        running::{ServerProcess, expect_exit},
    },
    web::data_browser::{
        assert_no_errors_or_external_requests, click_row, drop_file, open, row_link, transfer,
        wait_for, wait_for_two_hours,
    },
};

test_each_backend!(
    values_are_created_viewed_edited_and_deleted,
    changes_by_other_clients_are_shown_live,
);

fn wait_for_value(browser: &Browser, value: &str) {
    browser.wait(value, &format!("document.getElementById('text')?.value === {}", json!(value)));
}

fn values_are_created_viewed_edited_and_deleted(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    exercise_value_editor(server, true);
}

#[test]
fn values_are_created_viewed_edited_and_deleted_without_a_change_feed() {
    let database = TestDatabase::create();
    database.turn_changes("off");
    exercise_value_editor(database.start_node(&[]), false);
}

#[test]
fn open_page_falls_back_to_its_reload_button_when_the_feed_is_turned_off() {
    let database = TestDatabase::create();
    let server = database.start_node(&[]);
    let browser = Browser::start();
    open(&browser, &server);
    wait_for(&browser, "No keys here yet");
    database.turn_changes("off");
    browser.wait("the reload button", "document.getElementById('reload') !== null");
    expect_exit(&server.client(&["put", "later", "v"], b""), 0);
    browser.click("#reload");
    browser.wait("the new row", &format!("{} !== undefined", row_link("later")));
    drop(browser);
    server.stop();
}

fn exercise_value_editor(server: ServerProcess, has_feed: bool) {
    let get = |key: &str| expect_exit(&server.client(&["get", key], b""), 0);
    let browser = Browser::start();
    open(&browser, &server);
    wait_for(&browser, "No keys here yet");
    assert_eq!(
        browser.run("return document.getElementById('reload') === null"),
        has_feed,
        "the reload button must appear only if there is no change feed"
    );
    browser.click("#new");
    browser.type_into("#key", "docs/ada");
    browser.paste_into("#text", r#"{"born": 1815.0, "big": 12345678901234567890}"#);
    browser.type_into("#ttl", "2 hours");
    browser.click("#save");
    wait_for_value(&browser, "{\n  \"born\": 1815.0,\n  \"big\": 12345678901234567890\n}");
    wait_for_two_hours(&browser);

    // The syntax error stays visible until it is fixed.
    browser.paste_into("#text", "{\n  \"born\": 1.10,\n  \"big\" 2\n}");
    wait_for(&browser, "Line 3, column 9: expected \":\" after the name");
    browser.click("#save");
    browser.paste_into("#text", "{\n  \"born\": 1.10,\n  \"big\": 12345678901234567891\n}");
    browser.screenshot("data-edit");
    browser.click("#save");
    wait_for(&browser, "version 2");
    assert_eq!(
        get("docs/ada"),
        r#"{"born": 1.10, "big": 12345678901234567891}"#,
        "the document must stay on one line and keep its exact digits"
    );
    wait_for_two_hours(&browser);

    browser.paste_into("#text", "[1]");
    // Another client writes the key before the user saves.
    expect_exit(&server.client(&["put", "docs/ada", "theirs"], b""), 0);
    browser.click("#save");
    browser.wait(
        "both values",
        "document.getElementById('theirs')?.value === 'theirs' && \
         document.getElementById('mine').value === '[1]'",
    );
    browser.screenshot("data-conflict");
    browser.click("#conflict button[value=mine]:enabled");
    wait_for(&browser, "version 4");
    assert_eq!(get("docs/ada"), "[1]");

    browser.click("#key-menu summary");
    browser.click("#rename");
    browser.type_into("#answer", "docs/lovelace");
    browser.click("#ask-ok");
    browser.wait(
        "the new name",
        "document.getElementById('value-title')?.textContent === 'docs/lovelace'",
    );
    expect_exit(&server.client(&["get", "docs/ada"], b""), 1);
    click_row(&browser, "docs/");
    click_row(&browser, "lovelace");
    browser.wait(
        "its preview and count",
        "document.querySelector('.key .preview')?.innerText === '[1]' && total.innerText.trim() \
         === '1 key'",
    );
    browser.wait("the value", "document.getElementById('text') !== null");
    browser.click("#key-menu summary");
    browser.click("#delete");
    browser.click("#ask-ok");
    wait_for(&browser, "No keys here yet");
    expect_exit(&server.client(&["get", "docs/lovelace"], b""), 1);
    assert_no_errors_or_external_requests(
        &browser,
        &server,
        if has_feed { "412" } else { "status of" },
    );
    drop(browser);
    server.stop();
}

fn changes_by_other_clients_are_shown_live(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    let put = |key: &str, value: &str| expect_exit(&server.client(&["put", key, value], b""), 0);
    put("orders/1", "first");
    let browser = Browser::start();
    open(&browser, &server);
    click_row(&browser, "orders/");
    click_row(&browser, "1");
    wait_for_value(&browser, "first");
    put("orders/1", "second");
    wait_for_value(&browser, "second");
    put("orders/2", "another");
    browser.wait("the new row", &format!("{} !== undefined", row_link("2")));
    browser.screenshot("data-changes");
    // A concurrent change must not overwrite what the user is typing.
    browser.type_into("#text", "mine");
    put("orders/1", "third");
    put("orders/3", "later");
    browser.wait("the new row", &format!("{} !== undefined", row_link("3")));
    wait_for_value(&browser, "mine");
    browser.click("#cancel");
    wait_for_value(&browser, "third");
    expect_exit(&server.client(&["delete", "orders/1"], b""), 0);
    wait_for(&browser, "This key no longer exists.");
    browser.wait("the deleted row to disappear", &format!("{} === undefined", row_link("1")));
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

fn import(browser: &Browser, name: &str, text: &str) {
    transfer::open_import_dialog(browser, name, text);
    transfer::confirm_import(browser, "1 entry");
}

/// Numbers must not be rounded to JavaScript's precision, CRLF line endings must be preserved, and
/// unsaved edits must not be lost without a prompt.
#[test]
fn import_and_edit_preserve_digits_line_endings_and_unsaved_text() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let get = |key: &str| expect_exit(&server.client(&["get", key], b""), 0);
    expect_exit(&server.client(&["put", "lines", "a\r\nb"], b""), 0);
    let browser = Browser::start();
    open(&browser, &server);
    let document = r#"{"id":1234567890123456789,"price":1.10,"of":[{"a":"}"}]}"#;
    import(
        &browser,
        "lines.ndjson",
        &format!("{{\"key\":\"digits\", \"value\": {document}, \"version\": 3}}\n"),
    );
    assert_eq!(get("digits"), document);
    import(
        &browser,
        "array.jsonl",
        &format!("[\n  {{\"key\": \"in an array\",\n \"value\": {document}}}\n]"),
    );
    wait_for(&browser, "in an array");
    assert_eq!(get("in an array"), document);
    import(&browser, "map.json", &format!("{{\"in a map\": {document}}}"));
    wait_for(&browser, "in a map");
    assert_eq!(get("in a map"), document);
    import(&browser, "people.csv", "id,name,postcode\r\n7,\"Lovelace, Ada\",01234\r\n");
    browser.wait("the row", &format!("{} !== undefined", row_link("7")));
    assert_eq!(get("7"), r#"{"name":"Lovelace, Ada","postcode":"01234"}"#);
    transfer::open_import_dialog(
        &browser,
        "type.ndjson",
        "{\"key\":\"x\",\"value\":\"1\"}\n\n{\"key\":\"y\",\"value\":\"1\",\"content_type\":\"application/vnd.kvstore.list+json\"}\n",
    );
    browser.click("#import-ok");
    wait_for(&browser, "Line 3/value");
    wait_for(&browser, "Nothing is stored.");

    click_row(&browser, "lines");
    wait_for_value(&browser, "a\nb");
    browser.type_into("#text", "a\nc");
    browser.click("#save");
    wait_for(&browser, "version 2");
    assert_eq!(get("lines"), "a\r\nc");
    browser.type_into("#text", "not saved");
    click_row(&browser, "digits");
    wait_for(&browser, "Leave without saving?");
    browser.click("#ask button[value=cancel]");
    wait_for_value(&browser, "not saved");
    click_row(&browser, "digits");
    browser.click("#ask-ok");
    wait_for(&browser, "version 1");
    drop_file(&browser, "#value", "other.txt", "from a file");
    browser.click("#ask-ok");
    wait_for_value(&browser, "from a file");
    assert_eq!(get("digits"), "from a file");
    drop(browser);
    server.stop();
}

#[test]
fn stored_markup_is_not_executed_and_images_are_shown() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let script = "<img src=x onerror='window.ran = true'><script>window.ran = true</script>";
    expect_exit(&server.client(&["put", script, script], b""), 0);
    // A one-pixel GIF.
    let gif = "R0lGODlhAQABAIAAAAAAAP///yH5BAEAAAAALAAAAAABAAEAAAIBRAA7";
    let items = format!(
        "{{\"key\":\"pixel\",\"value\":\"{gif}\",\"encoding\":\"base64\",\"content_type\":\"image/gif\"}}\n\
         {{\"key\":\"page\",\"value\":\"<script>window.ran = \
         true</script>\",\"content_type\":\"text/html\"}}\n"
    );
    expect_exit(&server.client(&["import", "-"], items.as_bytes()), 0);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/#d=", server.url));
    for name in [script, "page"] {
        click_row(&browser, name);
        browser.wait("the text", "document.getElementById('text')?.value.includes('window.ran')");
    }
    click_row(&browser, "pixel");
    browser.wait("the picture", "document.querySelector('#value img')?.naturalWidth === 1");
    assert_eq!(
        browser.run("return window.ran === undefined"),
        true,
        "a stored script was executed"
    );
    // Also open the raw value directly by its URL.
    browser.open(&format!("{}/kv-store/v1/kv/page/?raw=true", server.url));
    assert_eq!(
        browser.run("return window.ran === undefined"),
        true,
        "a script in a stored HTML page was executed"
    );
    drop(browser);
    server.stop();
}
