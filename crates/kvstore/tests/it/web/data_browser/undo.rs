//! Tests undoing deletions in the data browser.

use serde_json::json;

use super::{
    assert_no_errors_or_external_requests, click_row, import, import_items, keys, open, row_link,
    wait_for, wait_for_two_hours,
};
use crate::support::{
    chromium::Browser,
    running::{ServerProcess, expect_exit},
};

/// A script that suspends ten-second timers until the test fires them, because a busy machine may
/// take longer than that to click the undo button.
pub(super) const HOLD_TIMERS: &str = "window.held = []; const { setTimeout: later } = window;
    window.setTimeout = (call, ms) => (ms === 10_000 ? window.held.push(call) : later(call, ms))";

pub(super) fn delete_folder(browser: &Browser) {
    browser.click("#list-menu summary");
    browser.click("#delete-range");
}

#[test]
fn undo_restores_bytes_types_and_expiry_but_keeps_newer_values() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let get = |key: &str| server.client(&["get", key], b"").stdout;
    let items = [
        json!({ "key": "a/bytes", "value": "/wA=", "encoding": "base64", "content_type": "image/png", "ttl": 7200 }),
        json!({ "key": "a/text", "value": "one\r\ntwo" }),
        json!({ "key": "a/taken", "value": "old" }),
    ];
    import_items(&server, &items);
    let documents = [
        ("a/document", " {\"n\": 1.10, \"id\": 12345678901234567890}\n"),
        ("a/string", "\"\\u00e9\\/\""),
    ];
    for (key, document) in documents {
        expect_exit(
            &server.client(&["put", key, document, "--content-type", "application/json"], b""),
            0,
        );
    }
    let browser = Browser::start();
    open(&browser, &server);
    browser.run(HOLD_TIMERS);
    click_row(&browser, "a/");
    browser.wait("the folder", &format!("{} !== undefined", row_link("text")));
    delete_folder(&browser);
    wait_for(&browser, "You can undo it for ten seconds.");
    browser.click("#ask-ok");
    wait_for(&browser, "5 keys deleted.");
    assert_eq!(keys(&server), "");
    browser.screenshot("data-undo");
    expect_exit(&server.client(&["put", "a/taken", "newer"], b""), 0);
    browser.click(".undo button");
    wait_for(&browser, "4 keys restored. 1 key had been written again and kept the newer value.");
    for (key, document) in documents {
        assert_eq!(get(key), document.as_bytes(), "{key}");
    }
    assert_eq!(
        [get("a/bytes"), get("a/text"), get("a/taken")],
        [&b"\xff\0"[..], b"one\r\ntwo", b"newer"]
    );

    let delete_key = || {
        click_row(&browser, "bytes");
        wait_for(&browser, "image/png");
        wait_for_two_hours(&browser);
        browser.click("#key-menu summary");
        browser.click("#delete");
        browser.click("#ask-ok");
        browser.wait(
            "the undo button",
            &format!("document.querySelector('.undo') && {} === undefined", row_link("bytes")),
        );
    };
    delete_key();
    browser.run(
        "document.body.dispatchEvent(new KeyboardEvent('keydown', { key: 'z', ctrlKey: true, \
         bubbles: true }))",
    );
    wait_for(&browser, "1 key restored.");
    delete_key();
    browser.run("window.held.forEach((call) => call())");
    browser
        .wait("the undo button to disappear after ten seconds", "!document.querySelector('.undo')");
    expect_exit(&server.client(&["get", "a/bytes"], b""), 1);
    assert_no_errors_or_external_requests(&browser, &server, "412");
    drop(browser);
    server.stop();
}

/// Matching a large JSON string with a regular expression can overflow the stack.
#[test]
fn large_value_with_many_escapes_is_saved_for_undo() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = Browser::start();
    open(&browser, &server);
    let is_kept =
        "return Promise.all(['json', 'stored'].map((name) => import(`/kv-store/assets/admin/${name}.js`))).then(([json, stored]) => {
        const item = JSON.stringify({ key: '日', value: 'a\\n'.repeat(8e6) });
        return json.isJson(item) && json.object(stored.itemMembers(stored.parseEntry(item))) === item;
    })";
    assert_eq!(browser.run(is_kept), true);
    drop(browser);
    server.stop();
}

#[test]
fn deletion_above_the_undo_limit_warns_in_advance() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    import(&server, (0..10_001).map(|number| number.to_string()));
    let browser = Browser::start();
    open(&browser, &server);
    delete_folder(&browser);
    wait_for(&browser, "This can't be undone.");
    browser.type_into("#answer", "delete");
    browser.click("#ask-ok");
    wait_for(&browser, "10,001 keys deleted.");
    assert_eq!(browser.run("return document.querySelector('.undo') === null"), true);
    assert_eq!(keys(&server), "");
    drop(browser);
    server.stop();
}
