//! Tests startup, shutdown, crashes, restarts and exit codes.

use std::{
    io::{Read, Write},
    path::Path,
};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

fn serve_fails(data_dir: &Path, code: i32) -> String {
    let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    command.arg(data_dir);
    let output = run(command, b"");
    expect_exit(&output, code);
    text(&output.stderr)
}

#[test]
fn data_survives_a_graceful_shutdown() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start(&data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    server.stop();
    let server = ServerProcess::start(&data, &[]);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
    server.stop();
}

#[test]
fn acknowledged_writes_survive_kill_9() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    for round in 0..3 {
        let mut server = ServerProcess::start(&data, &[]);
        for earlier in 0..round {
            assert_eq!(
                expect_exit(&server.client(&["get", &format!("k{earlier}")], b""), 0),
                earlier.to_string()
            );
        }
        expect_exit(&server.client(&["put", &format!("k{round}"), &round.to_string()], b""), 0);
        server.signal(Signal::KILL);
        assert_eq!(server.wait().code(), None, "killed");
    }
}

#[test]
fn directory_in_use_is_rejected_and_its_owner_keeps_running() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start(&data, &[]);
    assert!(serve_fails(&data, 3).contains("in use"));
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    server.stop();
}

#[test]
fn unusable_data_directory_is_rejected() {
    let dir = TempDir::new().expect("a directory");
    let foreign = dir.path().join("foreign");
    std::fs::create_dir(&foreign).expect("a directory");
    std::fs::write(foreign.join("thesis.tex"), "words").expect("a file");
    assert!(serve_fails(&foreign, 3).contains("--data-dir"));
    assert_eq!(
        std::fs::read_dir(&foreign).expect("the directory exists").count(),
        1,
        "the server left files in a directory that it does not own"
    );

    let file = dir.path().join("file");
    std::fs::write(&file, "").expect("a file");
    assert!(serve_fails(&file, 3).contains("--data-dir"));
    // Not even root can create a directory there.
    assert!(serve_fails(Path::new("/proc/kvstore-data"), 3).contains("--data-dir"));
}

#[test]
fn read_only_directory_is_rejected_and_not_modified() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start(&data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    server.stop();

    // Root ignores file modes, so run the server as a user who owns none of these files.
    let set_mode = |mode: &str| {
        expect_exit(&run(shell(&format!("chmod -R {mode} '{}'", dir.path().display())), b""), 0)
    };
    set_mode("a-w,a+rX");
    let binary = env!("CARGO_BIN_EXE_kvstore");
    let serve =
        format!("exec '{binary}' serve --listen 127.0.0.1:0 --data-dir '{}'", data.display());
    let output = if rustix::process::getuid().is_root() {
        let copy = dir.path().join("kvstore");
        set_mode("u+w");
        std::fs::copy(binary, &copy).expect("a copy that another user can run");
        set_mode("a-w,a+rX");
        let serve = serve.replace(binary, copy.to_str().expect("UTF-8"));
        run(
            shell(&format!(
                "exec setpriv --reuid=65534 --regid=65534 --clear-groups bash -c \"{serve}\""
            )),
            b"",
        )
    } else {
        run(shell(&serve), b"")
    };
    set_mode("u+w");
    expect_exit(&output, 3);
    let message = text(&output.stderr);
    assert!(
        message.contains("belongs to") && message.contains(" -R ") && !message.contains("aside"),
        "{message}"
    );
    let server = ServerProcess::start(&data, &[]);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
    server.stop();
}

fn shell(line: &str) -> std::process::Command {
    let mut shell = std::process::Command::new("bash");
    shell.args(["-c", line]);
    shell
}

#[test]
fn port_in_use_has_a_dedicated_exit_code() {
    let dir = TempDir::new().expect("a directory");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut command = kvstore(&["serve", "--listen", &address, "--data-dir"]);
    command.arg(dir.path().join("data"));
    let output = run(command, b"");
    expect_exit(&output, 6);
    assert!(text(&output.stderr).contains("--listen"), "{}", text(&output.stderr));
    assert!(
        !dir.path().join("data").exists(),
        "a server that failed to start left a data directory behind"
    );
}

#[test]
fn corrupt_data_has_a_dedicated_exit_code() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start(&data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    server.stop();
    let manifests: Vec<_> =
        walk(&data).into_iter().filter(|path| name_of(path).starts_with("MANIFEST-")).collect();
    assert_eq!(manifests.len(), 1, "{manifests:?}");
    let mut bytes = std::fs::read(&manifests[0]).expect("a manifest");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    std::fs::write(&manifests[0], &bytes).expect("it can be written");
    assert!(serve_fails(&data, 4).contains("the data is corrupt"));
}

fn walk(dir: &Path) -> Vec<std::path::PathBuf> {
    let entries =
        std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    entries.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Sends the headers of a PUT and half of its body, and waits until the server counts the request
/// as in flight.
fn start_partial_put(server: &ServerProcess) -> std::net::TcpStream {
    let mut stream = server.connect();
    stream
        .write_all(b"PUT /kv-store/v1/kv/slow/ HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\nContent-Length: 10\r\n\r\nfirst")
        .expect("half a request is sent");
    eventually("the request is in flight", || {
        let metrics = server.http_get("/metrics");
        // Wait for two requests in flight, because the request for the metrics is counted too.
        metrics.lines().any(|line| {
            line.strip_prefix("kvstore_requests_in_flight ")
                .is_some_and(|n| n.trim().parse::<f64>().is_ok_and(|n| n >= 2.0))
        })
    });
    stream
}

#[test]
fn shutdown_completes_in_flight_requests() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let mut server = ServerProcess::start(&data, &[]);
    let mut stream = start_partial_put(&server);
    server.signal(Signal::TERM);
    server.wait_for("shutting down");
    stream.write_all(b"again").expect("the rest is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 201 "), "{response}");
    assert_eq!(server.wait().code(), Some(0), "{}", server.log());
    let server = ServerProcess::start(&data, &[]);
    assert_eq!(expect_exit(&server.client(&["get", "slow"], b""), 0), "firstagain");
    server.stop();
}

