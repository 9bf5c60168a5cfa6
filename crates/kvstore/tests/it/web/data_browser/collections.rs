//! Tests that the data browser shows collections. The entry under the key of a paged collection
//! (its head) contains no elements, so no action may treat that entry as the collection's value.

use serde_json::{Value, json};

use super::{
    assert_no_errors_or_external_requests, click_row, import_items, keys,
    list::wait_for_row,
    open, row_link,
    transfer::{confirm_import, open_import_dialog},
    undo::HOLD_TIMERS,
    wait_for,
};
use crate::support::{
    chromium::Browser,
    resp_client::RespClient,
    running::{ServerProcess, expect_exit},
};

/// A script that keeps each download in `window.saved` instead of writing a file.
pub(super) const KEEP_DOWNLOADS: &str =
    "URL.createObjectURL = (blob) => { window.saved = blob; return ''; };
    HTMLAnchorElement.prototype.click = function () { if (!this.download) location = this.href; }";

fn append(key: &str, kind: &str, elements: &Value) -> Value {
    json!({ "key": key, "append": { "type": kind, "elements": elements } })
}

fn jobs(count: usize) -> Value {
    (0..count).map(|number| format!("job {number}")).collect()
}

/// Waits until the table has a row with these cells.
#[track_caller]
pub(super) fn wait_for_cells(browser: &Browser, cells: &[&str]) {
    let wanted = json!(cells.join("|"));
    browser.wait(
        &format!("the row {wanted}"),
        &format!(
            "[...document.querySelectorAll('#elements tr')].some((row) => [...row.cells]
                .map((cell) => cell.textContent.trim()).join('|') === {wanted})"
        ),
    );
}

/// Clicks a button and returns the text of the file that the page saves.
pub(super) fn download(browser: &Browser, selector: &str) -> String {
    browser.run("window.saved = null");
    browser.click(selector);
    browser.wait("the download", "window.saved");
    browser.run("return window.saved.text()").as_str().expect("a string").to_owned()
}

#[test]
fn collections_are_shown_in_pages_and_update_live() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let members = json!(["<img src=x>", "a\u{10FE00}\u{10FEFF}", "x".repeat(5000)]);
    import_items(
        &server,
        &[
            append("jobs", "list", &jobs(150)),
            append("tags", "set", &members),
            append("scores", "zset", &json!([["ada", "1.5"]])),
            append("events", "stream", &json!([["5-1", "state", "done"]])),
        ],
    );
    let browser = Browser::start();
    open(&browser, &server);
    wait_for_row(&browser, "jobs", "list 150 elements");
    click_row(&browser, "jobs");
    wait_for_cells(&browser, &["99", "job 99"]);
    browser.click("#next-page");
    wait_for_cells(&browser, &["149", "job 149"]);
    import_items(&server, &[append("jobs", "list", &json!(["late"]))]);
    wait_for_cells(&browser, &["150", "late"]);
    wait_for_row(&browser, "jobs", "list 151 elements");
    browser.click("#previous-page");
    wait_for(&browser, "1–100 of 151");
    browser.click("#direction option[value=reverse]");
    wait_for_cells(&browser, &["150", "late"]);
    browser.click("#next-page");
    wait_for_cells(&browser, &["0", "job 0"]);
    browser.click("#first-page");
    wait_for_cells(&browser, &["150", "late"]);

    click_row(&browser, "tags");
    wait_for_cells(&browser, &["<img src=x>"]);
    wait_for_cells(&browser, &["a\\x00\\xff"]);
    wait_for_cells(&browser, &[&format!("{}… Show more", "x".repeat(120))]);
    click_row(&browser, "scores");
    wait_for_cells(&browser, &["ada", "1.5"]);
    click_row(&browser, "events");
    wait_for_cells(&browser, &["5-1", "statedone"]);
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn actions_keep_all_elements_of_a_paged_collection_or_say_that_they_cannot() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    // The browser needs two requests to read the long list.
    import_items(
        &server,
        &[append("long", "list", &jobs(1001)), append("short", "list", &jobs(2))],
    );
    let browser = Browser::start();
    open(&browser, &server);
    browser.run(HOLD_TIMERS);
    browser.run(KEEP_DOWNLOADS);
    // The size is that of the elements, because the head has only about 100 bytes.
    wait_for_row(&browser, "long", " KiB");
    click_row(&browser, "long");
    browser.click("#key-menu summary");
    browser.click("#rename");
    wait_for(&browser, "Use the Redis command RENAME.");
    browser.click("#list-menu summary");
    browser.click("#export");
    let exported = download(&browser, "#export-ok");

    browser.click("#list-menu summary");
    browser.click("#delete-range");
    browser.click("#ask-ok");
    wait_for(&browser, "Delete 1 collection without undo?");
    super::confirm_again(&browser);
    wait_for(&browser, "2 keys deleted. Undo restores only 1 of them.");
    browser.click(".undo button");
    browser.wait("the undo", &format!("{} && !{}", row_link("short"), row_link("long")));
    assert_eq!(keys(&server), "short\n");

    let assert_complete = || {
        open(&browser, &server);
        browser.run(KEEP_DOWNLOADS);
        for (key, length) in [("long", 1001), ("short", 2)] {
            click_row(&browser, key);
            wait_for(&browser, &format!("1–{} of", usize::min(length, 100)));
            let saved = download(&browser, "[aria-label=Download]");
            let saved: Value = serde_json::from_str(&saved).expect("JSON");
            assert_eq!(saved, json!({ "length": length, "elements": jobs(length) }));
        }
    };
    open_import_dialog(&browser, "kvstore.ndjson", &exported);
    confirm_import(&browser, "2 entries");
    assert_complete();
    expect_exit(&server.client(&["delete", "long"], b""), 0);
    expect_exit(&server.client(&["import", "-"], exported.as_bytes()), 0);
    assert_complete();
    drop(browser);
    server.stop();
}

