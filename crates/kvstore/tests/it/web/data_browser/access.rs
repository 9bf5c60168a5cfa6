//! Tests how the data browser adapts its folders and controls to a token's permissions, and tests
//! the links and code snippets that it generates.

use serde_json::json;

use super::{assert_no_errors_or_external_requests, click_row, row_link, wait_for};
use crate::{
    support::{
        chromium::Browser,
        running::{ServerProcess, expect_exit},
    },
    web::browser::run_example,
};

pub(super) const ROOT_TOKEN: &str = "s3cret";

pub(super) fn log_in(browser: &Browser, token: &str) {
    browser.paste_into("#token", token);
    browser.click("#login button");
}

/// Opens the page in a new tab and logs in with a new token that has these grants.
pub(super) fn open_as(
    browser: &Browser,
    server: &ServerProcess,
    name: &str,
    grants: &serde_json::Value,
) {
    browser.open_tab(&format!("{}/kv-store/admin/", server.url));
    log_in(browser, &create_token(browser, name, grants));
}

fn create_token(browser: &Browser, name: &str, grants: &serde_json::Value) -> String {
    let request = json!({
        "method": "POST", "headers": { "Authorization": format!("Bearer {ROOT_TOKEN}"), "Content-Type": "application/json" },
        "body": json!({ "name": name, "grants": grants }).to_string(),
    });
    let token = browser.run(&format!(
        "return fetch('../v1/tokens/', {request}).then((answer) => answer.json()).then(({{ token \
         }}) => token)"
    ));
    token.as_str().expect("a token").to_owned()
}

/// Returns the IDs of the visible controls that modify data.
fn controls(browser: &Browser) -> serde_json::Value {
    browser.run(
        "return ['new', 'upload', 'import', 'delete-range', 'edit', 'expiry', 'rename', 'duplicate', 'delete', 'tokens-link']
           .filter((id) => document.getElementById(id)?.hidden === false)",
    )
}

/// With a token that is limited to a prefix, the page must open at that prefix instead of showing
/// an error. A read-only user must not be offered edits that would fail only when they are saved.
#[test]
fn token_opens_its_prefix_and_sees_only_permitted_controls() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    for key in ["team/plan", "team/ada/todo", "public/news", "private"] {
        expect_exit(&server.client(&["put", key, key, "--token", ROOT_TOKEN], b""), 0);
    }
    let browser = Browser::start();
    let wait_for_value = |value: &str| {
        browser.wait(value, &format!("document.getElementById('text')?.value === {value:?}"))
    };

    open_as(
        &browser,
        &server,
        "reader",
        &json!([{ "rights": ["read"], "prefixes": ["team/", "public/", "team/ada/"] }]),
    );
    wait_for(&browser, "This token can read only these folders.");
    assert_eq!(
        browser.run(
            "return [...document.querySelectorAll('#list .name a')].map((link) => \
             link.textContent)"
        ),
        json!(["public/", "team/"])
    );
    click_row(&browser, "team/");
    click_row(&browser, "plan");
    wait_for_value("team/plan");
    assert_eq!(controls(&browser), json!([]));
    assert_eq!(
        browser.run(
            "return document.getElementById('text').readOnly && document.querySelector('#account \
             .tag').innerText"
        ),
        "read only"
    );
    browser.screenshot("data-read-only");

    open_as(
        &browser,
        &server,
        "ada",
        &json!([{ "rights": ["read"], "prefixes": ["team/"] }, { "rights": ["write"], "prefixes": ["team/ada/"] }]),
    );
    click_row(&browser, "plan");
    wait_for_value("team/plan");
    assert_eq!(controls(&browser), json!(["new", "import", "duplicate"]));
    browser.click("#new");
    browser.wait(
        "a key prefix that the token can write to",
        "document.getElementById('key')?.value === 'team/ada/'",
    );
    click_row(&browser, "ada/");
    click_row(&browser, "todo");
    wait_for_value("team/ada/todo");
    assert_eq!(
        controls(&browser),
        json!([
            "new",
            "upload",
            "import",
            "delete-range",
            "edit",
            "expiry",
            "rename",
            "duplicate",
            "delete"
        ])
    );
    browser.click("#edit");
    assert_eq!(browser.run("return document.activeElement.id"), "text");
    browser.click("#account");
    wait_for(&browser, "write on team/ada/");
    browser.click("#log-out");
    log_in(&browser, ROOT_TOKEN);
    browser.wait("all keys", &format!("{} !== undefined", row_link("private")));

    // The logo must lead back to the key list, not out of the data browser.
    browser.click("#tokens-link");
    wait_for(&browser, "write on team/ada/");
    browser.click(".home");
    browser.wait("the keys again", &format!("{} !== undefined", row_link("private")));
    assert_no_errors_or_external_requests(&browser, &server, "401");
    drop(browser);
    server.stop();
}

#[test]
fn copied_link_opens_the_keys_folder_and_copied_code_reads_the_key() {
    const KEY: &str = "notes/it's \"$(exit 1)\" \\ `a` & 日本🎉";
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    expect_exit(&server.client(&["put", KEY, "the value", "--token", ROOT_TOKEN], b""), 0);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/#q=exit", server.url));
    log_in(&browser, ROOT_TOKEN);
    click_row(&browser, KEY);
    let copied = |kind: &str| {
        browser.run(
            "window.copied = null; navigator.clipboard.writeText = async (text) => { \
             window.copied = text; }",
        );
        browser.click("#key-menu summary");
        browser.click(&format!("#copy-{kind}"));
        browser.wait(kind, "window.copied");
        browser.run("return window.copied").as_str().expect("a string").to_owned()
    };
    for language in ["curl", "javascript", "python"] {
        let code = copied(language);
        assert!(!code.contains(ROOT_TOKEN), "the code contains the token: {code}");
        assert_eq!(run_example(language, &code, ROOT_TOKEN).trim_end(), "the value", "{code}");
    }
    browser.open_tab(&copied("link"));
    log_in(&browser, ROOT_TOKEN);
    browser.wait(
        "the key in its folder",
        "document.querySelector('#list [aria-current]') && document.querySelector('#path \
         a:last-child').innerText === 'notes'",
    );
    drop(browser);
    server.stop();
}

#[test]
fn data_of_a_revoked_token_is_gone_after_a_login_with_fewer_permissions() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    for (key, value) in [("team/a", "confidential"), ("hr/b", "permitted")] {
        expect_exit(&server.client(&["put", key, value, "--token", ROOT_TOKEN], b""), 0);
    }
    let browser = Browser::start();
    let grants = |prefix| json!([{ "rights": ["read", "write"], "prefixes": [prefix] }]);
    let replace_token = |revoked: &str, name: &str, prefix| {
        let token = create_token(&browser, name, &grants(prefix));
        let authorization = format!("Authorization: Bearer {ROOT_TOKEN}\r\n");
        server.http(&format!("DELETE /kv-store/v1/tokens/{revoked}/"), &authorization, "");
        log_in(&browser, &token);
    };
    open_as(&browser, &server, "first", &grants("team/"));
    click_row(&browser, "a");

    // A token with the same permissions continues the edit.
    browser.type_into("#text", "still confidential");
    replace_token("first", "second", "team/");
    wait_for(&browser, "second");
    browser.click("#save");
    wait_for(&browser, "version 2");
    browser.wait("the end of the save", "!document.querySelector('#save')");

    replace_token("second", "third", "hr/");
    wait_for(&browser, "permitted");
    let page = browser.run("return document.body.innerHTML + location.hash").to_string();
    assert!(!page.contains("confidential") && !page.contains("team"), "{page}");
}
