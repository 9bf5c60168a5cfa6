//! Tests restoring a store from a backup with `kvstore restore`, and the cases that it rejects.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{
    backup::create::{file_names, restore, start_filled_server, with_small_disk},
    support::running::{ServerProcess, expect_exit, kvstore, run, text},
};

/// Starts a server with data and backs it up. Returns the temporary directory, the running server
/// and the backup's path.
fn server_with_backup() -> (TempDir, ServerProcess, PathBuf) {
    let dir = TempDir::new().expect("a directory");
    let server = start_filled_server(&dir.path().join("data"), &[]);
    let backup_dir = dir.path().join("copy");
    expect_exit(
        &server.client(&["backup", backup_dir.to_str().expect("UTF-8"), "--rate-mb", "0"], b""),
        0,
    );
    (dir, server, backup_dir)
}

#[track_caller]
fn restore_error(backup: &Path, data: &Path, code: i32) -> String {
    let output = run(restore(backup, data), b"");
    expect_exit(&output, code);
    text(&output.stderr)
}

#[test]
fn restored_store_has_a_new_identity_and_records_its_origin() {
    let (dir, server, backup_dir) = server_with_backup();
    let data = dir.path().join("restored");
    fs::create_dir(&data).expect("an empty directory");
    expect_exit(&run(restore(&backup_dir, &data), b""), 0);
    let identity = |dir: &str| fs::read_to_string(dir).expect("an identity");
    let (old, new) = (
        identity(&format!("{}/data/IDENTITY", dir.path().display())),
        identity(&format!("{}/IDENTITY", data.display())),
    );
    let id = |text: &str| {
        text.lines().find_map(|line| line.strip_prefix("id ")).expect("an id").to_owned()
    };
    assert_ne!(id(&old), id(&new));
    let last = server.revision("noise/11");
    assert!(new.contains(&format!("restored from {} at revision {last}\n", id(&old))), "{new}");
    assert_eq!(
        file_names(&data),
        [".gitignore", "CURRENT", "IDENTITY", "LOCK", "MARK", "db-000001"]
    );
    // Both stores can run at the same time and change independently.
    let other = ServerProcess::start(&data, &[]);
    expect_exit(&other.client(&["put", "k", "of the other"], b""), 0);
    expect_exit(&server.client(&["get", "k"], b""), 1);
    // The restored store skips ahead, so it never reuses a revision that the original issues after
    // the backup.
    let first = other.revision("k");
    assert!(first > last + 1_000, "{first} after {last}");
    other.stop();
    // Only the first startup after the restore skips revisions before any write.
    let other = ServerProcess::start(&data, &[]);
    assert_eq!(other.health("/storage/applied_revision"), first);
    expect_exit(&other.client(&["put", "k", "again"], b""), 0);
    assert!((first + 1..first + (1 << 32)).contains(&other.revision("k")));
    other.stop();
    server.stop();
}

#[test]
fn restore_does_not_modify_a_non_empty_or_locked_directory() {
    let (dir, server, backup_dir) = server_with_backup();
    let data = dir.path().join("data");
    assert!(
        restore_error(&backup_dir, &data, 3).contains("in use"),
        "the running server holds the lock"
    );
    server.stop();
    assert!(restore_error(&backup_dir, &data, 3).contains("already contains data"));
    let foreign = dir.path().join("foreign");
    fs::create_dir(&foreign).expect("a directory");
    fs::write(foreign.join("thesis.tex"), "words").expect("a file");
    assert!(restore_error(&backup_dir, &foreign, 3).contains("thesis.tex"));
    assert_eq!(file_names(&foreign), ["thesis.tex"]);
    assert!(restore_error(&backup_dir, Path::new("/proc/kvstore-data"), 3).contains("--data-dir"));
    let server = ServerProcess::start(&data, &[]);
    assert_eq!(server.client(&["get", "noise/3"], b"").stdout.len(), 1 << 20);
    server.stop();
}

