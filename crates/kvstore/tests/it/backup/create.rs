//! Tests `kvstore backup` against a running server: the backup's contents, cleanup, and
//! interruptions.

use std::{
    io::{Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
};

use kvstore_client::{BatchItem, Client};
use kvstore_testkit::wait_until;
use kvstore_types::{Key, limits::BACKUPS_MAX};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::{
    noise::noise,
    running::{DEADLINE, ServerProcess, eventually, expect_exit, kvstore, run, text},
};

/// Starts a server and fills it with 12 MiB of incompressible data.
pub(crate) fn start_filled_server(data: &Path, arguments: &[&str]) -> ServerProcess {
    let server = ServerProcess::start(data, arguments);
    for number in 0..12_u8 {
        let noise = noise(number.into(), 1 << 20);
        expect_exit(&server.client(&["put", &format!("noise/{number}"), "-"], &noise), 0);
    }
    server
}

pub(crate) fn checkpoint_count(data: &Path) -> usize {
    std::fs::read_dir(data.join("checkpoints")).map_or(0, Iterator::count)
}

/// Returns the sorted file names in a directory.
pub(crate) fn file_names(dir: &Path) -> Vec<String> {
    let mut file_names: Vec<_> = std::fs::read_dir(dir)
        .expect("a directory")
        .map(|file| file.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    file_names.sort();
    file_names
}

/// A background thread that writes consecutive numbers until it is stopped. Each number is written
/// to three keys in one batch.
struct SequenceWriter {
    acknowledged: Arc<AtomicU64>,
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl SequenceWriter {
    fn start(url: &str) -> Self {
        let (acknowledged, should_stop) =
            (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let thread = std::thread::spawn({
            let (acknowledged, should_stop, client) = (
                Arc::clone(&acknowledged),
                Arc::clone(&should_stop),
                Client::new(url, None).expect("a URL"),
            );
            move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()
                    .expect("a runtime");
                runtime.block_on(async {
                    for number in 1.. {
                        let item = |key: String, value: Vec<u8>| {
                            let key = Key::new(&key).expect("a key");
                            BatchItem { key, value: value.into(), ttl: None, condition: None }
                        };
                        // The small value is stored inline in its record, and the large one is
                        // stored separately.
                        let large = format!("{number:08}").into_bytes().repeat(1_000);
                        let items = [
                            item("small".into(), number.to_string().into()),
                            item("large".into(), large),
                            item(format!("log/{number:08}"), vec![]),
                        ];
                        client.batch(&items, None).await.expect("a batch is applied");
                        acknowledged.store(number, Ordering::SeqCst);
                        if should_stop.load(Ordering::SeqCst) {
                            return;
                        }
                    }
                });
            }
        });
        Self { acknowledged, should_stop, thread }
    }

    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Stops the writer and returns the last acknowledged number.
    fn stop(self) -> u64 {
        self.should_stop.store(true, Ordering::SeqCst);
        self.thread.join().expect("every batch was applied");
        self.acknowledged.load(Ordering::SeqCst)
    }
}

#[test]
fn backup_is_a_consistent_prefix_with_all_acknowledged_writes() {
    let dir = TempDir::new().expect("a directory");
    let (data, backup_dir) = (dir.path().join("data"), dir.path().join("copy"));
    let server = start_filled_server(&data, &[]);
    let writer = SequenceWriter::start(&server.url);
    eventually("some numbers are written", || writer.acknowledged() > 200);
    let before = writer.acknowledged();
    let output = expect_exit(
        &server.client(&["backup", backup_dir.to_str().expect("UTF-8"), "--rate-mb", "20"], b""),
        0,
    );
    let after = writer.acknowledged();
    assert!(after > before, "nothing was written while the backup ran");
    eventually("some more numbers are written", || writer.acknowledged() > after + 200);
    writer.stop();
    server.stop();
    assert_eq!(checkpoint_count(&data), 0, "the checkpoint must be removed");

    std::fs::remove_dir_all(&data).expect("wiped");
    let restored = run(restore(&backup_dir, &data), b"");
    let restored = expect_exit(&restored, 0);
    let revision = output
        .strip_prefix("backed up revision ")
        .and_then(|rest| rest.split_whitespace().next())
        .expect("a revision");
    assert!(
        restored.starts_with(&format!("restored revision {revision} ")),
        "backed up revision {revision}, but the restore printed: {restored}"
    );

    let server = ServerProcess::start(&data, &[]);
    let small: u64 =
        expect_exit(&server.client(&["get", "small"], b""), 0).parse().expect("a number");
    assert!(
        (before..=after + 1).contains(&small),
        "the backup contains {small}, but {before} was acknowledged before it started and {after} \
         after it finished"
    );
    let large = server.client(&["get", "large"], b"").stdout;
    assert_eq!(
        large,
        format!("{small:08}").into_bytes().repeat(1_000),
        "both keys must come from the same batch"
    );
    let logged = expect_exit(&server.client(&["list", "--prefix", "log/", "--keys-only"], b""), 0);
    let expected: String = (1..=small).map(|number| format!("log/{number:08}\n")).collect();
    assert!(
        logged == expected,
        "expected exactly the numbers up to {small}, but found {} lines",
        logged.lines().count()
    );
    assert_eq!(
        server.client(&["get", "noise/7"], b"").stdout.len(),
        1 << 20,
        "data that was already in SST files must be restored"
    );
    server.stop();
}

pub(crate) fn restore(backup: &Path, data: &Path) -> std::process::Command {
    let mut command = kvstore(&["restore"]);
    command.arg(backup).arg("--data-dir").arg(data);
    command
}

#[test]
fn backup_requires_new_or_empty_directory_and_leaves_no_temp_files() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
    std::fs::create_dir(path("empty")).expect("a directory");
    for name in ["new", "empty"] {
        expect_exit(&server.client(&["backup", &path(name)], b""), 0);
        let found = file_names(Path::new(&path(name)));
        assert_eq!(found, ["db", "kvstore-backup.b3", "kvstore-backup.json"], "{name}");
    }
    assert_eq!(file_names(dir.path()), ["data", "empty", "new"]);
    for name in ["new", "data", "new/kvstore-backup.json", "nowhere/else"] {
        let rejected = server.client(&["backup", &path(name)], b"");
        expect_exit(&rejected, 3);
        assert!(text(&rejected.stderr).contains(&path(name)), "{name}: {}", text(&rejected.stderr));
    }
    std::fs::create_dir(path("later.partial")).expect("a directory");
    let rejected = server.client(&["backup", &path("later")], b"");
    expect_exit(&rejected, 3);
    assert!(text(&rejected.stderr).contains("later.partial"), "{}", text(&rejected.stderr));
    server.stop();
    let unreachable = backup_without_server(&path("unreachable"), 7);
    assert!(unreachable.contains("kvstore serve"), "{unreachable}");
    assert!(!dir.path().join("unreachable.partial").exists());
}

/// Runs a backup against an unreachable server and returns its stderr.
fn backup_without_server(target: &str, code: i32) -> String {
    let output = run(kvstore(&["backup", target, "--url", "http://127.0.0.1:1"]), b"");
    expect_exit(&output, code);
    text(&output.stderr)
}

/// The client must check its destination first. Otherwise the server would create a checkpoint for
/// nothing and could reject other clients until it noticed the disconnect.
#[test]
fn invalid_destination_is_rejected_before_contacting_the_server() {
    let dir = TempDir::new().expect("a directory");
    let stderr = backup_without_server(&dir.path().join("nowhere/else").display().to_string(), 3);
    assert!(stderr.contains("nowhere/else.partial"), "{stderr}");
}

/// The partial backup is written next to the destination and then renamed. That rename cannot
/// succeed if the destination is a symlink or a mount point, so the command must reject it up
/// front.
#[test]
fn backup_does_not_replace_a_symlink() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    std::fs::create_dir(dir.path().join("elsewhere")).expect("a directory");
    let link = dir.path().join("link");
    std::os::unix::fs::symlink(dir.path().join("elsewhere"), &link).expect("a link");
    let rejected = server.client(&["backup", &link.display().to_string()], b"");
    expect_exit(&rejected, 3);
    assert!(
        text(&rejected.stderr).contains("specify a new directory inside it"),
        "{}",
        text(&rejected.stderr)
    );
    assert_eq!(file_names(dir.path()), ["data", "elsewhere", "link"]);
    let inside = link.join("backup");
    expect_exit(&server.client(&["backup", &inside.display().to_string()], b""), 0);
    server.stop();
}

#[test]
fn backup_requires_a_token() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start_with(
        &dir.path().join("data"),
        &[],
        &[("KVSTORE_TOKEN", "secret-token")],
    );
    let target = dir.path().join("copy");
    let target = target.to_str().expect("UTF-8");
    let rejected = server.client(&["backup", target], b"");
    expect_exit(&rejected, 2);
    assert!(text(&rejected.stderr).contains("KVSTORE_TOKEN"), "{}", text(&rejected.stderr));
    expect_exit(&server.client(&["backup", target, "--token", "secret-token"], b""), 0);
    server.stop();
}

