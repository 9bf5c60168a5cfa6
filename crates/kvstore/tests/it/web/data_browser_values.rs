//! Values in the data browser, driven as a person would: made, edited as they are shown, renamed, imported, deleted.

use kvstore_testkit::Postgres;
use serde_json::json;

use crate::{
    support::{
        chromium::Browser,
        running::{Server, expect_exit, kvstore},
    },
    web::data_browser::{click_line, drop_file, expect_quiet, line, open, transfer, wait_for},
};

fn shows(browser: &Browser, value: &str) {
    browser.wait(value, &format!("document.getElementById('text')?.value === {}", json!(value)));
}

#[test]
fn values_are_made_looked_at_changed_and_deleted() {
    let folder = tempfile::tempdir().expect("a folder");
    tour(Server::start(folder.path(), &[]), true);
}

#[test]
fn the_same_over_postgres() {
    let postgres = Postgres::shared().expect("a cluster");
    let database = postgres.database().expect("a database");
    let command = kvstore(&[
        "serve",
        "--storage",
        "postgres",
        "--database-url",
        &database,
        "--listen",
        "127.0.0.1:0",
    ]);
    tour(Server::start_command(command), false);
}

fn tour(server: Server, has_feed: bool) {
    let get = |key: &str| expect_exit(&server.client(&["get", key], b""), 0);
    let browser = Browser::start();
    open(&browser, &server);
    wait_for(&browser, "No keys here yet");
    assert_eq!(
        browser.run("return document.getElementById('reload') === null"),
        has_feed,
        "without a feed there is a button"
    );
    browser.click("#new");
    browser.type_in("#key", "docs/ada");
    browser.paste_in("#text", r#"{"born": 1815.0, "big": 12345678901234567890}"#);
    browser.type_in("#ttl", "2 hours");
    browser.click("#save");
    shows(&browser, "{\n  \"born\": 1815.0,\n  \"big\": 12345678901234567890\n}");
    wait_for(&browser, "expires in 1 hour");

    // A mistake stands there until it is mended.
    browser.paste_in("#text", "{\n  \"born\": 1.10,\n  \"big\" 2\n}");
    wait_for(&browser, "Line 3, column 9: expected \":\" after the name");
    browser.click("#save");
    browser.paste_in("#text", "{\n  \"born\": 1.10,\n  \"big\": 12345678901234567891\n}");
    browser.picture("data-edit");
    browser.click("#save");
    wait_for(&browser, "version 2");
    assert_eq!(
        get("docs/ada"),
        r#"{"born": 1.10, "big": 12345678901234567891}"#,
        "on one line, as it was, with its digits"
    );
    wait_for(&browser, "expires in 1 hour");

    browser.paste_in("#text", "[1]");
    // Somebody else is faster.
    expect_exit(&server.client(&["put", "docs/ada", "theirs"], b""), 0);
    browser.click("#save");
    browser.wait("both values", "document.getElementById('theirs')?.value === 'theirs' && document.getElementById('mine').value === '[1]'");
    browser.picture("data-conflict");
    browser.click("#conflict button[value=mine]");
    wait_for(&browser, "version 4");
    assert_eq!(get("docs/ada"), "[1]");

    browser.click("#key-menu summary");
    browser.click("#rename");
    browser.type_in("#answer", "docs/lovelace");
    browser.click("#ask-ok");
    browser.wait(
        "the new name",
        "document.getElementById('value-title')?.textContent === 'docs/lovelace'",
    );
    expect_exit(&server.client(&["get", "docs/ada"], b""), 1);
    click_line(&browser, "docs/");
    click_line(&browser, "lovelace");
    browser.wait(
        "its preview and count",
        "document.querySelector('.key .preview')?.innerText === '[1]' && total.innerText.trim() === '1 key'",
    );
    browser.wait("the value", "document.getElementById('text') !== null");
    browser.click("#key-menu summary");
    browser.click("#delete");
    browser.click("#ask-ok");
    wait_for(&browser, "No keys here yet");
    expect_exit(&server.client(&["get", "docs/lovelace"], b""), 1);
    expect_quiet(&browser, &server, if has_feed { "412" } else { "status of" });
    drop(browser);
    server.stop();
}

#[test]
fn what_others_change_is_shown_as_it_happens() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
    let put = |key: &str, value: &str| expect_exit(&server.client(&["put", key, value], b""), 0);
    put("orders/1", "first");
    let browser = Browser::start();
    open(&browser, &server);
    click_line(&browser, "orders/");
    click_line(&browser, "1");
    shows(&browser, "first");
    put("orders/1", "second");
    shows(&browser, "second");
    put("orders/2", "another");
    browser.wait("its line", &format!("{} !== undefined", line("2")));
    browser.picture("data-changes");
    // What somebody types stays.
    browser.type_in("#text", "mine");
    put("orders/1", "third");
    put("orders/3", "later");
    browser.wait("its line", &format!("{} !== undefined", line("3")));
    shows(&browser, "mine");
    browser.click("#cancel");
    shows(&browser, "third");
    expect_exit(&server.client(&["delete", "orders/1"], b""), 0);
    wait_for(&browser, "There is no such key any more.");
    browser.wait("no line", &format!("{} === undefined", line("1")));
    expect_quiet(&browser, &server, "");
    drop(browser);
    server.stop();
}

