//! Tests what a developer sees who runs a server in a terminal, inside a Git checkout.

use std::{fs, path::Path};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run};

/// Half of this drain time is longer than a test may wait.
const ENDLESS_DRAIN: [&str; 2] = ["--drain-ms", "600000"];

#[test]
fn only_sigterm_waits_for_a_load_balancer() {
    let dir = TempDir::new().expect("a directory");
    let start_probed = || {
        let server = ServerProcess::start(dir.path(), &ENDLESS_DRAIN);
        assert!(server.http_get("/readyz").starts_with("HTTP/1.1 200"));
        server
    };

    let mut server = start_probed();
    server.signal(Signal::INT);
    assert_eq!(server.wait().code(), Some(0), "{}", server.log());
    assert!(!server.log().contains("load balancer"), "{}", server.log());

    let server = start_probed();
    server.signal(Signal::TERM);
    server.wait_for("load balancer");
    assert!(server.http_get("/readyz").starts_with("HTTP/1.1 503"));
}

fn git(project: &Path, arguments: &[&str]) -> String {
    let mut command = kvstore_testkit::program("git");
    command.env_clear().current_dir(project).args(arguments);
    expect_exit(&run(command, b""), 0)
}

#[test]
fn git_stages_neither_a_new_nor_a_restored_data_directory() {
    let project = TempDir::new().expect("a directory");
    git(project.path(), &["init", "--quiet"]);
    fs::write(project.path().join("app.py"), "").expect("a file");

    let server = ServerProcess::start(&project.path().join("kvstore-data"), &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);

    let elsewhere = TempDir::new().expect("a directory");
    let backup = elsewhere.path().join("backup").display().to_string();
    expect_exit(&server.client(&["backup", &backup], b""), 0);
    server.stop();

    let mut restore = kvstore(&["restore", &backup, "--data-dir"]);
    restore.arg(project.path().join("restored"));
    expect_exit(&run(restore, b""), 0);

    git(project.path(), &["add", "."]);
    assert_eq!(git(project.path(), &["ls-files"]), "app.py\n");
}

/// `rm -r DIR/*` leaves the file behind, and projects keep an empty directory in Git with it.
#[test]
fn directory_with_only_a_gitignore_counts_as_empty_and_keeps_that_file() {
    let dir = TempDir::new().expect("a directory");
    let gitignore = dir.path().join(".gitignore");
    fs::write(&gitignore, "*\n!.gitignore\n").expect("a file");

    let mut doctor = kvstore(&["doctor", "--listen", "127.0.0.1:0", "--data-dir"]);
    doctor.arg(dir.path());
    expect_exit(&run(doctor, b""), 0);

    ServerProcess::start(dir.path(), &[]).stop();
    assert_eq!(fs::read_to_string(gitignore).expect("the file"), "*\n!.gitignore\n");
}
