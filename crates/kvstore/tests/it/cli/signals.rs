//! Tests that a signal ends a command that is stuck, and that the command removes its files.

use std::{
    fs,
    io::Read as _,
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
};

use kvstore_testkit::Faults;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, text};

const SIGNALS: [Signal; 2] = [Signal::INT, Signal::TERM];

fn spawn(mut command: Command) -> Child {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the command starts")
}

/// Returns the command's stderr.
#[track_caller]
fn interrupt(mut child: Child, signal: Signal, code: i32) -> String {
    kill_process(Pid::from_child(&child), signal).expect("the command is running");
    eventually("the command exits", || child.try_wait().expect("a status").is_some());

    let output = child.wait_with_output().expect("the output");
    assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
    text(&output.stderr)
}

fn contains_table_file(dir: &Path) -> bool {
    let mut paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.any(|path| path.extension().is_some_and(|it| it == "sst") || contains_table_file(&path))
}

#[test]
fn commands_that_wait_for_the_disk_remove_their_files() {
    let dir = TempDir::new().expect("a directory");
    let [archive, backup, scratch, target] = ["archive", "backup", "scratch", "scratch/target"]
        .map(|name| dir.path().join(name).display().to_string());
    fs::create_dir(&archive).expect("a directory");
    fs::create_dir(&scratch).expect("a directory");

    let server = ServerProcess::start(&dir.path().join("data"), &["--archive", &archive]);
    for arguments in [&["put", "key", "value"][..], &["backup", &backup], &["archive", "snapshot"]]
    {
        expect_exit(&server.client(arguments, b""), 0);
    }

    let faults = Faults::new(dir.path(), "command");
    faults.break_disk("stall @.sst");
    for arguments in [
        &["check", "--restore", &archive, "--temp-dir", &scratch][..],
        &["undo", &archive, "--prefix", "k", "--at", "1", "--temp-dir", &scratch],
        &["undo", &backup, "--prefix", "k", "--temp-dir", &scratch],
        &["restore", &archive, "--data-dir", &target],
        &["restore", &backup, "--data-dir", &target],
        &["backup", &target],
    ] {
        for signal in SIGNALS {
            let mut command = kvstore(arguments);
            command.env("KVSTORE_URL", &server.url);
            command.envs(faults.environment().expect("the fault library"));
            let child = spawn(command);
            eventually(&arguments.join(" "), || contains_table_file(scratch.as_ref()));

            let message = interrupt(child, signal, 130);
            assert!(message.contains("was interrupted by SIG"), "{arguments:?}: {message}");
            assert_eq!(fs::read_dir(&scratch).expect("a directory").count(), 0, "{arguments:?}");
        }
    }
}

#[test]
fn export_ends_while_its_output_is_not_read() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    expect_exit(&server.client(&["put", "key"], &vec![b'v'; 2_000_000]), 0);

    for signal in SIGNALS {
        let mut child = spawn(kvstore(&["export", "-", "--url", &server.url]));
        child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("some output");
        interrupt(child, signal, 130);
    }
}

#[test]
fn server_stops_while_its_database_does_not_respond() {
    let database = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("postgres://kv@{}/kv", database.local_addr().expect("an address"));
    let child = spawn(kvstore(&[
        "serve",
        "--listen",
        "127.0.0.1:0",
        "--storage",
        "postgres",
        "--database-url",
        &url,
    ]));
    let _silent = database.accept().expect("a connection");

    let log = interrupt(child, Signal::TERM, 0);
    assert!(log.contains("stopped during startup"), "{log}");
}
