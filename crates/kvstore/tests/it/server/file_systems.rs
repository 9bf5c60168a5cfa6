//! Tests file systems that lack features that the store needs. `strace` simulates them by injecting
//! errors into system calls.

use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, run, text};

/// Returns a kvstore command in which the system calls `calls` fail with `error`.
fn with_failing_syscalls(calls: &str, error: &str, arguments: &[&str]) -> Command {
    let mut command = kvstore_testkit::program("strace");
    // `-D` runs the tracer as a grandchild, so the spawned process is kvstore itself.
    command.args([
        "-D",
        "-f",
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        &format!("trace={calls}"),
        "-e",
        &format!("inject={calls}:error={error}"),
    ]);
    command
        .arg(env!("CARGO_BIN_EXE_kvstore"))
        .args(arguments)
        .env_remove("KVSTORE_TOKEN")
        .env_remove("KVSTORE_URL");
    command
}

/// On a file system without hard links, such as exFAT, the error must explain the cause instead of
/// only referring to the server's log.
#[test]
fn backup_without_hard_links_suggests_export() {
    let dir = TempDir::new().expect("a directory");
    let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
    std::fs::create_dir(path("backups")).expect("a directory");
    let arguments = [
        "serve",
        "--listen",
        "127.0.0.1:0",
        "--data-dir",
        &path("data"),
        "--backup-dir",
        &path("backups"),
    ];
    let mut server =
        ServerProcess::start_command(with_failing_syscalls("link,linkat", "EPERM", &arguments));
    let message = server.wait_for("scheduled backup failed");
    assert!(
        message.contains("backups require hard links") && message.contains("kvstore export"),
        "{message}"
    );
    let rejected = server.client(&["backup", &path("copy")], b"");
    expect_exit(&rejected, 2);
    assert!(text(&rejected.stderr).contains("kvstore export"), "{}", text(&rejected.stderr));
    server.signal(Signal::TERM);
    server.wait();
}

/// Reporting "in use" would make users look for another process that does not exist.
#[test]
fn missing_lock_support_is_not_reported_as_directory_in_use() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data").to_str().expect("UTF-8").to_owned();
    for (error, expected) in [("ENOLCK", "No locks available"), ("ENOSYS", "not implemented")] {
        let output = run(
            with_failing_syscalls(
                "flock",
                error,
                &["serve", "--listen", "127.0.0.1:0", "--data-dir", &data],
            ),
            b"",
        );
        expect_exit(&output, 3);
        let message = text(&output.stderr);
        assert!(message.contains(expected) && !message.contains("in use"), "{message}");
    }
}
