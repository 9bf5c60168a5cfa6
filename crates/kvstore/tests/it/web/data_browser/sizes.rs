//! Tests that each page says what its sizes include, because they differ for the same key.

use serde_json::json;

use super::{
    assert_no_errors_or_external_requests, click_row, import_items, list::wait_for_row, open,
    overview::wait_in, wait_for,
};
use crate::support::{chromium::Browser, resp_client::RespClient, running::ServerProcess};

#[test]
fn each_size_says_what_it_includes() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &["--redis-listen", "127.0.0.1:0"]);
    import_items(&server, &[json!({ "key": "name", "value": "Ada" })]);
    let many = " x".repeat(1_000);
    RespClient::connect(&server).query(&format!("RPUSH short a b c; RPUSH long{many}"));

    let browser = Browser::start();
    open(&browser, &server);
    wait_for_row(&browser, "name", "3 B");
    wait_for(&browser, "A key's size excludes its name. A folder's size includes key names.");
    for (key, size) in [
        ("name", "3 B without the key name"),
        ("short", "37 B as JSON, without the key name"),
        ("long", "1000 B of elements, without the key name"),
    ] {
        click_row(&browser, key);
        wait_in(&browser, "#value-size", size);
    }

    browser.click("#overview-link");
    for row in ["name string 7 B", "short list 8 B", "long list 1004 B"] {
        wait_in(&browser, "#largest", row);
    }
    wait_in(&browser, "#largest", "Each size includes the key's name and its value.");
    wait_in(&browser, "#space", "Sizes include key names");

    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}
