//! Tests that what the data browser shows and promises keeps up with the writes of other clients.

use super::{
    drafts::{open_at, put, wait_for_field},
    import, keys,
    overview::{open_overview, wait_in},
    row_link,
    undo::delete_folder,
    wait_for,
};
use crate::support::{
    resp_client::{RespClient, start},
    running::expect_exit,
};

#[test]
fn key_outside_the_open_folder_is_kept_up_to_date() {
    let (server, _dir) = start(&[]);
    put(&server, "other/x", "first");
    let browser = open_at(&server, "p=m/&k=other/x");
    wait_for_field(&browser, "text", "first");

    put(&server, "other/x", "second");
    wait_for_field(&browser, "text", "second");

    expect_exit(&server.client(&["delete", "other/x"], b""), 0);
    wait_for(&browser, "This key no longer exists.");
}

#[test]
fn deletion_asks_again_if_keys_arrive_while_its_dialog_is_open() {
    let (server, _dir) = start(&[]);
    import(&server, ["a", "b"].map(str::to_owned));
    let browser = open_at(&server, "");

    delete_folder(&browser);
    wait_for(&browser, "Delete 2 keys?");
    put(&server, "c", "later");
    browser.click("#ask-ok");

    wait_for(&browser, "Delete 3 keys?");
    put(&server, "d", "latest");
    super::confirm_again(&browser);
    wait_for(&browser, "3 keys deleted.");
    assert_eq!(keys(&server), "d\n");
}

#[test]
fn finished_search_shows_new_keys() {
    let (server, _dir) = start(&[]);
    put(&server, "job-1", "first");
    let browser = open_at(&server, "q=job");
    wait_for(&browser, "1 found, all keys searched");

    import(&server, ["other", "job-2"].map(str::to_owned));

    browser.wait("the new key", &row_link("job-2"));
    wait_for(&browser, "2 found, all keys searched");
}

#[test]
fn overview_finds_a_list_that_is_created_after_its_scan() {
    let (server, _dir) = start(&[]);
    let browser = open_overview(&server);
    wait_in(&browser, "#queues", "No queues or collections were found.");

    RespClient::connect(&server).query("RPUSH jobs a b");

    wait_in(&browser, "#queues", "jobs list 2");
}
