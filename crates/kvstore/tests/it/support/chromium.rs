//! Drives a headless Chromium through chromedriver's WebDriver protocol. The browser can reach only
//! the local machine. Both programs come from Debian packages.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test helpers may panic, just like tests"
)]

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    ops::Deref,
    sync::Mutex,
    time::Instant,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use kvstore_testkit::{Chromedriver, wait_until};
use serde_json::{Value, json};

use crate::support::running::DEADLINE;

const WIDTH: u32 = 1280;
const HEIGHT: u32 = 1000;

/// The JSON key under which WebDriver returns an element's ID.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// Browsers are reused because starting one takes longer than most page tests.
static IDLE: Mutex<Vec<Chromium>> = Mutex::new(Vec::new());

/// A browser that one test has borrowed. Dropping it makes it idle.
pub(crate) struct Browser(Option<Chromium>);

impl Browser {
    pub(crate) fn start() -> Self {
        let idle = IDLE.lock().expect("no panic").pop();
        Self(Some(idle.inspect(Chromium::reset).unwrap_or_else(Chromium::start)))
    }
}

impl Deref for Browser {
    type Target = Chromium;

    fn deref(&self) -> &Chromium {
        self.0.as_ref().expect("the browser is present until it is dropped")
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Do not reuse the browser of a failed test, because it may be hung and would block the
        // next test.
        let reusable = self.0.take().filter(|_| !std::thread::panicking());
        IDLE.lock().expect("no panic").extend(reusable);
    }
}

/// A browser with one window.
pub(crate) struct Chromium {
    driver: Chromedriver,
    session: String,
}

