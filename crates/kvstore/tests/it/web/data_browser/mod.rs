//! The data browser's list, driven as a person would: folders, search, links, several keys at once, many tabs, a server that goes away.

mod access;
mod list;
pub(crate) mod transfer;
mod undo;

use std::{
    io::{self, BufRead, BufReader, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
};

use serde_json::{Value, json};

use crate::support::{
    chromium::Browser,
    running::{Server, eventually, expect_exit, kvstore},
};

pub(crate) fn open(browser: &Browser, server: &Server) {
    browser.open(&format!("{}/kv-store/admin/", server.url));
}

/// The link of a line of the list with this name.
pub(crate) fn line(name: &str) -> String {
    format!(
        "[...document.querySelectorAll('#list .name a')].find((link) => link.textContent === {name:?})"
    )
}

#[track_caller]
pub(crate) fn click_line(browser: &Browser, name: &str) {
    browser.wait(&format!("the line {name}"), &format!("{} !== undefined", line(name)));
    browser.run(&format!("{}.click()", line(name)));
}

#[track_caller]
pub(crate) fn wait_for(browser: &Browser, text: &str) {
    browser.wait(text, &format!("document.body.innerText.includes({text:?})"));
}

/// No request left this server, and the console said nothing but what is expected.
#[track_caller]
pub(crate) fn expect_quiet(browser: &Browser, server: &Server, expected: &str) {
    let complaints: Vec<_> = browser
        .complaints()
        .into_iter()
        .filter(|line| expected.is_empty() || !line.contains(expected))
        .collect();
    assert!(complaints.is_empty(), "{complaints:?}");
    // The browser's own first page is no concern of this one.
    let foreign: Vec<_> = browser
        .requests()
        .into_iter()
        .filter(|url| url.starts_with("http") && !url.starts_with(&server.url))
        .collect();
    assert!(foreign.is_empty(), "{foreign:?}");
}

fn import(server: &Server, keys: impl IntoIterator<Item = String>) {
    import_items(
        server,
        &keys
            .into_iter()
            .map(|key| json!({ "key": key, "value": format!("of {key}") }))
            .collect::<Vec<_>>(),
    );
}

fn import_items(server: &Server, items: &[Value]) {
    let lines: Vec<_> = items.iter().map(Value::to_string).collect();
    expect_exit(&server.client(&["import", "-"], lines.join("\n").as_bytes()), 0);
}

/// Drops a file onto a part of the page.
pub(crate) fn drop_file(browser: &Browser, selector: &str, name: &str, text: &str) {
    browser.wait(selector, &format!("document.querySelector('{selector}') !== null"));
    browser.run(&format!(
        "const dataTransfer = new DataTransfer(); dataTransfer.items.add(new File([{}], '{name}', {{ type: 'text/plain' }}));
         document.querySelector('{selector}').dispatchEvent(new DragEvent('drop', {{ dataTransfer, bubbles: true, cancelable: true }}))",
        Value::from(text)
    ));
}

fn keys(server: &Server) -> String {
    expect_exit(&server.client(&["list", "--keys-only"], b""), 0)
}

/// Folders came in the order of the keys, a hundred lines at a time: behind many flat keys nobody found them.
#[test]
fn folders_come_before_keys_and_a_search_finds_a_part_of_a_name() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
    import(
        &server,
        (0..101)
            .map(|number| format!("a{number:03}"))
            .chain(["users/1-ada/name".into(), "users/2-grace/name".into()]),
    );
    let browser = Browser::start();
    open(&browser, &server);
    browser.wait("the folder", "document.querySelector('#list .row a')?.textContent === 'users/'");
    browser
        .wait("its count", "document.querySelector('#list .row .count').textContent === '2 keys'");
    browser.wait(
        "a key with its value and size",
        "document.querySelector('#list .key')?.innerText.replace(/\\s+/g, ' ').includes('a000 of a000 7 B')",
    );
    browser.picture("data-list");

    browser.type_in("#search", "grace");
    browser.wait("the key", &format!("{} !== undefined", line("users/2-grace/name")));
    wait_for(&browser, "1 found, all keys searched");
    // The beginning of a name finds its folder too.
    browser.type_in("#search", "us");
    browser.wait("the folder", "document.querySelector('#list .row a')?.textContent === 'users/'");
    browser.type_in("#search", "nowhere");
    wait_for(&browser, "No key here has nowhere in its name.");
    expect_quiet(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn a_long_list_loads_as_it_is_scrolled_and_many_keys_are_deleted_after_a_typed_word() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
    import(&server, (0..450).map(|number| format!("user:{number:04}")).chain(["other".into()]));
    let browser = Browser::start();
    open(&browser, &server);
    click_line(&browser, "user:0000");
    browser.run("document.querySelector('#list [aria-current] a').focus()");
    let end = "document.activeElement.dispatchEvent(new KeyboardEvent('keydown', { key: 'End', bubbles: true }))";
    browser.wait(
        "the last line",
        &format!("{end} && document.activeElement.textContent === 'user:0449'"),
    );

    browser.type_in("#search", "user:0");
    wait_for(&browser, "200 found");
    browser.click("#list-menu summary");
    browser.click("#delete-range");
    wait_for(&browser, "Delete 450 keys?");
    browser.picture("data-delete");
    browser.type_in("#answer", "no");
    assert_eq!(
        browser.run("return document.getElementById('ask-ok').disabled"),
        true,
        "it needs the word"
    );
    browser.type_in("#answer", "delete");
    browser.click("#ask-ok");
    wait_for(&browser, "450 keys deleted.");
    assert_eq!(keys(&server), "other\n");
    expect_quiet(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn several_keys_are_chosen_and_deleted() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
    import(&server, ["one", "two", "three", "four"].map(str::to_owned));
    let browser = Browser::start();
    open(&browser, &server);
    let select = |key: &str| {
        browser.wait(key, &format!("{} !== undefined", line(key)));
        browser.run(&format!("{}.closest('.row').querySelector('input').click()", line(key)));
    };
    select("two");
    select("four");
    wait_for(&browser, "2 keys selected");
    browser.picture("data-selected");
    browser.click("#delete-selected");
    browser.click("#ask-ok");
    wait_for(&browser, "2 keys deleted.");
    browser.wait(
        "no line",
        &format!("{} === undefined && {} !== undefined", line("two"), line("one")),
    );
    assert_eq!(keys(&server), "one\nthree\n");
    drop(browser);
    server.stop();
}

/// Each tab held a connection for good, and browsers have six for a server: the seventh stayed empty.
#[test]
fn seven_tabs_work_and_hidden_ones_miss_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
    import(&server, ["jobs/1".to_owned()]);
    let browser = Browser::start();
    open(&browser, &server);
    click_line(&browser, "jobs/");
    browser.wait("the key", &format!("{} !== undefined", line("1")));
    // A key has a link of its own, which opens elsewhere.
    let link = browser.run(&format!("return {}.href", line("1")));
    for _ in 0..7 {
        browser.open_tab(link.as_str().expect("a link"));
        browser.wait("the value", "document.getElementById('text')?.value === 'of jobs/1'");
    }
    eventually("the tab in front alone waits for changes", || {
        server.http_get("/metrics").contains("\nkvstore_listeners 1\n")
    });
    let tabs = browser.tabs();
    import(&server, ["jobs/2".to_owned()]);
    browser.show_tab(tabs.first().expect("a tab"));
    browser.wait("what was written meanwhile", &format!("{} !== undefined", line("2")));
    expect_quiet(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn a_server_that_was_away_is_found_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
    import(&server, ["first".to_owned()]);
    let browser = Browser::start();
    open(&browser, &server);
    click_line(&browser, "first");
    browser.wait("the value", "document.getElementById('text')?.value === 'of first'");
    let address = server.url.trim_start_matches("http://").to_owned();
    server.stop();
    wait_for(&browser, "Can’t reach the server.");
    browser.picture("data-away");
    let again = Server::start_command({
        let mut command = kvstore(&["serve", "--listen", &address, "--data-dir"]);
        command.arg(folder.path());
        command
    });
    expect_exit(&again.client(&["put", "first", "changed"], b""), 0);
    browser.wait("the value as it is now", "document.getElementById('text')?.value === 'changed'");
    import(&again, ["second".to_owned()]);
    browser.wait("a new key", &format!("{} !== undefined", line("second")));
    wait_for(&browser, "healthy");
    drop(browser);
    again.stop();
}

/// A proxy that serves the server under `/tools/kv/`, for as long as the process runs; gives its URL.
fn proxy_under_a_path(server: &Server) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/tools/kv", listener.local_addr().expect("an address"));
    let upstream = server.url.trim_start_matches("http://").to_owned();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (stream, upstream) = (stream.expect("a connection"), upstream.clone());
            std::thread::spawn(move || pass_on(stream, &upstream));
        }
    });
    url
}

