//! Tests in a real browser that the documentation and landing pages render, work, and make no
//! requests to other hosts.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    process::Command,
};

use serde_json::Value;

use crate::{
    clients::libraries,
    support::{
        chromium::Browser,
        running::{ServerProcess, expect_exit, kvstore, run},
    },
};

/// Asserts that the pages opened so far logged no console errors or warnings and sent requests only
/// to this server.
#[track_caller]
fn assert_no_errors_or_external_requests(browser: &Browser, server: &ServerProcess, page: &str) {
    let console_errors = browser.console_errors();
    assert!(console_errors.is_empty(), "{page} logged console errors: {console_errors:#?}");
    let requests = browser.requests();
    // The browser loads its own start page first, so allow its internal URL schemes.
    let is_local = |url: &String| {
        [&*server.url, "data:", "blob:", "chrome:", "about:"]
            .iter()
            .any(|start| url.starts_with(start))
    };
    assert!(
        requests.iter().filter(|url| url.starts_with(&server.url)).count() >= 3,
        "{page} made too few requests: {requests:?}"
    );
    let external: Vec<_> = requests.into_iter().filter(|url| !is_local(url)).collect();
    assert!(external.is_empty(), "{page} sent requests to other hosts: {external:?}");
}

/// Runs a code example from a page as if the client libraries were installed, and returns its
/// stdout.
pub(crate) fn run_example(language: &str, code: &str, token: &str) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let scope = dir.path().join("node_modules/@kvstore");
    std::fs::create_dir_all(&scope).expect("a directory");
    std::os::unix::fs::symlink(libraries::client_path("js"), scope.join("client")).expect("a link");
    let (program, arguments) = match language {
        "javascript" => ("node".into(), &["--input-type=module", "--eval"][..]),
        "python" => (libraries::python_environment().join("bin/python"), &["-Bc"][..]),
        _ => ("sh".into(), &["-ec"][..]),
    };
    let mut command = Command::new(program);
    command
        .args(arguments)
        .arg(code)
        .current_dir(dir.path())
        .env("KVSTORE_TOKEN", token)
        .env("PYTHONPATH", libraries::client_path("python"));
    expect_exit(&run(command, b""), 0)
}

/// Opens an operation in Swagger UI, fills in its form and executes it. Returns the response's
/// status code.
fn try_out(
    browser: &Browser,
    operation: &str,
    fields: &[(&str, &str)],
    body: Option<&str>,
) -> String {
    let block = format!("#operations-values-{operation}");
    if browser.run(&format!("return document.querySelector('{block}.is-open') === null"))
        == Value::Bool(true)
    {
        browser.click(&format!("{block} .opblock-summary-control"));
        browser.click(&format!("{block} .try-out__btn"));
    }
    for (name, value) in fields {
        let row = format!("{block} tr[data-param-name='{name}']");
        if *value == "true" {
            browser.click(&format!("{row} option[value='true']"));
        } else {
            browser.paste_into(&format!("{row} input"), value);
        }
    }
    if let Some(body) = body {
        browser.paste_into(&format!("{block} textarea.body-param__text"), body);
    }
    browser.run(&format!("document.querySelector('{block} .btn-clear')?.click()"));
    browser.click(&format!("{block} .execute"));
    let status = format!(
        "document.querySelector('{block} .live-responses-table .response \
         .response-col_status')?.innerText"
    );
    browser.wait(&format!("a response to {operation}"), &format!("/^\\d+/.test({status} ?? '')"));
    let status = browser.run(&format!("return {status}"));
    status.as_str().expect("a status").split_whitespace().next().expect("a status").to_owned()
}

fn response_body(browser: &Browser, operation: &str) -> String {
    let text = format!(
        "return document.querySelector('#operations-values-{operation} .live-responses-table \
         .highlight-code').innerText"
    );
    browser.run(&text).as_str().expect("a body").to_owned()
}