impl Chromium {
    /// Launches a browser with a fresh profile.
    fn start() -> Self {
        let driver = Chromedriver::start().expect("chromedriver starts");
        let data = format!("--user-data-dir={}", driver.dir.join("data").display());
        let mut browser = Self { driver, session: String::new() };
        let size = format!("--window-size={WIDTH},{HEIGHT}");
        let mut options = vec![
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--disable-dev-shm-usage",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            &size,
            &data,
        ];
        // Chromium does not run as root unless its sandbox is disabled.
        options.extend(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let millis = u64::try_from(DEADLINE.as_millis()).expect("a deadline in milliseconds");
        let capabilities = json!({
            "goog:chromeOptions": { "args": options },
            "goog:loggingPrefs": { "browser": "ALL", "performance": "ALL" },
            "timeouts": { "script": millis, "pageLoad": millis },
        });
        let session = browser.call(
            "POST",
            "/session",
            &json!({ "capabilities": { "alwaysMatch": capabilities } }),
        );
        browser.session = session["sessionId"].as_str().expect("a session").to_owned();
        browser
    }

    /// Replaces the previous test's tabs with a new tab that has no stored tokens or emulated
    /// preferences.
    fn reset(&self) {
        let old_tabs = self.tabs();
        let tab = self.new_tab();
        for old_tab in old_tabs {
            self.show_tab(&old_tab);
            self.call("DELETE", &format!("/session/{}/window", self.session), &Value::Null);
        }
        self.show_tab(&tab);
        self.resize(WIDTH, HEIGHT);
        self.console_errors();
        self.requests();
    }

    /// Returns the handles of all tabs.
    pub(crate) fn tabs(&self) -> Vec<String> {
        let handles =
            self.call("GET", &format!("/session/{}/window/handles", self.session), &Value::Null);
        handles
            .as_array()
            .expect("handles")
            .iter()
            .map(|handle| handle.as_str().expect("a handle").to_owned())
            .collect()
    }

    /// Opens an empty tab in the background and returns its handle.
    fn new_tab(&self) -> String {
        self.send_command("window/new", &json!({ "type": "tab" }))["handle"]
            .as_str()
            .expect("a handle")
            .to_owned()
    }

    /// Brings a tab to the front, which hides the other tabs. Later commands apply to this tab.
    pub(crate) fn show_tab(&self, handle: &str) {
        self.send_command("window", &json!({ "handle": handle }));
        self.send_command("goog/cdp/execute", &json!({ "cmd": "Page.bringToFront", "params": {} }));
    }

    /// Loads a page in a new tab.
    pub(crate) fn open_tab(&self, url: &str) {
        self.show_tab(&self.new_tab());
        self.open(url);
    }

    /// Loads a page.
    pub(crate) fn open(&self, url: &str) {
        self.send_command("url", &json!({ "url": url }));
    }

    /// Runs a script in the page and returns its result.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.send_command("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until a JavaScript expression is true, and panics at the deadline. The expression is
    /// polled from outside the page, because a navigation would cancel a script that waits inside
    /// it.
    #[track_caller]
    pub(crate) fn wait(&self, what: &str, expression: &str) {
        let body = json!({ "script": format!("return Boolean({expression})"), "args": [] });
        let mut response = Ok(Value::Null);
        let found = wait_until(what, DEADLINE, || {
            response = self.try_send_command("execute/sync", &body);
            Ok(response == Ok(Value::Bool(true)))
        });
        if found.is_err() {
            panic!(
                "timed out waiting for {what}: {response:?}; page text: {}",
                self.run("return document.body.innerText.slice(0, 2000)")
            );
        }
    }

    /// Clicks the element that matches `selector`. This simulates a real click, so the element must
    /// exist and must not be covered.
    #[track_caller]
    pub(crate) fn click(&self, selector: &str) {
        self.wait(selector, &format!("document.querySelector({}) !== null", json!(selector)));
        let started = Instant::now();
        while let Err(error) =
            self.try_send_command(&format!("element/{}/click", self.find(selector)), &json!({}))
        {
            // Retry if the page has replaced the element since it was found, or if its dialog is
            // not open yet.
            let is_transient =
                ["stale element", "not interactable"].iter().any(|cause| error.contains(cause));
            assert!(
                is_transient && started.elapsed() < DEADLINE,
                "clicking {selector} failed: {error}"
            );
        }
    }

    /// Replaces the contents of a field by typing.
    #[track_caller]
    pub(crate) fn type_into(&self, selector: &str, text: &str) {
        self.wait(selector, &format!("document.querySelector({}) !== null", json!(selector)));
        let element = self.find(selector);
        // U+E009 presses the Control key and U+E000 releases it. WebDriver's own clear command is
        // not used because React does not notice it.
        self.send_command(
            &format!("element/{element}/value"),
            &json!({ "text": format!("\u{e009}a\u{e000}\u{e003}{text}") }),
        );
    }

    /// Types into the element that has the focus.
    pub(crate) fn press(&self, keys: &str) {
        let path = format!("/session/{}/element/active", self.session);
        let focused = self.call("GET", &path, &Value::Null);
        let element = focused[ELEMENT].as_str().expect("an element");
        self.send_command(&format!("element/{element}/value"), &json!({ "text": keys }));
    }

    /// Replaces the contents of a field by pasting.
    #[track_caller]
    pub(crate) fn paste_into(&self, selector: &str, text: &str) {
        self.type_into(selector, "");
        self.send_command(
            "goog/cdp/execute",
            &json!({ "cmd": "Input.insertText", "params": { "text": text } }),
        );
    }

    fn find(&self, selector: &str) -> String {
        let found =
            self.send_command("element", &json!({ "using": "css selector", "value": selector }));
        found[ELEMENT].as_str().expect("an element").to_owned()
    }

    /// Emulates a user preference for the `dark` or `light` color scheme.
    pub(crate) fn set_color_scheme(&self, scheme: &str) {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.send_command(
            "goog/cdp/execute",
            &json!({ "cmd": "Emulation.setEmulatedMedia", "params": features }),
        );
    }

    pub(crate) fn resize(&self, width: u32, height: u32) {
        self.send_command("window/rect", &json!({ "width": width, "height": height }));
    }

    /// Saves a screenshot as `<name>.png` in the directory `KVSTORE_TEST_SCREENSHOTS`, if that
    /// variable is set.
    #[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
    pub(crate) fn screenshot(&self, name: &str) {
        let Some(dir) = std::env::var_os("KVSTORE_TEST_SCREENSHOTS") else { return };
        let encoded =
            self.call("GET", &format!("/session/{}/screenshot", self.session), &Value::Null);
        let path = std::path::Path::new(&dir).join(format!("{name}.png"));
        let bytes = STANDARD.decode(encoded.as_str().expect("a screenshot")).expect("base64");
        std::fs::write(&path, bytes)
            .map_err(|error| format!("{}: {error}", path.display()))
            .expect("the screenshot is saved");
    }

    /// Returns the console errors and warnings that were logged since the last call.
    pub(crate) fn console_errors(&self) -> Vec<String> {
        let entries = self.send_command("se/log", &json!({ "type": "browser" }));
        let entries = entries.as_array().expect("a log").iter();
        entries
            .filter(|entry| entry["level"] != "INFO" && entry["level"] != "DEBUG")
            .map(Value::to_string)
            .collect()
    }

    /// Returns the URLs that were requested since the last call, including blocked requests.
    pub(crate) fn requests(&self) -> Vec<String> {
        let entries = self.send_command("se/log", &json!({ "type": "performance" }));
        let events = entries.as_array().expect("a log").iter().map(|entry| {
            let event: Value =
                serde_json::from_str(entry["message"].as_str().expect("an event")).expect("JSON");
            event["message"].clone()
        });
        let sent = events.filter(|event| event["method"] == "Network.requestWillBeSent");
        sent.map(|event| event["params"]["request"]["url"].as_str().expect("a URL").to_owned())
            .collect()
    }

    /// Sends a WebDriver command for this session, and panics if it fails.
    #[track_caller]
    fn send_command(&self, command: &str, body: &Value) -> Value {
        self.try_send_command(command, body)
            .unwrap_or_else(|error| panic!("{command} with {body}: {error}"))
    }

    fn try_send_command(&self, command: &str, body: &Value) -> Result<Value, String> {
        self.try_call("POST", &format!("/session/{}/{command}", self.session), body)
    }

    #[track_caller]
    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        self.try_call(method, path, body).unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// Sends one request to chromedriver over a new connection.
    fn try_call(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut stream =
            TcpStream::connect(&self.driver.address).map_err(|error| error.to_string())?;
        stream.set_read_timeout(Some(2 * DEADLINE)).map_err(|error| error.to_string())?;
        let headers = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Length: {}",
            self.driver.address,
            body.len()
        );
        write!(stream, "{headers}\r\nContent-Type: application/json\r\n\r\n{body}")
            .map_err(|error| error.to_string())?;
        let response = read_body(stream)?;
        let value = serde_json::from_slice::<Value>(&response)
            .map_err(|error| error.to_string())?["value"]
            .take();
        if value["error"].is_string() {
            Err(format!("{}: {}", value["error"], value["message"]))
        } else {
            Ok(value)
        }
    }
}

/// Reads a response body by its `Content-Length`, because chromedriver ignores `Connection: close`.
fn read_body(stream: TcpStream) -> Result<Vec<u8>, String> {
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).map_err(|error| error.to_string())?;
        let line = line.trim_end().to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().map_err(|_| line.clone())?;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).map_err(|error| error.to_string())?;
    Ok(body)
}
