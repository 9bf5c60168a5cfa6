//! File systems that can't do all that a store needs. `strace` has the system's calls answer as theirs do.

use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::running::{Server, expect_exit, run, text};

/// A command of the binary, in which these calls fail with this error.
fn with_failing_syscalls(calls: &str, error: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("strace");
    // The tracer is a grandchild: the process that is started is the binary.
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

/// `kvstore backup` said "see the server's log", where a file can have one name only (exFAT).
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
        Server::start_command(with_failing_syscalls("link,linkat", "EPERM", &arguments));
    let message = server.wait_for("a scheduled backup failed");
    assert!(message.contains("no hard links") && message.contains("kvstore export"), "{message}");
    let rejected = server.client(&["backup", &path("copy")], b"");
    expect_exit(&rejected, 2);
    assert!(text(&rejected.stderr).contains("kvstore export"), "{}", text(&rejected.stderr));
    server.signal(Signal::TERM);
    server.wait();
}

/// Users looked for another process, and there was none.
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
