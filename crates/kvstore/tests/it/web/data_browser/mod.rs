//! Tests the data browser's key list through its user interface: folders, search, links, multiple
//! selection, many tabs, and server outages.

mod access;
mod collections;
mod drafts;
mod field_ttls;
mod freshness;
mod job_queues;
mod list;
mod lost_responses;
mod network;
mod overview;
mod redis_data;
mod sizes;
pub(crate) mod transfer;
mod ttls;
mod undo;
mod uploads;

use std::{
    io::{self, BufRead, BufReader, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
};

use serde_json::{Value, json};

use crate::support::{
    backend::{Backend, test_each_backend},
    chromium::Browser,
    running::{ServerProcess, eventually, expect_exit},
};

test_each_backend!(page_reconnects_after_a_server_restart);

pub(crate) fn open(browser: &Browser, server: &ServerProcess) {
    browser.open(&format!("{}/kv-store/admin/", server.url));
}

/// Returns a JavaScript expression for the link in the list row with this name.
pub(crate) fn row_link(name: &str) -> String {
    format!(
        "[...document.querySelectorAll('#list .name a')].find((link) => link.textContent === \
         {name:?})"
    )
}

#[track_caller]
pub(crate) fn click_row(browser: &Browser, name: &str) {
    browser.wait(&format!("the row {name}"), &format!("{} !== undefined", row_link(name)));
    browser.run(&format!("{}.click()", row_link(name)));
}

#[track_caller]
pub(crate) fn wait_for(browser: &Browser, text: &str) {
    browser.wait(text, &format!("document.body.innerText.includes({text:?})"));
}

/// Confirms a question whose button is where the previous click was. The click on the title keeps
/// the page from taking the two for a double click.
#[track_caller]
fn confirm_again(browser: &Browser) {
    browser.click("#dialog-title");
    browser.click("#ask-ok");
}

/// Waits until the open key shows what is left of a TTL of two hours.
#[track_caller]
pub(crate) fn wait_for_two_hours(browser: &Browser) {
    let ttl = r"/expires in (2 hours|1 hour 5\d minutes)/";
    browser.wait("a TTL of two hours", &format!("{ttl}.test(document.body.innerText)"));
}

/// Asserts that all requests went to this server, and that the console has no errors other than
/// those that contain `expected`.
#[track_caller]
pub(crate) fn assert_no_errors_or_external_requests(
    browser: &Browser,
    server: &ServerProcess,
    expected: &str,
) {
    let console_errors: Vec<_> = browser
        .console_errors()
        .into_iter()
        .filter(|message| expected.is_empty() || !message.contains(expected))
        .collect();
    assert!(console_errors.is_empty(), "{console_errors:?}");
    // Ignore the browser's own start page.
    let external: Vec<_> = browser
        .requests()
        .into_iter()
        .filter(|url| url.starts_with("http") && !url.starts_with(&server.url))
        .collect();
    assert!(external.is_empty(), "{external:?}");
}

fn import(server: &ServerProcess, keys: impl IntoIterator<Item = String>) {
    import_items(
        server,
        &keys
            .into_iter()
            .map(|key| json!({ "key": key, "value": format!("of {key}") }))
            .collect::<Vec<_>>(),
    );
}

fn import_items(server: &ServerProcess, items: &[Value]) {
    let lines: Vec<_> = items.iter().map(Value::to_string).collect();
    expect_exit(&server.client(&["import", "-"], lines.join("\n").as_bytes()), 0);
}

/// Drops a file onto the element that matches `selector`.
pub(crate) fn drop_file(browser: &Browser, selector: &str, name: &str, text: &str) {
    browser.wait(selector, &format!("document.querySelector('{selector}') !== null"));
    browser.run(&format!(
        "const dataTransfer = new DataTransfer(); dataTransfer.items.add(new File([{}], '{name}', {{ type: 'text/plain' }}));
         document.querySelector('{selector}').dispatchEvent(new DragEvent('drop', {{ dataTransfer, bubbles: true, cancelable: true }}))",
        Value::from(text)
    ));
}

fn keys(server: &ServerProcess) -> String {
    expect_exit(&server.client(&["list", "--keys-only"], b""), 0)
}

/// Folders must be listed first. The list loads 100 rows at a time, so a folder that sorted after
/// many plain keys would not appear until the user scrolled down.
#[test]
fn folders_are_listed_first_and_search_matches_substrings() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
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
        "document.querySelector('#list .key')?.innerText.replace(/\\s+/g, ' ').includes('a000 text of \
         a000 7 B')",
    );
    browser.screenshot("data-list");

    browser.type_into("#search", "grace");
    browser.wait("the key", &format!("{} !== undefined", row_link("users/2-grace/name")));
    wait_for(&browser, "1 found, all keys searched");
    // A search for the start of a name also finds the folder.
    browser.type_into("#search", "us");
    browser.wait("the folder", "document.querySelector('#list .row a')?.textContent === 'users/'");
    browser.type_into("#search", "nowhere");
    wait_for(&browser, "No key here has nowhere in its name.");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn long_list_loads_on_scroll_and_bulk_delete_needs_confirmation() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    import(&server, (0..450).map(|number| format!("user:{number:04}")).chain(["other".into()]));
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/#d=", server.url));
    click_row(&browser, "user:0000");
    browser.run("document.querySelector('#list [aria-current] a').focus()");
    let end = "document.activeElement.dispatchEvent(new KeyboardEvent('keydown', { key: 'End', \
        bubbles: true }))";
    browser.wait(
        "the last row",
        &format!("{end} && document.activeElement.textContent === 'user:0449'"),
    );

    browser.type_into("#search", "user:0");
    wait_for(&browser, "200 found");
    browser.click("#list-menu summary");
    browser.click("#delete-range");
    wait_for(&browser, "Delete 450 keys?");
    browser.screenshot("data-delete");
    browser.type_into("#answer", "no");
    assert_eq!(
        browser.run("return document.getElementById('ask-ok').disabled"),
        true,
        "the button must stay disabled until the confirmation word is typed"
    );
    browser.type_into("#answer", "delete");
    browser.click("#ask-ok");
    wait_for(&browser, "450 keys deleted.");
    assert_eq!(keys(&server), "other\n");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn selected_keys_are_deleted() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    import(&server, ["one", "two", "three", "four"].map(str::to_owned));
    let browser = Browser::start();
    open(&browser, &server);
    let select = |key: &str| {
        browser.wait(key, &format!("{} !== undefined", row_link(key)));
        browser.run(&format!("{}.closest('.row').querySelector('input').click()", row_link(key)));
    };
    select("two");
    select("four");
    wait_for(&browser, "2 keys selected");
    browser.screenshot("data-selected");
    browser.click("#delete-selected");
    browser.click("#ask-ok");
    wait_for(&browser, "2 keys deleted.");
    browser.wait(
        "the deleted rows to disappear",
        &format!("{} === undefined && {} !== undefined", row_link("two"), row_link("one")),
    );
    assert_eq!(keys(&server), "one\nthree\n");
    drop(browser);
    server.stop();
}

