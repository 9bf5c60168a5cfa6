//! Tests that a signal ends a command that is stuck, and that the command removes its files.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpListener,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Instant,
};

use kvstore_testkit::Faults;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::running::{DEADLINE, ServerProcess, eventually, expect_exit, kvstore, text};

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

fn count_files(dir: &Path) -> usize {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| 1 + count_files(&entry.path())).sum()
}

/// Returns a stream that accepts no more output, and its other end.
fn full_stream() -> (UnixStream, UnixStream) {
    let (mut stream, reader) = UnixStream::pair().expect("a socket pair");
    stream.set_nonblocking(true).expect("a mode");
    while stream.write(&[0; 1_024]).is_ok() {}
    stream.set_nonblocking(false).expect("a mode");
    (stream, reader)
}

/// Runs `interrupt` for each command that creates files in a directory, and checks that it leaves
/// nothing there. The commands never finish, because their first table file stalls.
fn check_cleanup(variations: usize, interrupt: impl Fn(Command, &Path, usize)) {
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

    let revision = server.revision("key").to_string();
    let faults = Faults::new(dir.path(), "command");
    faults.break_disk("stall @.sst");
    for arguments in [
        &["check", "--restore", &archive, "--temp-dir", &scratch][..],
        &["undo", &archive, "--prefix", "k", "--at", &revision, "--temp-dir", &scratch],
        &["undo", &backup, "--prefix", "k", "--temp-dir", &scratch],
        &["restore", &archive, "--data-dir", &target],
        &["restore", &backup, "--data-dir", &target],
        &["backup", &target],
    ] {
        for variation in 0..variations {
            let mut command = kvstore(arguments);
            command.env("KVSTORE_URL", &server.url);
            command.envs(faults.environment().expect("the fault library"));

            interrupt(command, scratch.as_ref(), variation);
            assert_eq!(count_files(scratch.as_ref()), 0, "{arguments:?}, variation {variation}");
        }
    }
}

#[test]
fn commands_that_wait_for_the_disk_remove_their_files() {
    check_cleanup(SIGNALS.len(), |command, scratch, variation| {
        let description = format!("{command:?}");
        let child = spawn(command);
        eventually(&description, || contains_table_file(scratch));

        let message = interrupt(child, SIGNALS[variation], 130);
        assert!(message.contains("was interrupted by SIG"), "{description}: {message}");
    });
}

/// The command's work continues after the cleanup, while the last message waits for stderr.
#[test]
fn commands_that_have_just_started_do_not_create_their_files_again() {
    check_cleanup(5, |mut command, scratch, files_before| {
        let (stderr, _reader) = full_stream();
        let mut child = command.stderr(OwnedFd::from(stderr)).spawn().expect("the command starts");

        // `eventually` would pause for longer than these steps take.
        let deadline = Instant::now() + DEADLINE;
        while count_files(scratch) <= files_before && !contains_table_file(scratch) {
            assert!(Instant::now() < deadline, "{command:?} creates no files");
            thread::yield_now();
        }

        kill_process(Pid::from_child(&child), Signal::INT).expect("the command is running");
        eventually("the command exits", || child.try_wait().expect("a status").is_some());
        assert_eq!(child.wait().expect("a status").code(), Some(130), "{command:?}");
    });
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