/// One request on each connection. Either side may end early.
fn pass_on(stream: TcpStream, upstream: &str) -> Option<()> {
    let mut answers = stream.try_clone().ok()?;
    let mut requests = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        (requests.read_line(&mut head).ok()? > 0).then_some(())?;
    }
    let head = head
        .replacen(" /tools/kv/", " /", 1)
        .replace("Connection: keep-alive", "Connection: close");
    let mut server = TcpStream::connect(upstream).ok()?;
    server.write_all(head.as_bytes()).ok()?;
    let mut body = server.try_clone().ok()?;
    std::thread::spawn(move || {
        let _ = io::copy(&mut requests, &mut body);
        // The browser has left: nobody waits for the answer.
        let _ = body.shutdown(Shutdown::Both);
    });
    io::copy(&mut server, &mut answers).ok()?;
    answers.shutdown(Shutdown::Both).ok()
}

#[test]
fn it_works_under_another_path_of_a_proxy() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
    import(&server, ["tools/hammer".to_owned()]);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin", proxy_under_a_path(&server)));
    click_line(&browser, "tools/");
    click_line(&browser, "hammer");
    browser.wait("the value", "document.getElementById('text')?.value === 'of tools/hammer'");
    browser.type_in("#text", "nail");
    browser.click("#save");
    wait_for(&browser, "version 2");
    browser.wait("the icon", "document.querySelector('.home img').naturalWidth > 0");
    assert_eq!(expect_exit(&server.client(&["get", "tools/hammer"], b""), 0), "nail");
    let complaints = browser.complaints();
    assert!(complaints.is_empty(), "{complaints:?}");
    drop(browser);
    server.stop();
}

#[test]
fn the_token_is_asked_for_and_kept_for_the_tab() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start_with(folder.path(), &[], &[("KVSTORE_TOKEN", "s3cret")]);
    expect_exit(&server.client(&["put", "hidden", "1", "--token", "s3cret"], b""), 0);
    let browser = Browser::start();
    browser.resize(400, 800);
    open(&browser, &server);
    for (token, wanted) in [("wrong", "That was not the token"), ("s3cret", "hidden")] {
        browser.type_in("#token", token);
        browser.click("#login button");
        wait_for(&browser, wanted);
    }
    click_line(&browser, "hidden");
    wait_for(&browser, "version 1");
    assert_eq!(
        browser.run("return document.documentElement.scrollWidth <= innerWidth"),
        true,
        "it fits on a telephone"
    );
    browser.picture("data-narrow");
    browser.prefer("dark");
    browser.picture("data-dark");
    expect_quiet(&browser, &server, "401");
    drop(browser);
    server.stop();
}