/// A package installation starts the server immediately, which creates an empty store. A restore
/// must be able to replace that store without the user having to delete the directory.
#[test]
fn restore_replaces_only_a_store_that_was_never_written() {
    let (dir, server, backup_dir) = server_with_backup();
    server.stop();
    let data = dir.path().join("new");
    let server = ServerProcess::start(&data, &[]);
    assert!(
        restore_error(&backup_dir, &data, 3).contains("in use"),
        "the running server holds the lock"
    );
    server.stop();

    // After a failed restore, the directory must still be usable by a server and by another
    // restore.
    let corrupt = dir.path().join("damaged");
    let copied = std::process::Command::new("cp")
        .arg("-r")
        .args([&backup_dir, &corrupt])
        .status()
        .expect("cp runs");
    assert!(copied.success());
    flip_bit(&largest_file(&corrupt), 500_000);
    restore_error(&corrupt, &data, 4);
    assert_eq!(file_names(&data), [""; 0]);
    ServerProcess::start(&data, &[]).stop();

    let notes = data.join("notes.txt");
    fs::write(&notes, "mine").expect("a file");
    assert!(
        restore_error(&backup_dir, &data, 3).contains("already contains \"notes.txt\";"),
        "a directory with a user's file must not be replaced"
    );
    fs::remove_file(notes).expect("removable");
    expect_exit(&run(restore(&backup_dir, &data), b""), 0);
    let server = ServerProcess::start(&data, &[]);
    assert_eq!(server.client(&["get", "noise/3"], b"").stdout.len(), 1 << 20);
    server.stop();
    assert!(restore_error(&backup_dir, &data, 3).contains("already contains data"));
}

