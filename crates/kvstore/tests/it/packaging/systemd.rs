//! Tests the systemd integration without running systemd: the readiness notification and the format
//! of journal lines. `scripts/test-package.sh` tests the actual unit.

use std::{
    fs::{self, File},
    os::unix::{fs::MetadataExt, net::UnixDatagram},
    path::Path,
    process::{Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::running::{DEADLINE, kvstore};

/// Redirects a command's stderr to a file that the command treats as the journal.
fn with_journal(mut command: Command, journal: &Path) -> Command {
    let file = File::create(journal).expect("a file");
    let metadata = file.metadata().expect("the file exists");
    command
        .env("JOURNAL_STREAM", format!("{}:{}", metadata.dev(), metadata.ino()))
        .stdin(Stdio::null())
        .stderr(file);
    command
}

/// Each line must start with a syslog priority such as `<4>`, because `journalctl -p err` filters
/// by it. The startup banner must not appear between the JSON lines.
#[test]
fn journal_contains_only_json_lines_with_priorities() {
    let dir = TempDir::new().expect("a directory");
    let (journal, socket) = (dir.path().join("journal"), dir.path().join("notify"));
    let supervisor = UnixDatagram::bind(&socket).expect("a socket");
    supervisor.set_read_timeout(Some(DEADLINE)).expect("the timeout can be set");
    let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    command
        .arg(dir.path().join("data"))
        .env("NOTIFY_SOCKET", &socket)
        .env("KVSTORE_NO_SETTING", "1");
    let mut server = with_journal(command, &journal).spawn().expect("the server starts");

    let mut notification = [0; 64];
    let length =
        supervisor.recv(&mut notification).expect("the server sends a readiness notification");
    assert_eq!(&notification[..length], b"READY=1");
    let lines = fs::read_to_string(&journal).expect("text");
    let address = lines
        .split("\"address\":\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("an address");
    std::net::TcpStream::connect(address).expect("a ready server accepts connections");
    kill_process(Pid::from_child(&server), Signal::TERM).expect("the process is running");
    assert!(server.wait().expect("the server exits").success());

    let lines = fs::read_to_string(&journal).expect("text");
    assert!(
        lines.lines().any(|line| line.starts_with("<4>{") && line.contains("KVSTORE_NO_SETTING")),
        "{lines}"
    );
    assert!(
        lines.lines().any(|line| line.starts_with("<6>{") && line.contains("stopped")),
        "{lines}"
    );
    assert!(
        lines.lines().all(|line| line
            .get(3..)
            .is_some_and(|rest| rest.starts_with('{') && rest.ends_with('}'))),
        "{lines}"
    );
}

#[test]
fn startup_failure_is_logged_with_error_priority() {
    let dir = TempDir::new().expect("a directory");
    let journal = dir.path().join("journal");
    for (name, value) in [
        ("KVSTORE_MEMORY_MB", "lots"),
        ("KVSTORE_MEMORY_MB", "1"),
        ("KVSTORE_DATA_DIR", "/dev/null/x"),
    ] {
        let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0"]);
        command.env(name, value);
        let status = with_journal(command, &journal).status().expect("the server exits");
        assert!(!status.success());
        let lines = fs::read_to_string(&journal).expect("text");
        assert!(
            lines.lines().any(|line| line.starts_with("<3>error: ")),
            "unexpected journal for {name}={value}: {lines}"
        );
    }
}
