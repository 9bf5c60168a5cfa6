//! Tests that the page learns the outcome of a write whose response is lost, or says that the
//! outcome is unknown.

use super::{
    access::{ROOT_TOKEN, log_in},
    drafts::{choose_action, get, open_at, put, wait_for_field},
    drop_file, import, keys,
    network::Network,
    undo::{HOLD_TIMERS, delete_folder},
    wait_for,
};
use crate::support::{chromium::Browser, resp_client::start, running::ServerProcess};

const WRITES: &str = "^(PUT|PATCH|DELETE|POST.*/batch/)";
const UNKNOWN: &str = "may or may not have been";

fn answer(browser: &Browser, text: &str) {
    browser.type_into("#answer", text);
    browser.click("#ask-ok");
}

#[test]
fn each_write_is_repeated_after_a_lost_response_and_applied_once() {
    let (server, _dir) = start(&[]);
    let browser = open_at(&server, "new");
    let network = Network::intercept(&browser);

    network.drop_next(WRITES);
    browser.type_into("#key", "note");
    browser.click("#save");
    wait_for(&browser, "version 1");

    network.drop_next(WRITES);
    browser.type_into("#text", "edited");
    browser.click("#save");
    wait_for(&browser, "version 2");
    browser.wait("the end of the save", "!document.querySelector('#save')");

    network.drop_next(WRITES);
    browser.click("#expiry");
    answer(&browser, "7 days");
    wait_for(&browser, "The key expires in 7 days.");
    wait_for(&browser, "version 3");

    network.drop_next(WRITES);
    choose_action(&browser, "#rename");
    answer(&browser, "renamed");
    wait_for(&browser, "version 1");

    browser.run(HOLD_TIMERS);
    network.drop_next(WRITES);
    choose_action(&browser, "#delete");
    browser.click("#ask-ok");
    wait_for(&browser, "Deleted.");

    network.drop_next(WRITES);
    browser.click(".undo button");
    wait_for(&browser, "1 key restored.");

    network.drop_next(WRITES);
    drop_file(&browser, "#list", "file.bin", "uploaded");
    browser.click("#ask-ok");
    wait_for(&browser, "Stored.");

    assert_eq!(keys(&server), "file.bin\nrenamed\n");
    assert_eq!(get(&server, "renamed"), "edited");
    assert_eq!(network.count(WRITES), 14);
}

#[test]
fn unconfirmed_save_is_reported_and_does_not_conflict_with_the_next_save() {
    let (server, _dir) = start(&[]);
    put(&server, "note", "start");
    let browser = open_at(&server, "k=note");
    let network = Network::intercept(&browser);

    network.drop_after(WRITES, 0);
    browser.type_into("#text", "first");
    browser.click("#save");
    wait_for(&browser, UNKNOWN);
    network.restore();

    // The stored value is no longer the original one, so this is an edit too.
    browser.type_into("#text", "start");
    browser.run("document.getElementById('save').click()");
    wait_for(&browser, "version 3");
    assert_eq!(get(&server, "note"), "start");
}

#[test]
fn undo_covers_a_batch_whose_deletion_is_unconfirmed() {
    let (server, _dir) = start(&[]);
    import(&server, (0..1_200).map(|number| format!("{number:04}")));
    let browser = open_at(&server, "");
    let network = Network::intercept(&browser);

    network.drop_after(WRITES, 1);
    delete_folder(&browser);
    answer(&browser, "delete");
    wait_for(&browser, "500 keys deleted. 500 more keys may have been deleted.");
    assert_eq!(keys(&server).lines().count(), 200);

    network.restore();
    browser.click(".undo button");
    wait_for(&browser, "1,000 keys restored.");
    assert_eq!(keys(&server).lines().count(), 1_200);
}

#[test]
fn undo_covers_a_key_whose_deletion_is_unconfirmed() {
    let (server, _dir) = start(&[]);
    put(&server, "note", "kept");
    let browser = open_at(&server, "k=note");
    wait_for_field(&browser, "text", "kept");
    let network = Network::intercept(&browser);

    network.drop_after(WRITES, 0);
    choose_action(&browser, "#delete");
    browser.click("#ask-ok");
    wait_for(&browser, UNKNOWN);

    network.restore();
    browser.click(".undo button");
    wait_for(&browser, "1 key restored.");
    assert_eq!(get(&server, "note"), "kept");
}

fn open_token_form(server: &ServerProcess) -> Browser {
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/#tokens", server.url));
    log_in(&browser, ROOT_TOKEN);
    browser.click("#create-token");
    browser.type_into("#token-name", "worker");
    browser
}

#[test]
fn token_is_requested_once_and_shown_even_if_its_form_was_closed() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    let browser = open_token_form(&server);
    let network = Network::intercept(&browser);

    network.hold("^POST");
    browser.click("#new-token .filled");
    network.wait_until_held();
    browser.click("#new-token .filled");
    browser.click("#new-token .actions [type=button]");
    network.restore();

    wait_for(&browser, "Copy this token now.");
    assert_eq!(network.count("^POST"), 1);
}

#[test]
fn unconfirmed_token_changes_are_reported_and_listed() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    let browser = open_token_form(&server);
    let network = Network::intercept(&browser);

    network.drop_next("^POST");
    browser.click("#new-token .filled");
    wait_for(&browser, UNKNOWN);
    browser.click("#new-token .actions [type=button]");

    network.drop_next("^DELETE");
    browser.click("#tokens button");
    browser.click("#ask-ok");
    wait_for(&browser, "may or may not have been applied");
    browser.wait("an empty list", "!document.getElementById('tokens')");
}