#[test]
fn restore_does_not_replace_a_store_that_only_appears_unused() {
    let (dir, server, backup_dir) = server_with_backup();
    server.stop();
    let (emptied, killed) = (dir.path().join("emptied"), dir.path().join("torn"));
    let server = ServerProcess::start(&emptied, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    expect_exit(&server.client(&["delete", "k"], b""), 0);
    server.stop();
    assert!(
        restore_error(&backup_dir, &emptied, 3).contains("already contains data"),
        "a store whose change feed has entries must not be replaced"
    );

    let mut server = ServerProcess::start(&killed, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    server.signal(Signal::KILL);
    server.wait();
    let (log, aside) = (killed.join("db-000001/wal"), dir.path().join("aside"));
    fs::rename(&log, &aside).expect("the log is moved away");
    assert!(
        restore_error(&backup_dir, &killed, 3).contains("already contains data"),
        "the MARK file must show that a write was acknowledged, even without the log"
    );
    let _ = fs::remove_dir_all(&log);
    fs::rename(&aside, &log).expect("the log is moved back");
    let server = ServerProcess::start(&killed, &[]);
    assert_eq!(text(&server.client(&["get", "k"], b"").stdout), "v");
    server.stop();
}

/// Applies `change` to a copy of the backup, and asserts that restoring it fails and leaves nothing
/// behind. Returns the stderr of the restore.
fn restore_error_after(backup_dir: &Path, code: i32, change: impl Fn(&Path)) -> String {
    let dir = TempDir::new().expect("a directory");
    let changed = dir.path().join("changed");
    let copied = std::process::Command::new("cp")
        .arg("-r")
        .arg(backup_dir)
        .arg(&changed)
        .status()
        .expect("cp runs");
    assert!(copied.success());
    change(&changed);
    let stderr = restore_error(&changed, &dir.path().join("data"), code);
    assert_eq!(
        file_names(dir.path()),
        ["changed"],
        "files were left behind after this error: {stderr}"
    );
    stderr
}

fn flip_bit(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).expect("readable");
    *bytes.get_mut(offset).expect("an offset within the file") ^= 1;
    fs::write(path, bytes).expect("writable");
}

fn largest_file(backup: &Path) -> PathBuf {
    let files = file_names(&backup.join("db")).into_iter().map(|name| backup.join("db").join(name));
    files.max_by_key(|file| fs::metadata(file).map_or(0, |file| file.len())).expect("a file")
}

#[test]
fn corrupt_backup_is_rejected_and_the_file_is_named() {
    let (_dir, server, backup_dir) = server_with_backup();
    server.stop();
    let stderr =
        restore_error_after(&backup_dir, 4, |backup| flip_bit(&largest_file(backup), 500_000));
    assert!(stderr.contains(".blob") && stderr.contains("checksum"), "{stderr}");
    let stderr = restore_error_after(&backup_dir, 4, |backup| {
        fs::remove_file(largest_file(backup)).expect("removable")
    });
    assert!(stderr.contains(".blob is missing"), "{stderr}");
    let stderr = restore_error_after(&backup_dir, 4, |backup| {
        fs::write(largest_file(backup), "short").expect("writable")
    });
    assert!(stderr.contains("has 5 bytes"), "{stderr}");
    let stderr = restore_error_after(&backup_dir, 4, |backup| {
        fs::remove_file(backup.join("kvstore-backup.b3")).expect("removable")
    });
    assert!(stderr.contains("the backup was interrupted"), "{stderr}");
    let stderr = restore_error_after(&backup_dir, 4, |backup| {
        let text = fs::read_to_string(backup.join("kvstore-backup.json")).expect("readable");
        fs::write(
            backup.join("kvstore-backup.json"),
            text.replace("\"revision\": ", "\"revision\": 1"),
        )
        .expect("writable");
    });
    assert!(stderr.contains("kvstore-backup.json") && stderr.contains("checksum"), "{stderr}");
}

/// If the files of two backups are mixed up, the error must suggest that cause instead of only
/// reporting a missing file.
#[test]
fn files_from_another_store_are_identified_in_the_error() {
    let (dir, server, backup_dir) = server_with_backup();
    server.stop();
    let other = ServerProcess::start(&dir.path().join("other"), &[]);
    let other_backup_dir = dir.path().join("other-copy");
    expect_exit(&other.client(&["put", "of the other", "v"], b""), 0);
    expect_exit(&other.client(&["backup", other_backup_dir.to_str().expect("UTF-8")], b""), 0);
    other.stop();
    for (own, foreign) in [(&backup_dir, &other_backup_dir), (&other_backup_dir, &backup_dir)] {
        let error_with_foreign = |name: &str| {
            restore_error_after(own, 4, |backup| {
                let (path, from) = (backup.join(name), foreign.join(name));
                let moved = std::process::Command::new("bash")
                    .args(["-c", "rm -r \"$1\" && cp -r \"$2\" \"$1\"", "-"])
                    .args([&path, &from])
                    .status();
                assert!(moved.expect("bash runs").success());
            })
        };
        let stderr = error_with_foreign("db");
        assert!(
            stderr.contains(
                "may belong to a different backup or a different store; the manifest belongs to \
                 store "
            ),
            "{stderr}"
        );
        let stderr = error_with_foreign("kvstore-backup.json");
        assert!(
            stderr.contains("checksum")
                && stderr.contains("it was modified or belongs to a different backup"),
            "{stderr}"
        );
    }
}

/// kvstore manages the contents of data directories and backups. Other files inside them would be
/// treated as corruption or removed.
#[test]
fn destination_inside_a_data_directory_or_backup_is_rejected() {
    let (dir, server, backup_dir) = server_with_backup();
    let data = dir.path().join("data");
    for (path, expected) in [
        (data.join("copy"), "is inside the data directory"),
        (backup_dir.join("deep/copy"), "is inside the backup"),
    ] {
        let before = (file_names(&data), file_names(&backup_dir));
        let output = server.client(&["backup", path.to_str().expect("UTF-8")], b"");
        expect_exit(&output, 3);
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains(expected) && stderr.contains("specify a different directory"),
            "{stderr}"
        );
        assert!(restore_error(&backup_dir, &path, 3).contains(expected));
        assert_eq!(
            (file_names(&data), file_names(&backup_dir)),
            before,
            "the command created files"
        );
    }
    server.stop();
}

#[test]
fn non_backup_or_newer_backup_format_is_rejected() {
    let (dir, server, backup_dir) = server_with_backup();
    server.stop();
    let stderr = restore_error_after(&backup_dir, 3, |backup| {
        let text = fs::read_to_string(backup.join("kvstore-backup.json")).expect("readable");
        fs::write(
            backup.join("kvstore-backup.json"),
            text.replace("\"format\": ", "\"format\": 9"),
        )
        .expect("writable");
    });
    assert!(stderr.contains("use a newer version of kvstore"), "{stderr}");
    let stderr = restore_error_after(&backup_dir, 3, |backup| {
        fs::write(backup.join("kvstore-backup.json"), "{\"kind\": \"mail\"}").expect("writable")
    });
    assert!(stderr.contains("not a kvstore backup"), "{stderr}");
    let target = dir.path().join("target");
    for other in [
        dir.path().join("data"),
        dir.path().join("nowhere"),
        backup_dir.join("kvstore-backup.json"),
    ] {
        let stderr = restore_error(&other, &target, 3);
        assert!(stderr.contains("not a kvstore backup"), "{}: {stderr}", other.display());
    }
}

