//! Tests the example in `examples/application` with a real browser.

use std::{net::TcpStream, path::Path};

use kvstore_testkit::{ChildProcess, free_port};

use crate::support::{
    backend::{Backend, test_each_backend},
    chromium::Browser,
    running::{eventually, expect_exit, text},
};

test_each_backend!(example_app_supports_login_live_updates_and_picture_jobs);

fn example_app_supports_login_live_updates_and_picture_jobs(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    let port = free_port().expect("a port");
    let example_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/application");
    let _programs = ["server.js", "worker.js"].map(|name| {
        let mut command = kvstore_testkit::program("node");
        command
            .arg(example_dir.join(name))
            .env("KVSTORE_URL", &server.url)
            .env("PORT", port.to_string());
        ChildProcess::start("the application", command, None).expect("the program starts")
    });
    eventually("the backend is listening", || TcpStream::connect(("127.0.0.1", port)).is_ok());

    let browser = Browser::start();
    browser.open(&format!("http://127.0.0.1:{port}/"));
    browser.type_into("[name=name]", "ada");
    browser.type_into("[name=password]", "secret");
    browser.click("#login button");
    eventually("a session", || {
        text(&server.client(&["list", "session:"], b"").stdout).contains("session:")
    });
    browser.wait(
        "the page of the logged-in user",
        "performance.getEntriesByType('navigation')[0].type === 'reload' && document.readyState \
         === 'complete'",
    );

    browser.type_into("[name=title]", "from the page");
    browser.click("#add button");
    browser.wait("the to-do", "todos.textContent === 'from the page'");
    let put = [
        "put",
        "todo:ada:9",
        r#"{"title": ", from elsewhere"}"#,
        "--content-type",
        "application/json",
    ];
    expect_exit(&server.client(&put, b""), 0);
    browser.wait(
        "a change by another program",
        "todos.textContent === 'from the page, from elsewhere'",
    );
    browser.click("#todos li");
    browser.wait("the deletion", "todos.textContent === ', from elsewhere'");

    browser.run(
        "fetch('/picture', { method: 'PUT', headers: { 'Content-Type': 'image/png' }, body: 'a \
         picture' })",
    );
    let digest = "92b2fa58";
    eventually("the digest", || {
        text(&server.client(&["get", "digest:picture:ada"], b"").stdout).starts_with(digest)
    });

    // Send the wrong passwords one at a time. If concurrent attempts straddle the end of one of the
    // rate limiter's intervals, the limiter may allow fewer attempts than its limit.
    browser.run(
        "const guess = { method: 'POST', body: JSON.stringify({ name: 'ada', password: 'guess' }) };
         window.statuses = [];
         (async () => {
             while (statuses.length < 6) statuses.push((await fetch('/login', guess)).status);
         })();",
    );
    browser.wait("the login rate limit", "statuses.join() === '403,403,403,403,429,429'");
    drop(browser);
    server.stop();
}