#[test]
fn export_and_import_keep_long_redis_names() {
    let [(source, _dir), (target, _target_dir)] =
        [(); 2].map(|()| crate::support::resp_client::start(&[]));
    let [list, string] = ["l", "s"].map(|letter| letter.repeat(300));
    RespClient::connect(&source)
        .query(&format!("SET {string} v; RPUSH {list}{}", " job".repeat(200)));
    let browser = Browser::start();
    open(&browser, &source);
    browser.run(KEEP_DOWNLOADS);
    browser.click("#list-menu summary");
    browser.click("#export");
    let exported = download(&browser, "#export-ok");
    open(&browser, &target);
    open_import_dialog(&browser, "kvstore.ndjson", &exported);
    confirm_import(&browser, "2 entries");
    assert_eq!(RespClient::connect(&target).query("KEYS *"), format!("[{list} {string}]"));
}

#[test]
fn large_hash_is_a_table_that_follows_its_writes() {
    let (server, _dir) = crate::support::resp_client::start(&[]);
    let mut redis = RespClient::connect(&server);
    // Only the JSON form of the second hash is too large to be loaded without a request.
    let hashes = [("medium", 20), ("large", 600)];
    for (key, value_bytes) in hashes {
        let value = "v".repeat(value_bytes);
        let fields: String = (0..2_000).map(|number| format!(" f{number} {value}")).collect();
        redis.query(&format!("HSET {key}{fields}"));
    }
    let browser = Browser::start();
    open(&browser, &server);

    for (key, _) in hashes {
        click_row(&browser, key);
        wait_for(&browser, "1–100 of 2,000");
        redis.query(&format!("HSET {key} added 1"));
        wait_for(&browser, "1–100 of 2,001");
        wait_for(&browser, "2,001 fields");
    }
}

#[test]
fn large_value_stays_open_when_it_changes() {
    let (server, _dir) = crate::support::resp_client::start(&[]);
    let put = |first: &str| {
        let value = format!("{first}{}", "x".repeat(1 << 20));
        import_items(&server, &[json!({ "key": "large", "value": value })]);
    };
    put("a");
    let browser = Browser::start();
    open(&browser, &server);
    click_row(&browser, "large");
    wait_for(&browser, "The value is large.");
    browser.click("#value .empty button");
    browser.wait("the value", "document.getElementById('text')?.value[0] === 'a'");

    put("b");
    browser.wait("the new value", "document.getElementById('text')?.value[0] === 'b'");
}
