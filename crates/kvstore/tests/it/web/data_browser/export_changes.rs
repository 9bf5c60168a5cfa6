//! Tests that the page reports an export that may match no single moment.

use super::open;
use crate::support::{
    chromium::Browser,
    collections::{add, succeed},
    resp_client::{RespClient, start},
    running::eventually,
};

/// Holds back the export's second read of its range, and discards the file.
const HOLD_SECOND_READ: &str = "
    HTMLAnchorElement.prototype.click = () => {};
    window.send ??= window.fetch;
    window.release = null;
    let reads = 0;
    window.fetch = async (url, options) => {
        if (String(url).includes('redis_names=true&field_ttls=true') && ++reads === 2) {
            await new Promise((resolve) => { window.release = resolve; });
        }
        return window.send.call(window, url, options);
    };";

#[test]
fn writes_during_an_export_are_reported_but_expiries_are_not() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, &format!("SET a 1; HSET small kept 1; {}", add("hash", "paged", 0..300)));
    let browser = Browser::start();
    open(&browser, &server);

    let start_export = || {
        browser.run(HOLD_SECOND_READ);
        for control in ["#list-menu summary", "#export", "#export-ok"] {
            browser.click(control);
        }
        browser.wait("the second read", "window.release");
    };
    let finish_export = |message: &str| {
        browser.run("window.release()");
        browser.wait(message, &format!("document.body.textContent.includes({message:?})"));
    };

    for key in ["small", "paged", "only"] {
        succeed(&mut wire, &format!("HSETEX {key} PX 3000 FIELDS 1 soon 1"));
    }
    start_export();
    eventually("the fields are deleted", || !wire.query("SCAN 0 COUNT 100").contains("only"));
    finish_export("entries exported.");

    for (write, key) in
        [("RENAME a b", "b"), ("HSET small kept 2", "small"), ("DEL paged", "paged")]
    {
        start_export();
        succeed(&mut wire, write);
        finish_export(&format!("the key \"{key}\" changed during the export"));
    }
}