#[test]
fn swagger_ui_lists_all_operations_and_runs_them_with_a_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", "s3cret")]);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/docs/", server.url));
    browser.wait("Swagger UI", "document.querySelectorAll('.opblock').length > 0");
    let schema = server.http_get("/kv-store/schema/");
    let schema: Value =
        serde_json::from_str(schema.split_once("\r\n\r\n").expect("a body").1).expect("JSON");
    let methods = schema["paths"]
        .as_object()
        .expect("paths")
        .values()
        .flat_map(|item| item.as_object().expect("an item").keys());
    let operations = methods.filter(|method| *method != "head").count();
    assert_eq!(
        browser.run("return document.querySelectorAll('.opblock').length"),
        operations,
        "each operation must appear once, and HEAD must not duplicate GET"
    );
    browser.screenshot("swagger");

    assert_eq!(
        try_out(&browser, "put_value", &[("key", "a/b")], Some("{\"value\": \"1\"}")),
        "401",
        "without a token"
    );
    let console_errors = browser.console_errors();
    assert!(console_errors.iter().all(|line| line.contains("401")), "{console_errors:?}");
    browser.run("scrollTo(0, 0)");
    browser.click(".auth-wrapper .authorize");
    browser.type_into(".auth-container input", "s3cret");
    browser.screenshot("swagger-authorize");
    browser.click(".auth-btn-wrapper .authorize");
    browser.click(".auth-btn-wrapper .btn-done");

    for (key, value) in
        [("a/b", "slash"), ("a/b/", "slash at the end"), ("ä ?#%2F&", "all of it encoded")]
    {
        let body = format!("{{\"value\": \"{value}\"}}");
        assert_eq!(
            try_out(&browser, "put_value", &[("key", key)], Some(&body)),
            "201",
            "PUT {key}"
        );
        assert_eq!(try_out(&browser, "read_value", &[("key", key)], None), "200", "GET {key}");
        let shown = response_body(&browser, "read_value");
        assert!(
            shown.contains(&format!("\"key\": \"{key}\"")) && shown.contains(value),
            "{key}: {shown}"
        );
        let mut get = kvstore(&["get", key]);
        get.env("KVSTORE_URL", &server.url).env("KVSTORE_TOKEN", "s3cret");
        assert_eq!(
            expect_exit(&run(get, b""), 0),
            value,
            "the value that the page stored under {key}"
        );
    }
    browser.run("document.querySelector('#operations-values-put_value').scrollIntoView()");
    browser.screenshot("swagger-try-it-out");
    assert_no_errors_or_external_requests(&browser, &server, "Swagger UI");
    browser.set_color_scheme("dark");
    browser.run("scrollTo(0, 0)");
    browser.screenshot("swagger-dark");
    drop(browser);
    server.stop();
}

#[test]
fn swagger_ui_opens_on_the_main_operations_and_can_try_raw_values() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/docs/", server.url));
    browser.wait("Swagger UI", "document.querySelectorAll('.opblock').length > 0");
    let first_screen = browser.run(
        "return [...document.querySelectorAll('.opblock')].slice(0, 5)
            .filter((block) => block.getBoundingClientRect().bottom <= innerHeight)
            .map((block) => block.id.replace('operations-values-', '')).join(' ')",
    );
    assert_eq!(first_screen, "put_value read_value read_range batch delete_value");

    let document = r#"{"name": "Ada"}"#;
    let raw = [("key", "user"), ("raw", "true")];
    assert_eq!(try_out(&browser, "put_value", &raw, Some(document)), "201");
    assert_eq!(try_out(&browser, "read_value", &raw, None), "200");
    let shown = response_body(&browser, "read_value");
    assert!(shown.contains(r#""name": "Ada""#) && !shown.contains("revision"), "{shown}");
    assert_eq!(try_out(&browser, "delete_range", &[("key", "user")], None), "204");
    assert_no_errors_or_external_requests(&browser, &server, "Swagger UI");
    drop(browser);
    server.stop();
}

#[test]
fn redoc_and_the_landing_page_render() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/redoc/", server.url));
    browser.wait(
        "ReDoc",
        "document.querySelector('[data-section-id=\"tag/values/operation/put_value\"]') !== null",
    );
    browser.wait(
        "ReDoc's search box",
        "document.querySelector('input[type=text], input[type=search]') !== null",
    );
    browser.type_into("input[type=text], input[type=search]", "expiry");
    browser.wait(
        "results from the search, which runs in a web worker",
        "document.querySelector('[data-role=\"search:results\"] li') !== null",
    );
    browser.screenshot("redoc-search");
    browser.run("document.querySelector('[data-section-id=\"tag/values/operation/put_value\"]').scrollIntoView()");
    browser.screenshot("redoc");
    assert_eq!(
        browser.run("return document.querySelector('.operation-type.head')"),
        Value::Null,
        "HEAD must not duplicate GET"
    );
    browser.set_color_scheme("dark");
    let colors = "[getComputedStyle(document.body).backgroundColor, \
        getComputedStyle(document.querySelector('.redoc-wrap')).color]";
    browser.wait(
        "light text on a dark page",
        &format!("{colors}.join() === 'rgb(26, 34, 33),rgb(230, 237, 236)'"),
    );
    browser.screenshot("redoc-dark");
    assert_no_errors_or_external_requests(&browser, &server, "ReDoc");
    browser.set_color_scheme("light");
    browser
        .wait("a light page", &format!("{colors}.join() === 'rgb(255, 255, 255),rgb(22, 32, 31)'"));

    browser.click(".bar .home");
    browser.wait("the landing page", "document.getElementById('choices')?.hidden === false");
    let command = browser.run("return document.getElementById('command').innerText");
    let command = command.as_str().expect("a command");
    assert!(
        command.starts_with(&format!("curl -X PUT {}/kv-store/v1/kv/hello/", server.url)),
        "{command}"
    );
    let output = run_example("curl", command, "");
    assert_eq!(
        output.matches("\"value\":\"world\"").count(),
        2,
        "the example must write and read the value: {output}"
    );
    assert_eq!(browser.run("return document.querySelector('h1').innerText"), "kvstore");
    browser.screenshot("landing");
    browser.set_color_scheme("dark");
    browser.screenshot("landing-dark");
    browser.resize(400, 900);
    assert_eq!(
        browser.run("return document.documentElement.scrollWidth <= innerWidth"),
        true,
        "the page must fit on a phone screen"
    );
    assert_eq!(
        browser.run(
            "const { scrollWidth, clientWidth } = command.parentElement; return scrollWidth <= \
             clientWidth"
        ),
        true,
        "the example command is clipped"
    );
    browser.screenshot("landing-narrow");
    assert_no_errors_or_external_requests(&browser, &server, "the landing page");
    drop(browser);
    server.stop();
}

