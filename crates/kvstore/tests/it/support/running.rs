//! Test helpers that start and stop a real server process and run commands against it.

use std::{
    io::Write,
    net::TcpStream,
    ops::{Deref, DerefMut},
    path::Path,
    process::{Command, ExitStatus, Output, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use kvstore_testkit::{
    Server, WAIT_TIMEOUT, free_port, http_request, http_status, start_server, wait_until,
};
use rustix::process::{Pid, Signal, kill_process};

/// The maximum time that a test waits for any condition.
pub(crate) const DEADLINE: Duration = WAIT_TIMEOUT;
/// The time limit for one command, which is generous enough for a very busy machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// The exit code of a shell that cannot find a program.
const COMMAND_NOT_FOUND: i32 = 127;
pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_kvstore");
/// Servers get long time limits, unless a test of those limits passes these flags.
pub(crate) const PRODUCTION_LIMITS: [&str; 2] = ["--time-limits", "production"];

/// Returns a kvstore command with a clean environment, so that this machine's settings cannot
/// affect it.
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
pub(crate) fn kvstore(arguments: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(arguments).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    // Disable retries so that a rejected request fails immediately instead of after the timeout.
    // `retries.rs` tests the default behavior.
    command.env("KVSTORE_RETRIES", "0").env("KVSTORE_TIME_LIMITS", "long");
    // Many tests empty their server between cases. `redis_protocol/flush.rs` tests the default.
    command.env("KVSTORE_REDIS_PROTECT_DB0", "false");
    command
}

/// Runs a command to completion. A command that hangs is killed, so that the test can report its
/// output.
pub(crate) fn run(mut command: Command, stdin: &[u8]) -> Output {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the command starts");
    let mut pipe = child.stdin.take().expect("a pipe");
    let bytes = stdin.to_vec();
    let writer = std::thread::spawn(move || {
        // The write fails if the command exits without reading its input.
        let _ = pipe.write_all(&bytes);
    });
    let pid = Pid::from_child(&child);
    let (finished_sender, finished) = mpsc::channel::<()>();
    let watchdog = std::thread::spawn(move || {
        if finished.recv_timeout(COMMAND_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            // The process may have exited just before the kill.
            let _ = kill_process(pid, Signal::KILL);
        }
    });
    let output = child.wait_with_output().expect("the command exits");
    drop(finished_sender);
    assert!(
        output.status.code() != Some(COMMAND_NOT_FOUND),
        "a program is not installed; run `make deps-test` or `make deps-system`: {}",
        text(&output.stderr)
    );
    watchdog.join().expect("the watchdog thread finishes");
    writer.join().expect("the input is written");
    output
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Asserts that a command exited with `code`, and returns its stdout.
#[track_caller]
pub(crate) fn expect_exit(output: &Output, code: i32) -> String {
    assert_eq!(
        output.status.code(),
        Some(code),
        "stdout: {}\nstderr: {}",
        text(&output.stdout),
        text(&output.stderr)
    );
    text(&output.stdout)
}

/// A running server. Its methods fail the test instead of returning errors.
pub(crate) struct ServerProcess(Server);

impl From<Server> for ServerProcess {
    fn from(server: Server) -> Self {
        Self(server)
    }
}

impl Deref for ServerProcess {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.0
    }
}

impl DerefMut for ServerProcess {
    fn deref_mut(&mut self) -> &mut Server {
        &mut self.0
    }
}

impl ServerProcess {
    /// Starts `serve` on a free port and waits for its banner.
    pub(crate) fn start(data_dir: &Path, arguments: &[&str]) -> Self {
        Self::start_with(data_dir, arguments, &[])
    }

    pub(crate) fn start_with(
        data_dir: &Path,
        arguments: &[&str],
        environment: &[(&str, &str)],
    ) -> Self {
        let mut command = kvstore(&["serve", "--listen", &free_address(), "--data-dir"]);
        command.arg(data_dir).args(arguments).envs(environment.iter().copied());
        Self::start_command(command)
    }

    /// Starts a server with a custom command and waits for its banner.
    pub(crate) fn start_command(command: Command) -> Self {
        let (process, url) = start_server(command, None).expect("the server starts");
        Self(Server { process, url })
    }

    /// Waits until the server's log contains `part`, and returns the whole log.
    #[track_caller]
    pub(crate) fn wait_for(&self, part: &str) -> String {
        self.process.wait_for_log(part).expect("a log message")
    }

    pub(crate) fn log(&self) -> String {
        self.process.log().expect("a readable log")
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.process.pid().cast_signed()).expect("a pid")
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal).expect("the process exists");
    }

    /// Waits for the process to exit, without sending it a signal.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.process.blocking_wait().expect("an exit status")
    }

    /// Shuts the server down gracefully, asserts that it exits with code 0, and returns its log.
    pub(crate) fn stop(mut self) -> String {
        self.signal(Signal::TERM);
        let status = self.wait();
        let log = self.log();
        assert_eq!(status.code(), Some(0), "{log}");
        log
    }

    /// Runs a client command against this server.
    pub(crate) fn client(&self, arguments: &[&str], stdin: &[u8]) -> Output {
        let mut command = kvstore(arguments);
        command.env("KVSTORE_URL", &self.url);
        run(command, stdin)
    }

    /// Returns the host and port of the HTTP listener.
    pub(crate) fn address(&self) -> &str {
        self.url.trim_start_matches("http://")
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address()).expect("the server is listening");
        stream.set_read_timeout(Some(DEADLINE)).expect("the timeout is set");
        stream
    }

    /// Sends a GET request and returns the raw response, including its headers.
    pub(crate) fn http_get(&self, path: &str) -> String {
        self.http(&format!("GET {path}"), "", "")
    }

    /// Like `http_get`, for a request such as `POST /path`. Each header must end with CRLF.
    pub(crate) fn http(&self, request: &str, headers: &str, body: &str) -> String {
        http_request(self.address(), request, headers, body.as_bytes(), DEADLINE)
            .expect("a response")
    }

    /// Returns a field of the health response, such as `/storage/problem`, or null if it is missing.
    pub(crate) fn health(&self, pointer: &str) -> serde_json::Value {
        let response = self.http_get("/kv-store/v1/health/");
        let body = response.split_once("\r\n\r\n").expect("a body").1;
        let health: serde_json::Value = serde_json::from_str(body).expect("JSON");
        health.pointer(pointer).cloned().unwrap_or_default()
    }

    /// Returns the revision of an existing key.
    pub(crate) fn revision(&self, key: &str) -> u64 {
        let entry = expect_exit(&self.client(&["get", key, "-o", "json"], b""), 0);
        let entry: serde_json::Value = serde_json::from_str(&entry).expect("JSON");
        entry.get("revision").and_then(serde_json::Value::as_u64).expect("a revision")
    }

    /// Returns the value of a metric, or `None` if the server has not exported it yet.
    pub(crate) fn metric(&self, name: &str) -> Option<f64> {
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
        self.http_get("/metrics").lines().find_map(value)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.http_get("/kv-store/v1/health/leader/").starts_with("HTTP/1.1 200 ")
    }

    /// Returns the peak resident memory without the executable's pages.
    pub(crate) fn peak_memory_kib(&self) -> u64 {
        kvstore_testkit::peak_memory_kib(self.process.pid()).expect("the process exists")
    }

    /// Returns the current resident memory without the executable's pages.
    pub(crate) fn memory_kib(&self) -> u64 {
        kvstore_testkit::memory_kib(self.process.pid()).expect("the process exists")
    }
}

/// The header of a request with a JSON body.
pub(crate) const JSON: &str = "Content-Type: application/json\r\n";

/// Sends a PUT request and returns whether it was acknowledged within `limit`.
pub(crate) fn put(address: &str, key: &str, value: &[u8], limit: Duration) -> bool {
    let headers = "Prefer: return=minimal\r\nContent-Type: application/octet-stream\r\n";
    http_request(address, &format!("PUT /kv-store/v1/kv/{key}/"), headers, value, limit)
        .is_ok_and(|response| http_status(&response) / 100 == 2)
}

/// Reserves an address at which a server can be started repeatedly.
pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port().expect("a port"))
}

/// Waits until `condition` returns true, and panics after [`DEADLINE`].
#[track_caller]
pub(crate) fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    wait_until(description, DEADLINE, || Ok(condition())).expect("the condition is met in time");
}
