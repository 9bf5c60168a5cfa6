//! A headless Chromium that reaches this machine and nothing else, driven over chromedriver's WebDriver protocol. Both are Debian's.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test may fail loudly, in its helpers too"
)]

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    ops::Deref,
    process::{Child, Command, Stdio},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use kvstore_testkit::wait_until;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::running::DEADLINE;

const WIDTH: u32 = 1280;
const HEIGHT: u32 = 1000;

/// Where WebDriver puts the name of an element.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// Browsers that tests have left, and how many tests use one. Starting one takes longer than most tests of a page.
static POOL: Mutex<(Vec<Chromium>, usize)> = Mutex::new((Vec::new(), 0));

fn lock_pool() -> MutexGuard<'static, (Vec<Chromium>, usize)> {
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A browser for one test. It goes to the next one; those that are left end with the last.
pub(crate) struct Browser(Option<Chromium>);

impl Browser {
    pub(crate) fn start() -> Self {
        let reused = {
            let mut pool = lock_pool();
            pool.1 += 1;
            pool.0.pop()
        };
        // Counted already, it must be given back also where what follows fails.
        let mut browser = Self(reused);
        match &browser.0 {
            Some(reused) => reused.reset(),
            None => browser.0 = Some(Chromium::start()),
        }
        browser
    }
}

impl Deref for Browser {
    type Target = Chromium;

    fn deref(&self) -> &Chromium {
        self.0.as_ref().expect("a browser until it is dropped")
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // What a failed test has left may hang, and nobody must wait for its end.
        let reusable = self.0.take().filter(|_| !std::thread::panicking());
        let mut pool = lock_pool();
        pool.1 -= 1;
        pool.0.extend(reusable);
        let to_close = if pool.1 == 0 { std::mem::take(&mut pool.0) } else { Vec::new() };
        drop(pool);
        drop(to_close);
    }
}

/// A browser with one window.
pub(crate) struct Chromium {
    driver: Child,
    address: String,
    session: String,
    profile: TempDir,
}

impl Chromium {
    /// Starts chromedriver on a free port, and by it a browser with a profile of its own.
    fn start() -> Self {
        let profile = tempfile::tempdir().expect("a folder for the profile");
        let mut driver = Command::new("chromedriver")
            .args(["--port=0", "--log-level=WARNING"])
            // Whatever Chromium writes beside its profile goes there too.
            .env("HOME", profile.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("chromedriver starts: `make deps-test` installs it");
        let mut lines = BufReader::new(driver.stdout.take().expect("a pipe")).lines();
        let port = lines.by_ref().map_while(Result::ok).find_map(|line| parse_port(&line));
        let address = format!("127.0.0.1:{}", port.expect("chromedriver tells its port"));
        let mut browser = Self { driver, address, session: String::new(), profile };
        let data = format!("--user-data-dir={}", browser.profile.path().join("data").display());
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
        // Chromium refuses to run as root with its sandbox.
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

    /// Another tab in the place of those that a test has left: it knows no tokens and has no preferences.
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

    /// The handles of all tabs.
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

    /// Opens an empty tab; gives its handle. It is not shown yet.
    fn new_tab(&self) -> String {
        self.send_command("window/new", &json!({ "type": "tab" }))["handle"]
            .as_str()
            .expect("a handle")
            .to_owned()
    }

    /// Brings a tab to the front, which hides the others. What follows is done in it.
    pub(crate) fn show_tab(&self, handle: &str) {
        self.send_command("window", &json!({ "handle": handle }));
        self.send_command("goog/cdp/execute", &json!({ "cmd": "Page.bringToFront", "params": {} }));
    }

    /// Loads a page in a tab of its own.
    pub(crate) fn open_tab(&self, url: &str) {
        self.show_tab(&self.new_tab());
        self.open(url);
    }

    /// Loads a page.
    pub(crate) fn open(&self, url: &str) {
        self.send_command("url", &json!({ "url": url }));
    }

    /// What a script in the page returns.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.send_command("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until an expression in the page is true, and fails at the deadline. It is asked again and again from outside: a page that is
    /// left takes its scripts with it.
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
                "not in time: {what}: {response:?}; the page says: {}",
                self.run("return document.body.innerText.slice(0, 2000)")
            );
        }
    }

    /// Clicks on what a selector finds, as a person would: it must be there and not be covered.
    #[track_caller]
    pub(crate) fn click(&self, selector: &str) {
        self.wait(selector, &format!("document.querySelector({}) !== null", json!(selector)));
        let started = Instant::now();
        while let Err(error) =
            self.try_send_command(&format!("element/{}/click", self.find(selector)), &json!({}))
        {
            // The page may have replaced it since it was found, or its dialog may not be open yet.
            let is_transient =
                ["stale element", "not interactable"].iter().any(|cause| error.contains(cause));
            assert!(is_transient && started.elapsed() < DEADLINE, "a click on {selector}: {error}");
        }
    }

    /// Replaces what is in a field by typing.
    #[track_caller]
    pub(crate) fn type_into(&self, selector: &str, text: &str) {
        self.wait(selector, &format!("document.querySelector({}) !== null", json!(selector)));
        let element = self.find(selector);
        // U+E009 is the control key; U+E000 lets go of it. Clearing a field by WebDriver escapes React's notice.
        self.send_command(
            &format!("element/{element}/value"),
            &json!({ "text": format!("\u{e009}a\u{e000}\u{e003}{text}") }),
        );
    }

    /// Replaces what is in a field by pasting.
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

    /// Pretends that the reader prefers a dark or a light page.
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

    /// Saves what is seen as `<name>.png` in the folder that `KVSTORE_TEST_SCREENSHOTS` names, if it names one.
    pub(crate) fn screenshot(&self, name: &str) {
        let Some(dir) = std::env::var_os("KVSTORE_TEST_SCREENSHOTS") else { return };
        let encoded =
            self.call("GET", &format!("/session/{}/screenshot", self.session), &Value::Null);
        let path = std::path::Path::new(&dir).join(format!("{name}.png"));
        let bytes = STANDARD.decode(encoded.as_str().expect("a picture")).expect("base64");
        std::fs::write(&path, bytes)
            .map_err(|error| format!("{}: {error}", path.display()))
            .expect("the picture is saved");
    }

    /// What the console has said since it was last asked, but for what pages only tell.
    pub(crate) fn console_errors(&self) -> Vec<String> {
        let entries = self.send_command("se/log", &json!({ "type": "browser" }));
        let entries = entries.as_array().expect("a log").iter();
        entries
            .filter(|entry| entry["level"] != "INFO" && entry["level"] != "DEBUG")
            .map(Value::to_string)
            .collect()
    }

    /// The URLs that were asked for since it was last asked, those that were refused included.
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

    /// A command of the session.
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

    /// One exchange with chromedriver, on a connection of its own.
    fn try_call(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut stream = TcpStream::connect(&self.address).map_err(|error| error.to_string())?;
        stream.set_read_timeout(Some(2 * DEADLINE)).map_err(|error| error.to_string())?;
        let headers = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Length: {}",
            self.address,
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

impl Drop for Chromium {
    fn drop(&mut self) {
        // Ends the browser, which would outlive its driver.
        let _ = self.try_call("DELETE", &format!("/session/{}", self.session), &Value::Null);
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

/// chromedriver keeps the connection, whatever it is told: the length says where the answer ends.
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

fn parse_port(line: &str) -> Option<u16> {
    line.strip_prefix("ChromeDriver was started successfully on port ")?
        .trim_end_matches('.')
        .parse()
        .ok()
}