#[test]
fn server_low_on_disk_space_rejects_backups() {
    let dir = TempDir::new().expect("a directory");
    let server =
        ServerProcess::start(&dir.path().join("data"), &["--free-space-floor-mb", "1000000000"]);
    let rejected =
        server.client(&["backup", dir.path().join("copy").to_str().expect("UTF-8")], b"");
    expect_exit(&rejected, 2);
    assert!(
        text(&rejected.stderr).contains("delete keys or free up disk space"),
        "{}",
        text(&rejected.stderr)
    );
    assert_eq!(file_names(dir.path()), ["data"]);
    server.stop();
}

/// Starts a backup that would take about 15 seconds, and waits for the response headers.
fn slow_backup(server: &ServerProcess) -> TcpStream {
    begin_backup(server, 1)
}

fn begin_backup(server: &ServerProcess, rate_mb: u32) -> TcpStream {
    let mut stream = server.connect();
    write!(
        stream,
        "GET /kv-store/v1/backup/?rate_mb={rate_mb} HTTP/1.1\r\nHost: localhost\r\n\r\n"
    )
    .expect("a request is sent");
    let mut headers = Vec::new();
    while !headers.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("the response headers");
        headers.extend(byte);
    }
    assert!(headers.starts_with(b"HTTP/1.1 200 "), "{}", text(&headers));
    stream
}

