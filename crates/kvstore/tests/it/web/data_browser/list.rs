//! Tests the contents of the key list: counts and percentages, sort orders, previews, thumbnails
//! and the phone layout.

use serde_json::json;

use super::{
    assert_no_errors_or_external_requests, click_row, import, import_items, open, row_link,
    wait_for,
};
use crate::support::{
    backend::{Backend, test_each_backend},
    chromium::Browser,
    running::{ServerProcess, expect_exit},
};

test_each_backend!(counts_are_exact_show_percentages_and_update_live);

/// A one-pixel GIF, encoded in base64.
const GIF: &str = "R0lGODlhAQABAIAAAAAAAP///yH5BAEAAAAALAAAAAABAAEAAAIBRAA7";

#[track_caller]
pub(super) fn wait_for_row(browser: &Browser, name: &str, text: &str) {
    browser.wait(
        text,
        &format!(
            "{}?.closest('.row').innerText.replace(/\\s+/g, ' ').includes({text:?})",
            row_link(name)
        ),
    );
}

#[track_caller]
fn wait_for_first_keys(browser: &Browser, names: &[&str]) {
    let shown = format!(
        "[...document.querySelectorAll('#list .key a')].slice(0, {}).map((link) => \
         link.textContent)",
        names.len()
    );
    browser.wait(&names.join(" "), &format!("{shown}.join() === {:?}", names.join(",")));
}

/// Counts above 1,000 must be exact, not "1,000+ keys", and must update without a reload.
fn counts_are_exact_show_percentages_and_update_live(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    import(
        &server,
        (0..12_000)
            .map(|number| format!("big/{number}"))
            .chain((0..3000).map(|number| format!("small/{number}"))),
    );
    let browser = Browser::start();
    open(&browser, &server);
    wait_for_row(&browser, "big/", "folder 12,000 keys");
    wait_for_row(&browser, "small/", "3,000 keys");
    // Shares are measured in bytes, so they change even if the number of keys does not.
    import_items(&server, &[json!({ "key": "small/0", "value": "x".repeat(840_000) })]);
    wait_for_row(&browser, "small/", "80% 886 KiB");
    wait_for_row(&browser, "big/", "20% 224 KiB");
    browser.screenshot("data-shares");
    import(&server, ["small/new".to_owned()]);
    wait_for_row(&browser, "small/", "3,001 keys");
    wait_for(&browser, "15,001 keys");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn list_can_be_reversed_and_sorted_by_time() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let put = |key: &str| expect_exit(&server.client(&["put", key, "again"], b""), 0);
    import(&server, (0..450).map(|number| format!("jobs/{number:03}")));
    put("jobs/007");
    let browser = Browser::start();
    open(&browser, &server);
    click_row(&browser, "jobs/");
    browser.click("#order option[value=reverse]");
    wait_for_first_keys(&browser, &["449", "448"]);
    put("jobs/450");
    wait_for_first_keys(&browser, &["450", "449"]);
    browser.click("#order option[value=newest]");
    wait_for_first_keys(&browser, &["450", "007"]);
    put("jobs/100");
    wait_for_first_keys(&browser, &["100", "450", "007"]);
    assert_eq!(
        browser.run("return document.getElementById('list').ariaRowCount"),
        "452",
        "expected one row per key plus the header row"
    );
    browser.open_tab(browser.run("return location.href").as_str().expect("a link"));
    wait_for_first_keys(&browser, &["100", "450", "007"]);
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

/// The list must not send a separate request for each row's value.
#[test]
fn values_load_with_their_page_and_images_are_detected_by_content() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let items = [
        json!({ "key": "document", "value": { "a": 1 } }),
        json!({ "key": "large", "value": "x".repeat(70_000), "content_type": "text/plain" }),
        json!({ "key": "number", "value": 17 }),
        json!({ "key": "pixel", "value": GIF, "encoding": "base64" }),
        json!({ "key": "raw", "value": "AAEC", "encoding": "base64" }),
    ];
    import_items(&server, &items);
    import(&server, (0..30).map(|number| format!("text {number:02}")));
    let browser = Browser::start();
    open(&browser, &server);
    wait_for_row(&browser, "text 09", "of text 09 10 B");
    wait_for_row(&browser, "large", "text/plain 68 KiB");
    browser.wait("a thumbnail", "document.querySelector('#list .sign img')?.naturalWidth === 1");
    let kinds = browser.run(
        "return [...document.querySelectorAll('#list .key .sign')].slice(0, 6).map((sign) => \
         sign.dataset.kind)",
    );
    assert_eq!(kinds, json!(["json", "text", "number", "picture", "bytes", "text"]));
    let single_key_requests: Vec<_> =
        browser.requests().into_iter().filter(|url| url.contains("?key=")).collect();
    assert_eq!(
        single_key_requests,
        [format!("{}/kv-store/v1/kv/?key=pixel&raw=true", server.url)],
        "only the thumbnail may be requested separately"
    );
    click_row(&browser, "pixel");
    browser.wait("the picture", "document.querySelector('#value img')?.naturalWidth === 1");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn phone_layout_shows_values_and_allows_selection_without_a_mouse() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    import(&server, ["one", "two", "folder/1"].map(str::to_owned));
    let browser = Browser::start();
    browser.resize(390, 800);
    open(&browser, &server);
    wait_for_row(&browser, "one", "of one");
    wait_for_row(&browser, "folder/", "1 key 51% 19 B");
    let is_below =
        "const [name, value] = ['.name', '.type'].map((cell) => document.querySelector(`.key ${cell}`).getBoundingClientRect());
        return document.querySelector('.key .preview').offsetWidth > 100 && value.top >= name.bottom - 1 && value.left === name.left";
    assert_eq!(browser.run(is_below), true, "the value is below its key");
    assert_eq!(
        browser.run("return getComputedStyle(document.querySelector('.check input')).opacity"),
        "1"
    );
    browser.click("[aria-label='Select one']");
    browser.click("[aria-label='Select two']");
    wait_for(&browser, "2 keys selected");
    assert_eq!(browser.run("return document.documentElement.scrollWidth <= innerWidth"), true);
    browser.screenshot("data-phone");
    drop(browser);
    server.stop();
}

/// Checks the non-text contrast requirement of WCAG 2.2, success criterion 1.4.11.
#[test]
fn input_borders_have_a_contrast_ratio_of_at_least_three() {
    const CONTRAST: &str = "
        const luminance = (color) => color.match(/\\d+/g).slice(0, 3).map((part) => ((part / 255 + 0.055) / 1.055) ** 2.4)
          .reduce((sum, part, at) => sum + part * [0.2126, 0.7152, 0.0722][at], 0.05);
        const { borderTopColor, backgroundColor } = getComputedStyle(document.getElementById('search'));
        const [dark, light] = [borderTopColor, backgroundColor].map(luminance).sort((one, other) => one - other);
        return light / dark";
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = Browser::start();
    open(&browser, &server);
    wait_for(&browser, "No keys here yet");
    for scheme in ["light", "dark"] {
        browser.set_color_scheme(scheme);
        let contrast = browser.run(CONTRAST).as_f64().expect("a number");
        assert!(contrast >= 3.0, "{scheme}: {contrast}");
    }
    drop(browser);
    server.stop();
}