/// Browsers open at most six connections per server. If every tab kept one open permanently, the
/// seventh tab would stay empty.
#[test]
fn seven_tabs_work_and_hidden_tabs_miss_no_changes() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    import(&server, ["jobs/1".to_owned()]);
    let browser = Browser::start();
    open(&browser, &server);
    click_row(&browser, "jobs/");
    browser.wait("the key", &format!("{} !== undefined", row_link("1")));
    // Each key has its own URL, which can be opened in another tab.
    let link = browser.run(&format!("return {}.href", row_link("1")));
    for _ in 0..7 {
        browser.open_tab(link.as_str().expect("a link"));
        browser.wait("the value", "document.getElementById('text')?.value === 'of jobs/1'");
    }
    eventually("only the visible tab watches for changes", || {
        server.http_get("/metrics").contains("\nkvstore_listeners 1\n")
    });
    let tabs = browser.tabs();
    import(&server, ["jobs/2".to_owned()]);
    browser.show_tab(tabs.first().expect("a tab"));
    browser.wait(
        "the key that was written while the tab was hidden",
        &format!("{} !== undefined", row_link("2")),
    );
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

fn page_reconnects_after_a_server_restart(backend: Backend) {
    let (server, storage) = backend.start(&[]);
    import(&server, ["first".to_owned()]);
    let browser = Browser::start();
    open(&browser, &server);
    click_row(&browser, "first");
    browser.wait("the value", "document.getElementById('text')?.value === 'of first'");
    let address = server.address().to_owned();
    server.stop();
    wait_for(&browser, "Can’t reach the server.");
    browser.screenshot("data-away");
    let restarted = storage.start_at(&address, &[]);
    expect_exit(&restarted.client(&["put", "first", "changed"], b""), 0);
    browser.wait("the updated value", "document.getElementById('text')?.value === 'changed'");
    import(&restarted, ["second".to_owned()]);
    browser.wait("a new key", &format!("{} !== undefined", row_link("second")));
    wait_for(&browser, "healthy");
    drop(browser);
    restarted.stop();
}