#[test]
fn slow_client_does_not_block_other_backups() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = start_filled_server(&data, &[]);
    let slow = slow_backup(&server);
    let target = dir.path().join("copy");
    expect_exit(&server.client(&["backup", target.to_str().expect("UTF-8")], b""), 0);
    assert_eq!(checkpoint_count(&data), 1, "the slow backup must still be running");
    drop(slow);
    eventually("the disconnected client's checkpoint is removed", || checkpoint_count(&data) == 0);
    server.stop();
}

#[test]
fn stalled_client_loses_its_backup_slot_to_the_next_client() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = start_filled_server(&data, &[]);
    let stalled: Vec<_> = (0..BACKUPS_MAX).map(|_| begin_backup(&server, 0)).collect();
    assert_eq!(checkpoint_count(&data), BACKUPS_MAX);
    let target = dir.path().join("copy");
    let target = target.to_str().expect("UTF-8");
    let rejected = server.client(&["backup", target], b"");
    expect_exit(&rejected, 2);
    assert!(
        text(&rejected.stderr).contains("backups is already in progress"),
        "{}",
        text(&rejected.stderr)
    );
    let acquires_slot = || Ok(server.http_get("/kv-store/v1/backup/").starts_with("HTTP/1.1 200 "));
    wait_until("a stalled backup loses its slot", DEADLINE, acquires_slot)
        .expect("a slot becomes available");
    assert_eq!(checkpoint_count(&data), BACKUPS_MAX - 1, "the other backups must still be running");
    drop(stalled);
    server.stop();
}

