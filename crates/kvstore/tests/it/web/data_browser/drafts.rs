//! Tests that the editor loses nothing that was typed or saved, in whichever order responses arrive.

use serde_json::json;

use super::{click_row, drop_file, import_items, keys, network::Network, wait_for};
use crate::support::{
    chromium::Browser,
    resp_client::start,
    running::{ServerProcess, eventually, expect_exit},
};

/// WebDriver's key codes for Ctrl+S, Ctrl+End and Escape.
const SAVE: &str = "\u{e009}s\u{e000}";
const END: &str = "\u{e009}\u{e010}\u{e000}";
const ESCAPE: &str = "\u{e00c}";

pub(super) fn put(server: &ServerProcess, key: &str, value: &str) {
    expect_exit(&server.client(&["put", key, value], b""), 0);
}

pub(super) fn get(server: &ServerProcess, key: &str) -> String {
    expect_exit(&server.client(&["get", key], b""), 0)
}

/// Opens the page with a URL fragment such as `k=note`, and waits for its key list.
pub(super) fn open_at(server: &ServerProcess, place: &str) -> Browser {
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/#{place}", server.url));
    browser.wait("the list", "document.querySelector('#list .row, .welcome')");
    browser
}

pub(super) fn choose_action(browser: &Browser, selector: &str) {
    browser.click("#key-menu summary");
    browser.click(selector);
}

#[track_caller]
pub(super) fn wait_for_field(browser: &Browser, id: &str, text: &str) {
    browser.wait(text, &format!("document.getElementById({id:?})?.value === {}", json!(text)));
}

/// Stores the key `note`, and puts the caret at the end of its value.
fn edit_note(server: &ServerProcess) -> Browser {
    put(server, "note", "start.");
    let browser = open_at(server, "k=note");
    wait_for_field(&browser, "text", "start.");
    browser.click("#text");
    browser.press(END);
    browser
}

#[track_caller]
fn wait_until_saved(browser: &Browser) {
    browser.wait("the end of the save", "!document.querySelector('#save, dialog')");
}

#[test]
fn text_that_is_typed_during_a_save_or_the_next_read_is_kept() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    let network = Network::intercept(&browser);

    network.hold("^PUT");
    browser.press(&format!(" FIRST.{SAVE}"));
    network.wait_until_held();
    browser.press(" second.");
    network.restore();
    wait_for(&browser, "version 2");
    wait_for_field(&browser, "text", "start. FIRST. second.");

    network.hold("^GET.*raw=true");
    browser.press(SAVE);
    wait_until_saved(&browser);
    browser.press(" third.");
    network.restore();
    browser.press(SAVE);
    wait_for(&browser, "version 4");
    assert_eq!(get(&server, "note"), "start. FIRST. second. third.");
}

#[test]
fn typing_through_saves_with_latency_keeps_every_edit_and_the_ttl_and_type() {
    let (server, _dir) = start(&[]);
    let note = json!({ "key": "note", "value": "start.", "content_type": "text/x-a", "ttl": 9000 });
    import_items(&server, &[note]);
    let browser = open_at(&server, "k=note");
    wait_for_field(&browser, "text", "start.");
    Network::intercept(&browser).set_latency(100);

    browser.click("#text");
    browser.press(END);
    for number in 1..=12 {
        browser.press(&format!(" {number}.{SAVE}"));
    }
    wait_until_saved(&browser);

    assert_eq!(get(&server, "note"), "start. 1. 2. 3. 4. 5. 6. 7. 8. 9. 10. 11. 12.");
    let entry = server.http_get("/kv-store/v1/kv/note/");
    assert!(entry.contains("text/x-a") && entry.contains("expires_at"), "{entry}");
}

