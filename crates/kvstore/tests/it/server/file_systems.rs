//! File systems that can't do all that a store needs. `strace` has the system's calls answer as theirs do.

use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::running::{Server, expect_exit, run, text};

/// A command of the binary, in which these calls fail with this error.
fn failing(calls: &str, error: &str, arguments: &[&str]) -> Command {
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
fn without_hard_links_a_backup_names_the_export() {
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
    let mut server = Server::start_command(failing("link,linkat", "EPERM", &arguments));
    let said = server.wait_for("a scheduled backup failed");
    assert!(said.contains("no hard links") && said.contains("kvstore export"), "{said}");
    let refused = server.client(&["backup", &path("copy")], b"");
    expect_exit(&refused, 2);
    assert!(text(&refused.stderr).contains("kvstore export"), "{}", text(&refused.stderr));
    server.signal(Signal::TERM);
    server.wait();
}

/// Users looked for another process, and there was none.
#[test]
fn a_file_system_without_locks_is_not_a_directory_in_use() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data").to_str().expect("UTF-8").to_owned();
    for (error, told) in [("ENOLCK", "No locks available"), ("ENOSYS", "not implemented")] {
        let output = run(
            failing("flock", error, &["serve", "--listen", "127.0.0.1:0", "--data-dir", &data]),
            b"",
        );
        expect_exit(&output, 3);
        let said = text(&output.stderr);
        assert!(said.contains(told) && !said.contains("in use"), "{said}");
    }
}
