//! Tests the token management page of the data browser.

use crate::{
    support::{
        chromium::Browser,
        running::{ServerProcess, expect_exit, kvstore, run},
    },
    web::data_browser::wait_for,
};

#[test]
fn token_is_created_shown_once_and_revoked() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", "s3cret")]);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/#tokens", server.url));
    browser.wait("the login prompt", "document.querySelector('#token') !== null");
    browser.type_into("#token", "s3cret");
    browser.click("#login button");
    browser.wait("the link", "!document.querySelector('#tokens-link').hidden");
    browser.wait("the button", "document.querySelector('#create-token') !== null");
    browser.click("#create-token");
    browser.wait("the form", "document.querySelector('#token-name') !== null");
    browser.type_into("#token-name", "web-reader");
    browser.click("#add-grant");
    browser.type_into("#token-prefixes-1", "web:");
    browser.screenshot("token-form");
    browser.click("#new-token .filled");
    browser.wait("the token", "document.querySelector('#made-token') !== null");
    browser.screenshot("token-made");
    let token = browser.run("return document.querySelector('#made-token').textContent");
    let put = |key: &str| {
        let mut command = kvstore(&["put", key, "1"]);
        command
            .env("KVSTORE_URL", &server.url)
            .env("KVSTORE_TOKEN", token.as_str().expect("a token"));
        run(command, b"")
    };
    expect_exit(&put("web:a"), 0);
    assert!(!put("other").status.success(), "the token should not be able to write other keys");

    browser.click("dialog .filled");
    browser.wait(
        "the token's row",
        "document.querySelector('#tokens tr')?.innerText.match(/read on all keys\\s+write on \
         web:/)",
    );
    browser.screenshot("tokens");
    assert!(
        !browser
            .run("return document.body.innerHTML")
            .as_str()
            .expect("a string")
            .contains(token.as_str().expect("a token"))
    );
    browser.resize(400, 900);
    assert_eq!(browser.run("return document.documentElement.scrollWidth <= innerWidth"), true);
    let lines = "const name = new Range(); \
        name.selectNodeContents(document.querySelector('#tokens th')); return \
        name.getClientRects().length";
    assert_eq!(browser.run(lines), 1, "the token name should not wrap");
    browser.screenshot("tokens-narrow");
    browser.click("#tokens button");
    browser.wait("the confirmation dialog", "document.querySelector('#ask-ok') !== null");
    browser.click("#ask-ok");
    wait_for(&browser, "web-reader was revoked.");
    assert!(!put("web:a").status.success(), "a revoked token should be rejected");
    drop(browser);
    server.stop();
}

#[test]
fn server_without_tokens_explains_how_to_enable_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &["--slow-log-ms", "0"]);
    expect_exit(&server.client(&["put", "logged", "1"], b""), 0);
    let mentions_root_token = "return /root token/i.test(document.body.innerText)";

    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/#tokens", server.url));
    wait_for(&browser, "This server does not use tokens");
    wait_for(&browser, "KVSTORE_TOKEN");
    assert_eq!(browser.run(mentions_root_token), false);
    assert_eq!(browser.run("return document.querySelector('#create-token') === null"), true);

    // The server records these requests under the name of the root token.
    browser.click("#overview-link");
    browser.wait("the slow log", "document.querySelector('#slow-log tbody tr') !== null");
    assert_eq!(browser.run(mentions_root_token), false);

    drop(browser);
    server.stop();
}