fn import(browser: &Browser, name: &str, text: &str) {
    transfer::offer(browser, name, text);
    transfer::confirm(browser, "1 entry");
}

/// Numbers came in with the digits that JavaScript has, Windows' line breaks were changed, and what was not saved was gone.
#[test]
fn importing_and_editing_change_nothing_but_what_was_meant() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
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
    browser.wait("the row", &format!("{} !== undefined", line("7")));
    assert_eq!(get("7"), r#"{"name":"Lovelace, Ada","postcode":"01234"}"#);
    transfer::offer(
        &browser,
        "type.ndjson",
        "{\"key\":\"x\",\"value\":\"1\"}\n\n{\"key\":\"y\",\"value\":\"1\",\"content_type\":\"png\"}\n",
    );
    browser.click("#import-ok");
    wait_for(&browser, "Line 3/content_type");
    wait_for(&browser, "Nothing is stored.");

    click_line(&browser, "lines");
    shows(&browser, "a\nb");
    browser.type_in("#text", "a\nc");
    browser.click("#save");
    wait_for(&browser, "version 2");
    assert_eq!(get("lines"), "a\r\nc");
    browser.type_in("#text", "not saved");
    click_line(&browser, "digits");
    wait_for(&browser, "Leave without saving?");
    browser.click("#ask button[value=cancel]");
    shows(&browser, "not saved");
    click_line(&browser, "digits");
    browser.click("#ask-ok");
    wait_for(&browser, "version 1");
    drop_file(&browser, "#value", "other.txt", "from a file");
    browser.click("#ask-ok");
    shows(&browser, "from a file");
    assert_eq!(get("digits"), "from a file");
    drop(browser);
    server.stop();
}

#[test]
fn nothing_stored_becomes_markup_and_a_picture_is_shown() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
    let script = "<img src=x onerror='window.ran = true'><script>window.ran = true</script>";
    expect_exit(&server.client(&["put", script, script], b""), 0);
    // A GIF of one pixel.
    let gif = "R0lGODlhAQABAIAAAAAAAP///yH5BAEAAAAALAAAAAABAAEAAAIBRAA7";
    let items = format!(
        "{{\"key\":\"pixel\",\"value\":\"{gif}\",\"encoding\":\"base64\",\"content_type\":\"image/gif\"}}\n{{\"key\":\"page\",\"value\":\"<script>window.ran = true</script>\",\"content_type\":\"text/html\"}}\n"
    );
    expect_exit(&server.client(&["import", "-"], items.as_bytes()), 0);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/#d=", server.url));
    for name in [script, "page"] {
        click_line(&browser, name);
        browser.wait("the text", "document.getElementById('text')?.value.includes('window.ran')");
    }
    click_line(&browser, "pixel");
    browser.wait("the picture", "document.querySelector('#value img')?.naturalWidth === 1");
    assert_eq!(
        browser.run("return window.ran === undefined"),
        true,
        "something that is stored was run"
    );
    // The value itself, opened by its address.
    browser.open(&format!("{}/kv-store/v1/kv/page/?raw=true", server.url));
    assert_eq!(browser.run("return window.ran === undefined"), true, "a stored page was run");
    drop(browser);
    server.stop();
}