#[test]
fn landing_page_links_to_the_data_browser_without_scrolling() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = Browser::start();
    browser.open(&server.url);

    let link = "a[href='kv-store/admin/']";
    let is_in_view = format!(
        "const {{ right, bottom, width }} = document.querySelector({link:?}).getBoundingClientRect();
         return width > 0 && right <= innerWidth && bottom <= innerHeight"
    );
    for (width, height) in [(1280, 800), (360, 640)] {
        browser.resize(width, height);
        assert_eq!(browser.run(&is_in_view), true, "at {width} x {height}");
    }

    browser.click(link);
    browser.wait("the data browser", "document.querySelector('#list') !== null");
    drop(browser);
    server.stop();
}

#[test]
fn landing_page_examples_and_recipes_run() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", "s3cret")]);
    let browser = Browser::start();
    browser.open(&server.url);
    for (button, language, printed) in
        [(1, "curl", "\"value\":\"world\""), (2, "javascript", "world\n"), (3, "python", "world\n")]
    {
        browser.click(&format!(".languages button:nth-child({button})"));
        let code =
            browser.run("return document.querySelector('.example:not([hidden]) pre').innerText");
        let output = run_example(language, code.as_str().expect("code"), "s3cret");
        assert!(output.contains(printed) && !output.contains("problem"), "{language}: {output}");
    }
    let code = browser.run(
        "return [...document.querySelectorAll('#javascript, .recipes code')].map((code) => \
         code.textContent).join('\\n')",
    );
    run_example("javascript", code.as_str().expect("code"), "s3cret");
    assert_eq!(
        expect_exit(&server.client(&["get", "session:1", "--token", "s3cret"], b""), 0),
        r#"{"user":"ada","page":7}"#
    );
    drop(browser);
    server.stop();
}

/// Serves an empty page on a separate port until the process exits, and returns its URL.
fn serve_other_origin() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.expect("a connection"));
            let mut line = String::new();
            while stream.read_line(&mut line).is_ok_and(|length| length > 2) {
                line.clear();
            }
            // The write can fail because the browser opens connections that it never uses.
            let _ = stream
                .get_mut()
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 15\r\nConnection: close\r\n\r\n<!doctype html>");
        }
    });
    url
}

#[test]
fn cross_origin_page_cannot_write() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = Browser::start();
    let batch = |key| {
        let body = format!("{{\"items\":[{{\"key\":\"{key}\",\"value\":\"x\"}}]}}");
        // A `Blob` without a type sends no `Content-Type` header, so the browser skips the
        // preflight request.
        let options = format!("{{method: 'POST', mode: 'no-cors', body: new Blob(['{body}'])}}");
        browser.run(&format!(
            "window.sent = false; fetch('{}/kv-store/v1/kv/batch/', {options}).then(() => \
             window.sent = true)",
            server.url
        ));
        browser.wait("a response", "window.sent");
    };
    browser.open(&serve_other_origin());
    batch("forged");
    browser.run(&format!(
        "document.body.innerHTML = `<form method=post enctype=text/plain action='{}/kv-store/v1/kv/batch/'>
           <input name='{{\"items\":[{{\"key\":\"forged\",\"value\":\"' value='\"}}]}}'><button></form>`",
        server.url
    ));
    browser.click("button");
    browser.wait(
        "the response to the form",
        "document.body.innerText.includes('urn:kvstore:problem:cross-origin')",
    );
    browser.open(&format!("{}/kv-store/admin/", server.url));
    batch("own");
    assert_eq!(expect_exit(&server.client(&["list", "--keys-only"], b""), 0), "own\n");
    drop(browser);
    server.stop();
}