#[test]
fn shutdown_does_not_wait_indefinitely_for_a_backup() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let mut server = start_filled_server(&data, &["--drain-ms", "200"]);
    let target = dir.path().join("copy");
    let mut command = kvstore(&["backup", target.to_str().expect("UTF-8"), "--rate-mb", "1"]);
    command.env("KVSTORE_URL", &server.url);
    let client = std::thread::spawn(move || run(command, b""));
    eventually("the backup is in progress", || dir.path().join("copy.partial").join("db").exists());
    server.signal(Signal::TERM);
    assert_eq!(server.wait().code(), Some(0), "{}", server.log());
    let output = client.join().expect("the client exits");
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr).contains("the backup was interrupted"),
        "{}",
        text(&output.stderr)
    );
    assert_eq!(file_names(dir.path()), ["data"], "the interrupted backup left files behind");
    assert_eq!(checkpoint_count(&data), 0, "the server left its checkpoint behind");
}

#[test]
fn checkpoint_left_by_killed_server_is_removed_at_startup() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let mut server = start_filled_server(&data, &[]);
    let _backup = slow_backup(&server);
    server.signal(Signal::KILL);
    server.wait();
    assert_eq!(checkpoint_count(&data), 1);
    let server = ServerProcess::start(&data, &[]);
    assert_eq!(checkpoint_count(&data), 0);
    server.stop();
}

#[test]
fn sigint_stops_the_client_and_removes_the_partial_backup() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = start_filled_server(&data, &[]);
    let mut command =
        kvstore(&["backup", dir.path().join("copy").to_str().expect("UTF-8"), "--rate-mb", "1"]);
    command.env("KVSTORE_URL", &server.url);
    let mut client =
        command.stderr(std::process::Stdio::piped()).spawn().expect("the client starts");
    eventually("the backup is in progress", || dir.path().join("copy.partial").join("db").exists());
    let pid = Pid::from_raw(i32::try_from(client.id()).expect("a pid")).expect("a pid");
    kill_process(pid, Signal::INT).expect("the process exists");
    assert_eq!(client.wait().expect("the client exits").code(), Some(130));
    assert_eq!(file_names(dir.path()), ["data"]);
    eventually("the server has removed its checkpoint", || checkpoint_count(&data) == 0);
    server.stop();
}

/// The response is a plain tar archive, so a backup that another HTTP client downloads can be
/// unpacked and restored.
#[test]
fn backup_downloaded_with_curl_can_be_restored() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start(&data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    let backup_dir: PathBuf = dir.path().join("copy");
    std::fs::create_dir(&backup_dir).expect("a directory");
    let line = format!(
        "set -o pipefail; curl -sf {}/kv-store/v1/backup/ | tar -xf - -C '{}'",
        server.url,
        backup_dir.display()
    );
    let mut shell = std::process::Command::new("bash");
    shell.args(["-c", &line]);
    expect_exit(&run(shell, b""), 0);
    server.stop();
    expect_exit(&run(restore(&backup_dir, &dir.path().join("restored")), b""), 0);
    let server = ServerProcess::start(&dir.path().join("restored"), &[]);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
    server.stop();
}

#[test]
fn full_disk_is_reported_and_the_partial_backup_is_removed() {
    let dir = TempDir::new().expect("a directory");
    let server = start_filled_server(&dir.path().join("data"), &[]);
    let disk = dir.path().join("disk");
    std::fs::create_dir(&disk).expect("a directory");
    let binary = env!("CARGO_BIN_EXE_kvstore");
    let line =
        format!("'{binary}' backup {0}/copy; code=$?; ls -A {0}; exit $code", disk.display());
    let output = run(with_small_disk(&disk, &line, &server.url), b"");
    assert_eq!(expect_exit(&output, 3), "", "nothing is left on the disk");
    assert!(text(&output.stderr).contains("No space left on device"), "{}", text(&output.stderr));
    server.stop();
}

/// Returns a command that runs the shell command `line` with a 4 MiB file system mounted at `disk`.
/// The mount is private to the shell and disappears when the shell exits.
pub(crate) fn with_small_disk(disk: &Path, line: &str, url: &str) -> std::process::Command {
    let mut command = std::process::Command::new("unshare");
    if !rustix::process::getuid().is_root() {
        command.arg("--map-root-user");
    }
    let line = format!("mount -t tmpfs -o size=4m none '{}' && {line}", disk.display());
    command
        .args(["--mount", "bash", "-c", &line])
        .env("KVSTORE_URL", url)
        .env_remove("KVSTORE_TOKEN");
    command
}