#[test]
fn stalled_request_does_not_block_shutdown_indefinitely() {
    let dir = TempDir::new().expect("a directory");
    let mut server = ServerProcess::start(&dir.path().join("data"), &["--drain-ms", "200"]);
    let _stream = start_partial_put(&server);
    server.signal(Signal::TERM);
    assert_eq!(server.wait().code(), Some(0), "{}", server.log());
}

#[test]
fn second_signal_exits_immediately() {
    let dir = TempDir::new().expect("a directory");
    let mut server = ServerProcess::start(&dir.path().join("data"), &["--drain-ms", "600000"]);
    let _stream = start_partial_put(&server);
    server.signal(Signal::INT);
    server.wait_for("shutting down");
    signal_again(&server, Signal::INT);
    assert_eq!(server.wait().code(), Some(130), "{}", server.log());
}

/// Sends `signal` repeatedly until the server treats it as a second signal.
fn signal_again(server: &ServerProcess, signal: Signal) {
    eventually("the server recognizes a second signal", || {
        server.signal(signal);
        server.log().contains("second signal (")
    });
}

/// The `timeout` command signals the server and then its process group, so the server receives the
/// signal twice. The duplicate must not abort requests that are in flight.
#[test]
fn two_simultaneous_signals_count_as_one() {
    let dir = TempDir::new().expect("a directory");
    let mut server = ServerProcess::start(&dir.path().join("data"), &[]);
    let mut stream = start_partial_put(&server);
    server.signal(Signal::TERM);
    server.signal(Signal::INT);
    server.wait_for("shutting down");
    stream.write_all(b"again").expect("the rest is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 201 "), "{response}");
    assert_eq!(server.wait().code(), Some(0), "{}", server.log());
}

/// Static destructors must not run at exit, because they can cause SIGABRT while other threads are
/// still closing RocksDB. The preloaded destructor always aborts, which makes the failure
/// deterministic.
#[test]
fn two_signals_in_quick_succession_do_not_abort() {
    let dir = TempDir::new().expect("a directory");
    let library = dir.path().join("destructor.so");
    let source = "#include <stdlib.h>\n__attribute__((destructor)) static void run(void) { \
        abort(); }\n";
    expect_exit(
        &run(
            shell(&format!("cc -shared -fPIC -x c - -o '{}'", library.display())),
            source.as_bytes(),
        ),
        0,
    );
    let environment = [("LD_PRELOAD", library.to_str().expect("UTF-8"))];
    let data = dir.path().join("data");
    ServerProcess::start_with(&data, &[], &environment).stop();

    let mut server = ServerProcess::start_with(&data, &["--drain-ms", "600000"], &environment);
    let _stream = start_partial_put(&server);
    server.signal(Signal::TERM);
    server.wait_for("shutting down");
    signal_again(&server, Signal::TERM);
    assert_eq!(server.wait().code(), Some(130), "{}", server.log());
}

#[test]
fn failed_log_write_exits_and_keeps_acknowledged_writes() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    // Limit files to 2 MiB, so that a log write fails partway through, as it would on a broken
    // disk.
    let binary = env!("CARGO_BIN_EXE_kvstore");
    let line = format!(
        "trap '' XFSZ; ulimit -f 2048; exec '{binary}' serve --listen 127.0.0.1:0 --data-dir '{}'",
        data.display()
    );
    let mut server = ServerProcess::start_command(shell(&line));
    let value = vec![b'x'; 100_000];
    let mut acknowledged = 0;
    let failed = loop {
        let output = server.client(&["put", &format!("k{acknowledged:03}"), "-"], &value);
        if output.status.code() != Some(0) {
            break text(&output.stderr);
        }
        acknowledged += 1;
        assert!(acknowledged < 100, "no write failed");
    };
    assert!(failed.contains("may have taken effect"), "a failed write was reported as {failed}");
    assert_eq!(server.wait().code(), Some(5), "{}", server.log());
    assert!(server.log().contains("the store failed"), "{}", server.log());

    let server = ServerProcess::start(&data, &[]);
    let listed = expect_exit(&server.client(&["list", "--keys-only"], b""), 0);
    let present = listed.lines().count();
    assert!(
        acknowledged > 0 && (acknowledged..=acknowledged + 1).contains(&present),
        "{acknowledged} writes were acknowledged, but {present} exist"
    );
    server.stop();
}

/// The server must log that it rejects writes because of low disk space.
#[test]
fn full_disk_is_logged() {
    let dir = TempDir::new().expect("a directory");
    // The threshold is larger than any disk.
    let server =
        ServerProcess::start(&dir.path().join("data"), &["--free-space-floor-mb", "1000000000"]);
    let message = server.wait_for("the store is rejecting writes");
    assert!(message.contains("disk_full") && message.contains("free up disk space"), "{message}");
    server.stop();
}
