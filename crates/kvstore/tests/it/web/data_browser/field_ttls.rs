//! Tests that the data browser shows the TTLs of hash fields, and that no action silently loses
//! them.

use serde_json::json;

use super::{
    assert_no_errors_or_external_requests, click_row,
    collections::{KEEP_DOWNLOADS, download, wait_for_cells},
    drop_file, keys, open, row_link,
    transfer::{confirm_import, open_import_dialog},
    undo::HOLD_TIMERS,
    wait_for,
};
use crate::support::{
    chromium::Browser,
    resp_client::{RespClient, start},
    running::{ServerProcess, expect_exit},
};

/// A deadline in Unix milliseconds.
const FUTURE: &str = "4102444800123";

/// Gives the field `a` a TTL.
fn expire(server: &ServerProcess, key: &str) {
    let reply = RespClient::connect(server).query(&format!("HPEXPIREAT {key} {FUTURE} FIELDS 1 a"));
    assert_eq!(reply, "[:1]");
}

/// Stores the hashes `small` and `large`, whose field `a` has a TTL, and the hash `plain`.
fn fill(server: &ServerProcess) {
    let many: String = (0..1_100).map(|number| format!(" f{number} v")).collect();
    RespClient::connect(server)
        .query(&format!("HSET small a 1 b <img>; HSET large a 1 b 2{many}; HSET plain a 1 b 2"));

    expire(server, "small");
    expire(server, "large");
}

#[track_caller]
fn assert_has_ttl(server: &ServerProcess, key: &str) {
    let reply = RespClient::connect(server).query(&format!("HPEXPIRETIME {key} FIELDS 2 a b"));
    assert_eq!(reply, format!("[:{FUTURE} :-1]"), "{key}");
}

fn choose_action(browser: &Browser, selector: &str) {
    browser.click("#key-menu summary");
    browser.click(selector);
}

fn select(browser: &Browser, key: &str) {
    browser.wait(key, &format!("{} !== undefined", row_link(key)));
    browser.run(&format!("{}.closest('.row').querySelector('input').click()", row_link(key)));
}

#[test]
fn ttls_are_shown_and_actions_that_would_lose_them_are_refused() {
    let (server, _dir) = start(&[]);
    fill(&server);
    let browser = Browser::start();
    open(&browser, &server);
    browser.run(KEEP_DOWNLOADS);

    click_row(&browser, "large");
    wait_for_cells(&browser, &["Field", "Value", "Expires"]);
    wait_for(&browser, "1–100 of 1,102");
    browser.click("#next-page");
    wait_for(&browser, "101–200 of 1,102");

    click_row(&browser, "small");
    wait_for_cells(&browser, &["b", "<img>", "never"]);
    browser.wait(
        "the deadline",
        "document.querySelector('#elements time')?.dateTime === '2100-01-01T00:00:00.123Z'",
    );
    assert_eq!(browser.run("return document.getElementById('text')"), json!(null));
    browser.screenshot("data-field-ttls");

    let saved = download(&browser, "[aria-label=Download]");
    assert!(saved.contains(&format!(r#"["a","1","{FUTURE}"]"#)), "{saved}");

    for (action, message) in [
        ("#rename", "can't rename a hash that has field TTLs"),
        ("#duplicate", "can't duplicate a hash that has field TTLs"),
        ("#change-type", "A hash has a fixed media type"),
    ] {
        choose_action(&browser, action);
        wait_for(&browser, message);
    }
    drop_file(&browser, "#value", "new.json", "{}");
    wait_for(&browser, "A hash can't be replaced with a file");

    browser.click("#expiry");
    browser.type_into("#answer", "7 days");
    browser.click("#ask-ok");
    wait_for(&browser, "The key expires in 7 days.");
    assert_has_ttl(&server, "small");
    assert_no_errors_or_external_requests(&browser, &server, "");

    // Without its last TTL, the hash can be edited again.
    RespClient::connect(&server).query("HPERSIST small FIELDS 1 a");
    browser.wait("the editor", "document.getElementById('text')");
}

#[test]
fn ttl_that_is_set_during_an_action_is_not_lost() {
    let (server, _dir) = start(&[]);
    RespClient::connect(&server).query("HSET edited a 1 b 2; HSET renamed a 1 b 2");
    let browser = Browser::start();
    open(&browser, &server);

    click_row(&browser, "renamed");
    browser.wait("the editor", "document.getElementById('text')");
    choose_action(&browser, "#rename");
    browser.type_into("#answer", "other");
    expire(&server, "renamed");
    browser.click("#ask-ok");
    wait_for(&browser, "can't rename a hash that has field TTLs");
    wait_for_cells(&browser, &["b", "2", "never"]);

    click_row(&browser, "edited");
    browser.paste_into("#text", r#"{"a":"new"}"#);
    expire(&server, "edited");
    browser.click("#save");
    browser.wait("the warning", "document.getElementById('theirs')?.value.includes('field TTLs')");

    assert_has_ttl(&server, "renamed");
    assert_has_ttl(&server, "edited");
}

#[test]
fn export_and_import_keep_ttls_and_deletion_warns_that_undo_cannot() {
    let (server, _dir) = start(&[]);
    fill(&server);
    let browser = Browser::start();
    open(&browser, &server);
    browser.run(HOLD_TIMERS);
    browser.run(KEEP_DOWNLOADS);

    browser.click("#list-menu summary");
    browser.click("#export");
    browser.click("input[value=entries]");
    browser.click("#export-ok");
    wait_for(&browser, "because it has field TTLs. Export as NDJSON.");
    browser.click("#list-menu summary");
    browser.click("#export");
    let exported = download(&browser, "#export-ok");

    // Selected keys are read with other requests than a folder.
    for key in ["large", "plain", "small"] {
        select(&browser, key);
    }
    browser.click("#export-selected");
    assert!(download(&browser, "#export-ok") == exported);

    browser.click("#delete-selected");
    browser.click("#ask-ok");
    wait_for(&browser, "or have field TTLs: large, small.");
    super::confirm_again(&browser);
    wait_for(&browser, "3 keys deleted. Undo restores only 1 of them.");
    browser.click(".undo button");
    wait_for(&browser, "1 key restored.");
    assert_eq!(keys(&server), "plain\n");

    let append = json!({ "type": "hash", "replace": true, "elements": [["a", "1", "5"]] });
    let expired = json!({ "key": "expired", "append": append });
    open_import_dialog(&browser, "kvstore.ndjson", &format!("{exported}{expired}\n"));
    wait_for(&browser, "1 entry had expired");
    confirm_import(&browser, "3 entries");
    assert_has_ttl(&server, "small");
    assert_has_ttl(&server, "large");

    assert_eq!(RespClient::connect(&server).query("HLEN large; DEL small large"), ":1102; :2");
    expect_exit(&server.client(&["import", "-"], exported.as_bytes()), 0);
    assert_has_ttl(&server, "small");
    assert_has_ttl(&server, "large");
}
