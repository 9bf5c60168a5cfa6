//! Tests a backup during which the server's disk fills up.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::create::{checkpoint_count, file_names, with_small_disk};
use crate::support::{
    noise::noise,
    running::{ServerProcess, eventually, expect_exit, free_address, kvstore, run, text},
};

/// Starts a server whose disk is below the floor once it holds 384 MiB. Also returns the path under
/// which this process can reach that disk.
pub(crate) fn start_on_own_disk(disk: &Path) -> (ServerProcess, PathBuf) {
    let (path, binary) = (disk.display(), env!("CARGO_BIN_EXE_kvstore"));
    let line = format!(
        "mount -o remount,size=1g '{path}' && \
         exec '{binary}' serve --listen {} --data-dir '{path}/data' --free-space-floor-mb 640 \
         --redis-listen 127.0.0.1:0",
        free_address()
    );
    let server = ServerProcess::start_command(with_small_disk(disk, &line, ""));
    let mounted = PathBuf::from(format!("/proc/{}/root{path}", server.pid().as_raw_nonzero()));
    (server, mounted)
}

#[test]
fn backup_is_aborted_and_releases_its_checkpoint() {
    let (disk, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (server, mounted) = start_on_own_disk(disk.path());
    let value = noise(1, 12 << 20);
    for key in ["a", "b", "c", "d", "e"] {
        expect_exit(&server.client(&["put", key, "-"], &value), 0);
    }
    let mut command = kvstore(&["backup", "copy", "--rate-mb", "1"]);
    command.env("KVSTORE_URL", &server.url).current_dir(target.path());
    let client = std::thread::spawn(move || run(command, b""));
    eventually("the backup is in progress", || target.path().join("copy.partial/db").exists());
    assert_eq!(checkpoint_count(&mounted.join("data")), 1);

    fs::write(mounted.join("other"), vec![0; 384 << 20]).unwrap();
    server.wait_for("aborting a backup");
    let output = client.join().unwrap();
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("the backup was interrupted"), "{output:?}");
    assert!(file_names(target.path()).is_empty());
    eventually("the checkpoint is removed", || checkpoint_count(&mounted.join("data")) == 0);
}