/// Starts a proxy that serves the server under `/tools/kv/` until the process exits, and returns
/// its URL.
fn start_path_prefix_proxy(server: &ServerProcess) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/tools/kv", listener.local_addr().expect("an address"));
    let upstream = server.url.trim_start_matches("http://").to_owned();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (stream, upstream) = (stream.expect("a connection"), upstream.clone());
            std::thread::spawn(move || forward_request(stream, &upstream));
        }
    });
    url
}

/// Forwards a single request and its response. Either side may close the connection early.
fn forward_request(stream: TcpStream, upstream: &str) -> Option<()> {
    let mut responses = stream.try_clone().ok()?;
    let mut requests = BufReader::new(stream);
    let mut headers = String::new();
    while !headers.ends_with("\r\n\r\n") {
        (requests.read_line(&mut headers).ok()? > 0).then_some(())?;
    }
    let headers = headers
        .replacen(" /tools/kv/", " /", 1)
        .replace("Connection: keep-alive", "Connection: close");
    let mut server = TcpStream::connect(upstream).ok()?;
    server.write_all(headers.as_bytes()).ok()?;
    let mut to_server = server.try_clone().ok()?;
    std::thread::spawn(move || {
        let _ = io::copy(&mut requests, &mut to_server);
        // The browser has disconnected, so the response is no longer needed.
        let _ = to_server.shutdown(Shutdown::Both);
    });
    io::copy(&mut server, &mut responses).ok()?;
    responses.shutdown(Shutdown::Both).ok()
}

#[test]
fn page_works_behind_a_proxy_with_a_path_prefix() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    import(&server, ["tools/hammer".to_owned()]);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin", start_path_prefix_proxy(&server)));
    click_row(&browser, "tools/");
    click_row(&browser, "hammer");
    browser.wait("the value", "document.getElementById('text')?.value === 'of tools/hammer'");
    browser.type_into("#text", "nail");
    browser.click("#save");
    wait_for(&browser, "version 2");
    browser.wait("the icon", "document.querySelector('.home img').naturalWidth > 0");
    assert_eq!(expect_exit(&server.client(&["get", "tools/hammer"], b""), 0), "nail");
    let console_errors = browser.console_errors();
    assert!(console_errors.is_empty(), "{console_errors:?}");
    drop(browser);
    server.stop();
}

#[test]
fn page_prompts_for_a_token_and_keeps_it_for_the_tab() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", "s3cret")]);
    expect_exit(&server.client(&["put", "hidden", "1", "--token", "s3cret"], b""), 0);
    let browser = Browser::start();
    browser.resize(400, 800);
    open(&browser, &server);
    for (token, expected_text) in [("wrong", "The token is not valid"), ("s3cret", "hidden")] {
        browser.type_into("#token", token);
        browser.click("#login button");
        wait_for(&browser, expected_text);
    }
    click_row(&browser, "hidden");
    wait_for(&browser, "version 1");
    assert_eq!(
        browser.run("return document.documentElement.scrollWidth <= innerWidth"),
        true,
        "the page must fit on a phone screen"
    );
    browser.screenshot("data-narrow");
    browser.set_color_scheme("dark");
    browser.screenshot("data-dark");
    assert_no_errors_or_external_requests(&browser, &server, "401");
    drop(browser);
    server.stop();
}