#[test]
fn edit_that_begins_while_another_write_is_being_read_gets_a_conflict() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    let network = Network::intercept(&browser);

    network.hold("^GET.*raw=true");
    put(&server, "note", "theirs");
    // The list reads the value too, for its preview.
    browser.wait("both reads", "network.held.length >= 2");
    browser.press(" mine");
    network.restore();
    browser.wait("the preview", "document.querySelector('.key .preview').innerText === 'theirs'");
    browser.press(SAVE);

    wait_for_field(&browser, "theirs", "theirs");
    wait_for_field(&browser, "mine", "start. mine");
    assert_eq!(get(&server, "note"), "theirs");
}

#[test]
fn merge_in_the_conflict_dialog_is_kept() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    browser.press(" mine");
    put(&server, "note", "theirs");

    browser.press(SAVE);
    browser.type_into("#mine", "merged");
    browser.click("#conflict [value=cancel]");
    wait_for_field(&browser, "text", "merged");

    browser.click("#save");
    browser.type_into("#mine", "merged again");
    browser.press(ESCAPE);
    browser.wait("the dialog to close", "!document.querySelector('dialog')");
    wait_for_field(&browser, "text", "merged again");
    assert_eq!(get(&server, "note"), "theirs");
}

#[test]
fn overwriting_keeps_the_media_type_that_another_client_has_set() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    browser.press(" mine");
    import_items(&server, &[json!({ "key": "note", "value": "x", "content_type": "text/x-new" })]);

    browser.press(SAVE);
    wait_for(&browser, "text/x-new, which overwriting keeps");
    browser.click("#conflict [value=mine]:enabled");
    wait_until_saved(&browser);
    let entry = server.http_get("/kv-store/v1/kv/note/");
    assert!(entry.contains("start. mine") && entry.contains("text/x-new"), "{entry}");
}

#[test]
fn merge_after_leaving_the_key_returns_to_its_editor() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    let network = Network::intercept(&browser);
    browser.press(" mine");
    put(&server, "note", "theirs");

    network.hold("^PUT");
    browser.press(SAVE);
    network.wait_until_held();
    browser.click("#close");
    browser.click("#ask-ok");
    browser.wait("the panel to close", "!document.getElementById('text')");
    network.restore();

    browser.type_into("#mine", "merged");
    browser.click("#conflict [value=cancel]");
    wait_for_field(&browser, "text", "merged");
}

#[test]
fn typing_continues_after_a_click_on_save() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    browser.press(" one");
    browser.click("#save");
    browser.press(" two");
    wait_for_field(&browser, "text", "start. one two");
}

#[test]
fn repeated_save_conflicts_if_its_value_has_been_replaced() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    let network = Network::intercept(&browser);

    network.drop_after("^PUT", 0);
    browser.press(&format!(" mine{SAVE}"));
    wait_for(&browser, "Save again to make sure.");
    network.restore();
    put(&server, "note", "theirs");

    browser.press(SAVE);
    wait_for_field(&browser, "theirs", "theirs");
    browser.click("#conflict [value=cancel]");
    wait_for(&browser, "Not saved yet");
    wait_for_field(&browser, "text", "start. mine");
}

#[test]
fn double_click_on_save_or_create_writes_once() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    let network = Network::intercept(&browser);
    let click_twice = || {
        network.hold("^PUT");
        browser.click("#save");
        network.wait_until_held();
        browser.click("#save");
        network.restore();
        wait_until_saved(&browser);
    };

    browser.press(" more");
    click_twice();
    assert_eq!(network.count("^PUT"), 1);

    browser.click("#new");
    browser.type_into("#key", "new");
    click_twice();
    assert_eq!(network.count("^PUT"), 2);
}

#[test]
fn edit_that_begins_while_the_expiry_is_set_is_saved_without_a_conflict() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    let network = Network::intercept(&browser);

    network.hold("^(PATCH|GET.*raw=true)");
    browser.click("#expiry");
    browser.type_into("#answer", "7 days");
    browser.click("#ask-ok");
    network.wait_until_held();
    browser.type_into("#text", "edited");
    network.restore();
    wait_for(&browser, "The key expires in 7 days.");

    browser.press(SAVE);
    wait_for(&browser, "version 3");
    assert_eq!(get(&server, "note"), "edited");
}

