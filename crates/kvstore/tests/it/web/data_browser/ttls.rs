//! Tests that the data browser reads a TTL exactly or refuses it, and shows it as it was set.

use serde_json::json;

use super::{
    drafts::{open_at, put},
    import_items, keys,
    network::Network,
    wait_for,
};
use crate::support::resp_client::{RespClient, start};

#[test]
fn ttl_is_read_exactly_or_refused() {
    let (server, _dir) = start(&[]);
    put(&server, "note", "text");
    let browser = open_at(&server, "k=note");
    let mut redis = RespClient::connect(&server);

    browser.click("#expiry");
    for refused in ["1 year", "1 month", "500 ms", "1M", "0", "1.5 s", "1 h 30", "9999 d"] {
        browser.type_into("#answer", refused);
        browser.click("#ask-ok");
        wait_for(&browser, &format!("\"{refused}\" "));
    }
    assert_eq!(redis.query("TTL note"), ":-1");
    browser.click("#ask [value=cancel]");

    for (typed, seconds, confirmed) in [
        ("2 weeks", 1_209_600, "2 weeks"),
        ("1.1h", 3_960, "1.1 hours"),
        ("1 day 2 HOURS", 93_600, "1 day 2 hours"),
        ("7200", 7_200, "7200 seconds"),
    ] {
        browser.click("#expiry");
        browser.type_into("#answer", typed);
        browser.click("#ask-ok");
        wait_for(&browser, &format!("The key expires in {confirmed}."));

        let stored = browser.run(
            "return fetch('../v1/kv/note/').then((response) => response.json()).then((entry) =>
               Math.round((Date.parse(entry.expires_at) - Date.parse(entry.updated_at)) / 1000))",
        );
        assert_eq!(stored, seconds, "{typed}");
    }
}

#[test]
fn new_key_refuses_a_ttl_with_an_unknown_unit() {
    let (server, _dir) = start(&[]);
    let browser = open_at(&server, "new");

    browser.type_into("#key", "note");
    browser.type_into("#ttl", "1 month");
    browser.click("#save");

    wait_for(&browser, "\"1 month\" is not a duration.");
    assert_eq!(keys(&server), "");
}

#[test]
fn ttl_is_shown_in_full_and_an_untouched_dialog_keeps_it() {
    let (server, _dir) = start(&[]);
    // The shown hours stay the same for 20 minutes.
    import_items(&server, &[json!({ "key": "note", "value": "text", "ttl": 47 * 3600 + 1200 })]);
    let revision = server.revision("note");
    let browser = open_at(&server, "k=note");
    let network = Network::intercept(&browser);

    wait_for(&browser, "expires in 1 day 23 hours");
    assert_eq!(browser.run("return document.querySelector('.key .expires').textContent"), "47 h");

    browser.click("#expiry");
    browser
        .wait("the TTL", "document.getElementById('answer')?.value.startsWith('1 day 23 hours')");
    browser.click("#ask-ok");
    browser.wait("the dialog to close", "!document.querySelector('dialog')");
    assert_eq!(network.count("^PATCH"), 0);
    assert_eq!(server.revision("note"), revision);

    browser.click("#expiry");
    browser.type_into("#answer", "");
    browser.click("#ask-ok");
    wait_for(&browser, "The key never expires.");
}
