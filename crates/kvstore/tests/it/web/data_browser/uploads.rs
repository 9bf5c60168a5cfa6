//! Tests storing files as values in the data browser.

use serde_json::{Value, json};

use super::{
    drafts::{get, open_at, put},
    wait_for,
};
use crate::support::{chromium::Browser, resp_client::start};

/// Drops files onto the list and stores them. Each file is an array of its name, type and text.
fn upload(browser: &Browser, files: &Value) {
    browser.run(&format!(
        "const dataTransfer = new DataTransfer();
         for (const [name, type, text] of {files}) dataTransfer.items.add(new File([text], name, {{ type }}));
         document.getElementById('list').dispatchEvent(new DragEvent('drop', {{ dataTransfer, bubbles: true }}))"
    ));
    browser.click("#ask-ok");
}

#[test]
fn upload_continues_after_a_file_whose_key_exists() {
    let (server, _dir) = start(&[]);
    put(&server, "b", "old");
    let browser = open_at(&server, "");

    upload(&browser, &json!([["a", "", "1"], ["b", "", "2"], ["c", "", "3"]]));

    wait_for(&browser, "2 of 3 files stored. The key b already exists.");
    assert_eq!(["a", "b", "c"].map(|key| get(&server, key)), ["1", "old", "3"]);
}

#[test]
fn json_file_with_a_byte_order_mark_is_stored_unchanged() {
    let (server, _dir) = start(&[]);
    let browser = open_at(&server, "");

    upload(&browser, &json!([["a.json", "application/json", "\u{feff}{}"]]));

    wait_for(&browser, "Stored.");
    assert_eq!(get(&server, "a.json"), "\u{feff}{}");
}