#[test]
fn key_with_an_unsaved_edit_is_not_renamed_or_replaced() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    browser.press(" more");
    let expect_refusal = || {
        wait_for(&browser, "Save or discard the edit first.");
        browser.click("#message button");
    };

    for action in ["#rename", "#duplicate", "#change-type", "#delete"] {
        choose_action(&browser, action);
        expect_refusal();
    }
    drop_file(&browser, "#value", "other.txt", "from a file");
    expect_refusal();

    wait_for_field(&browser, "text", "start. more");
    assert_eq!(keys(&server), "note\n");
}

#[test]
fn rename_keeps_a_rejected_name_and_a_ttl_that_was_set_meanwhile() {
    let (server, _dir) = start(&[]);
    put(&server, "taken", "other");
    let browser = edit_note(&server);

    choose_action(&browser, "#rename");
    browser.type_into("#answer", "taken");
    browser.click("#ask-ok");
    wait_for(&browser, "already exists");
    wait_for_field(&browser, "answer", "taken");

    import_items(&server, &[json!({ "key": "note", "value": "newer", "ttl": 9000 })]);
    browser.type_into("#answer", "free");
    browser.click("#ask-ok");
    browser.wait("the new name", "document.getElementById('value-title').innerText === 'free'");
    assert!(server.http_get("/kv-store/v1/kv/free/").contains("expires_at"));
}

#[test]
fn new_key_is_saved_with_the_keyboard_and_typing_continues_in_its_editor() {
    let (server, _dir) = start(&[]);
    let browser = open_at(&server, "new");
    let network = Network::intercept(&browser);
    browser.type_into("#key", "note");

    network.hold("^PUT");
    browser.type_into("#text", &format!("one{SAVE}"));
    network.wait_until_held();
    browser.press(" two");
    network.restore();
    wait_for(&browser, "version 1");

    browser.press(&format!(" three{SAVE}"));
    wait_for(&browser, "version 2");
    assert_eq!(get(&server, "note"), "one two three");
}

#[test]
fn new_key_accepts_the_type_that_it_suggests() {
    let (server, _dir) = start(&[]);
    let browser = open_at(&server, "new");
    let hint = browser.run("return document.getElementById('type').placeholder.split(' ').at(-1)");

    browser.type_into("#key", "note");
    browser.type_into("#type", hint.as_str().expect("a hint"));
    browser.click("#save");
    wait_for(&browser, "version 1");
}

#[test]
fn lone_surrogate_is_refused() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);

    browser.run(
        "const area = document.getElementById('text');
         area.value += '\\ud83c';
         area.dispatchEvent(new Event('input'))",
    );
    browser.click("#save");
    browser.wait("the error", "document.getElementById('message').innerText.includes('surrogate')");
    assert_eq!(get(&server, "note"), "start.");
}

#[test]
fn staying_with_an_unsaved_edit_keeps_the_history() {
    let (server, _dir) = start(&[]);
    for key in ["a", "b", "c"] {
        put(&server, key, key);
    }
    let browser = open_at(&server, "k=a");
    for key in ["b", "c"] {
        click_row(&browser, key);
        wait_for_field(&browser, "text", key);
    }
    browser.type_into("#text", "edited");

    browser.run("history.back()");
    browser.click("#ask [value=cancel]");
    browser.wait("the address of the key", "location.hash === '#k=c'");
    wait_for_field(&browser, "text", "edited");

    browser.run("history.back()");
    browser.click("#ask-ok");
    wait_for_field(&browser, "text", "b");
}

#[test]
fn sorting_the_list_keeps_the_edit_and_its_protection() {
    let (server, _dir) = start(&[]);
    let browser = edit_note(&server);
    browser.press(" more");

    browser.click("#order [value=reverse]");
    browser.wait("the order", "location.hash.includes('o=reverse')");
    browser.click("#close");
    browser.click("#ask [value=cancel]");

    browser.click("#save");
    eventually("the edit is saved", || get(&server, "note") == "start. more");
}
