//! Tests that only the owning user can read the files that a store writes.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::Path,
    process::Command,
};

use rustix::process::getuid;
use tempfile::TempDir;

use crate::{
    backup::create::restore,
    support::running::{ServerProcess, expect_exit, run, text},
};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("the file exists").permissions().mode() & 0o777
}

#[track_caller]
fn assert_private(path: &Path) {
    assert_eq!(mode(path) & 0o077, 0, "others can read {}", path.display());
    if path.is_dir() {
        fs::read_dir(path)
            .expect("a directory")
            .for_each(|file| assert_private(&file.expect("a file").path()));
    }
}

/// Other users of the machine must not be able to read any data.
#[test]
fn data_backups_and_restored_stores_are_private_to_their_owner() {
    let dir = TempDir::new().expect("a directory");
    let (data, backup_dir, restored) =
        (dir.path().join("new/data"), dir.path().join("copy"), dir.path().join("restored"));
    let server = ServerProcess::start(&data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    expect_exit(&server.client(&["backup", backup_dir.to_str().expect("UTF-8")], b""), 0);
    assert_private(&data);
    server.stop();
    expect_exit(&run(restore(&backup_dir, &restored), b""), 0);
    for path in [&data, &backup_dir, &restored] {
        assert_private(path);
    }
}

/// Returns a kvstore command that runs without root's capability to bypass file permissions.
fn without_privileges(arguments: &[&str], directory: &Path) -> Command {
    let mut command = kvstore_testkit::program("setpriv");
    if getuid().is_root() {
        command.args(["--inh-caps=-all", "--bounding-set=-dac_override,-dac_read_search"]);
    }
    command.arg("--").arg(env!("CARGO_BIN_EXE_kvstore")).args(arguments).arg(directory);
    command
}

/// Running the server as root once leaves files that the normal user cannot read. The server and
/// `check` must report a permission problem instead of reporting corruption and advising to move
/// the data aside.
#[test]
fn files_of_another_user_are_not_reported_as_corrupt() {
    let dir = TempDir::new().expect("a directory");
    let (data, backup_dir) = (dir.path().join("data"), dir.path().join("copy"));
    let server = ServerProcess::start(&data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    expect_exit(&server.client(&["backup", backup_dir.to_str().expect("UTF-8")], b""), 0);
    server.stop();
    let assert_permission_error = |directory: &Path, file: &str, arguments: &[&str], exit: i32| {
        let path = directory.join(file);
        let original = fs::metadata(&path).expect("the file exists");
        if getuid().is_root() {
            chown(&path, Some(65_534), Some(65_534)).expect("root can change the owner");
        } else {
            fs::set_permissions(&path, Permissions::from_mode(0o000)).expect("ours");
        }
        let output = run(without_privileges(arguments, directory), b"");
        chown(&path, Some(original.uid()), Some(original.gid())).expect("the owner is restored");
        fs::set_permissions(&path, original.permissions()).expect("the permissions are restored");
        expect_exit(&output, exit);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(
            printed.contains(file) && printed.contains("it belongs to") && printed.contains(" -R "),
            "{file}, {arguments:?}: {printed}"
        );
        assert!(
            !printed.contains("aside")
                && !printed.contains("DAMAGED")
                && !printed.contains("restore a backup"),
            "{file}, {arguments:?}: {printed}"
        );
    };
    for file in
        ["LOCK", "IDENTITY", "CURRENT", "MARK", "db-000001", "db-000001/CURRENT", "db-000001/wal"]
    {
        assert_permission_error(
            &data,
            file,
            &["serve", "--listen", "127.0.0.1:0", "--data-dir"],
            3,
        );
        assert_permission_error(&data, file, &["check"], 3);
    }
    assert_permission_error(
        &data,
        "IDENTITY",
        &["doctor", "--listen", "127.0.0.1:0", "--data-dir"],
        1,
    );
    assert_permission_error(&backup_dir, "db/CURRENT", &["check"], 3);
    let server = ServerProcess::start(&data, &[]);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
    server.stop();
}

#[test]
fn world_access_is_removed_from_the_data_directory() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    fs::create_dir(&data).expect("a directory");
    for (original, expected) in [(0o755, 0o750), (0o777, 0o770), (0o700, 0o700)] {
        fs::set_permissions(&data, Permissions::from_mode(original)).expect("ours");
        let server = ServerProcess::start(&data, &[]);
        assert_eq!(
            server.log().contains("was accessible to all users of this machine"),
            original != expected,
            "{}",
            server.log()
        );
        assert_eq!(mode(&data), expected);
        server.stop();
    }
}