#[test]
fn full_disk_is_reported_and_the_partial_restore_is_removed() {
    let (dir, server, backup_dir) = server_with_backup();
    server.stop();
    let disk = dir.path().join("disk");
    fs::create_dir(&disk).expect("a directory");
    let binary = env!("CARGO_BIN_EXE_kvstore");
    let line = format!(
        "'{binary}' restore {} --data-dir {1}/data; code=$?; ls -A {1}; exit $code",
        backup_dir.display(),
        disk.display()
    );
    let output = run(with_small_disk(&disk, &line, ""), b"");
    assert_eq!(expect_exit(&output, 3), "", "nothing may be left on the disk");
    assert!(text(&output.stderr).contains("No space left on device"), "{}", text(&output.stderr));
    // A mount point existed before the restore, so the cleanup must not remove it.
    let line = format!(
        "'{binary}' restore {} --data-dir {1}; code=$?; ls -A {1}; exit $code",
        backup_dir.display(),
        disk.display()
    );
    let output = run(with_small_disk(&disk, &line, ""), b"");
    assert_eq!(expect_exit(&output, 3), "", "nothing may be left on the disk");
}

/// Simulates the files that a killed restore leaves behind. A server must not treat them as data,
/// and the next restore must start over.
#[test]
fn interrupted_restore_is_not_served_and_can_be_run_again() {
    let (dir, server, backup_dir) = server_with_backup();
    server.stop();
    let data = dir.path().join("restored");
    fs::create_dir_all(data.join("db-000001")).expect("directories");
    fs::write(data.join("RESTORING"), "").expect("a file");
    fs::write(data.join("LOCK"), "").expect("a file");
    fs::copy(largest_file(&backup_dir), data.join("db-000001/000099.sst")).expect("a file");
    let mut serve =
        crate::support::running::kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    serve.arg(&data);
    let output = run(serve, b"");
    expect_exit(&output, 3);
    assert!(text(&output.stderr).contains("run the restore again"), "{}", text(&output.stderr));
    expect_exit(&run(restore(&backup_dir, &data), b""), 0);
    assert!(!data.join("db-000001/000099.sst").exists());
    let server = ServerProcess::start(&data, &[]);
    assert_eq!(server.client(&["get", "noise/3"], b"").stdout.len(), 1 << 20);
    server.stop();
}

#[test]
fn every_command_that_refuses_a_directory_names_its_entries() {
    let dir = TempDir::new().expect("a directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let backup = path("backup");
    expect_exit(&server.client(&["backup", &backup], b""), 0);
    let refused = path("refused");
    fs::create_dir_all(path("refused/.snapshot")).expect("a directory");
    for name in [".gitkeep", ".DS_Store", "notes"] {
        fs::write(Path::new(&refused).join(name), "").expect("a file");
    }
    for command in [
        &["serve", "--listen", "127.0.0.1:0", "--data-dir"][..],
        &["doctor", "--listen", "127.0.0.1:0", "--data-dir"],
        &["restore", &backup, "--data-dir"],
        &["restore", "--data-dir", &path("new")],
        &["check"],
        &["backup"],
    ] {
        let output = server.client(&[command, &[&refused]].concat(), b"");
        let message = text(&output.stderr) + &text(&output.stdout);
        let expected = r#"contains ".DS_Store", ".gitkeep", ".snapshot" and 1 more; "#;
        assert!(!output.status.success() && message.contains(expected), "{command:?}: {message}");
    }
    server.stop();
}

#[test]
fn data_directory_can_come_from_the_environment() {
    let (dir, server, backup_dir) = server_with_backup();
    server.stop();

    let restored = dir.path().join("restored");
    let mut command = kvstore(&["restore"]);
    command.arg(&backup_dir).env("KVSTORE_DATA_DIR", &restored);
    expect_exit(&run(command, b""), 0);
    assert!(restored.join("IDENTITY").exists());
}
