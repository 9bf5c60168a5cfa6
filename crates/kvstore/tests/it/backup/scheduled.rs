//! Tests scheduled backups (`--backup-dir`): their timing, retention and failure handling.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    backup::create::{file_names, restore, start_filled_server, with_small_disk},
    support::running::{ServerProcess, eventually, expect_exit, kvstore, run},
};

/// Returns a temporary directory and the paths of a data directory and a backup directory inside
/// it.
fn create_dirs() -> (TempDir, PathBuf, PathBuf) {
    let dir = TempDir::new().expect("a directory");
    let (data, backups) = (dir.path().join("data"), dir.path().join("backups"));
    fs::create_dir(&backups).expect("a directory");
    (dir, data, backups)
}

fn arguments<'a>(backups: &'a Path, extra_arguments: &[&'a str]) -> Vec<&'a str> {
    [&["--backup-dir", backups.to_str().expect("UTF-8")], extra_arguments].concat()
}

fn backup_health(server: &ServerProcess) -> Value {
    let backup_health: Value =
        serde_json::from_str(&expect_exit(&server.client(&["health"], b""), 0)).expect("JSON");
    backup_health.get("backup").cloned().unwrap_or_default()
}

const BACKUP_CREATED: &str = "scheduled backup completed";

#[test]
fn first_backup_is_immediate_restorable_and_not_repeated_at_restart() {
    let (dir, data, backups) = create_dirs();
    let server = ServerProcess::start(&data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    assert!(
        backup_health(&server).is_null()
            && !server.http_get("/metrics").contains("kvstore_backup_"),
        "no backup status may be reported without `--backup-dir`"
    );
    server.stop();

    let server = ServerProcess::start(&data, &arguments(&backups, &["--backup-every", "6h"]));
    server.wait_for(BACKUP_CREATED);
    let created = file_names(&backups);
    assert_eq!(created.len(), 1, "{created:?}");
    eventually("the health response reports the backup", || {
        backup_health(&server)["age_seconds"].as_u64().is_some_and(|age| age < 60)
    });
    assert_eq!(backup_health(&server)["failed"], false);
    let metrics = server.http_get("/metrics");
    assert!(metrics.contains("kvstore_backup_interval_seconds 21600"), "{metrics}");
    assert!(!metrics.contains("kvstore_backup_last_success_timestamp_seconds 0"), "{metrics}");
    server.stop();

    let server = ServerProcess::start(&data, &arguments(&backups, &["--backup-every", "6h"]));
    server.wait_for("scheduled backups enabled");
    assert!(
        backup_health(&server)["last"].is_string(),
        "the backup from before the restart must count"
    );
    assert!(!server.stop().contains(BACKUP_CREATED));
    assert_eq!(file_names(&backups), created);

    let (backup_dir, restored) = (backups.join(&created[0]), dir.path().join("restored"));
    expect_exit(&run(kvstore(&["check", backup_dir.to_str().expect("UTF-8")]), b""), 0);
    expect_exit(&run(restore(&backup_dir, &restored), b""), 0);
    let server = ServerProcess::start(&restored, &[]);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
    server.stop();
}

#[test]
fn retention_deletes_only_old_scheduled_backups() {
    let (_dir, data, backups) = create_dirs();
    let server = ServerProcess::start(
        &data,
        &arguments(&backups, &["--backup-every", "1s", "--backup-keep", "2"]),
    );
    server.wait_for(BACKUP_CREATED);
    // Retention must ignore renamed backups, manual backups and backups of other stores.
    let first = file_names(&backups).remove(0);
    fs::rename(backups.join(&first), backups.join("before-the-migration")).expect("renamed");
    expect_exit(
        &server.client(&["backup", backups.join("by-hand").to_str().expect("UTF-8")], b""),
        0,
    );
    let foreign = "kvstore-20010101T000000Z-ffffffff";
    fs::create_dir(backups.join(foreign)).expect("a directory");
    let scheduled_backups = || {
        let store = first.rsplit('-').next().expect("an identity").to_owned();
        file_names(&backups).into_iter().filter(|name| name.ends_with(&store)).collect::<Vec<_>>()
    };
    let mut seen = std::collections::BTreeSet::new();
    eventually("five more backups are created", || {
        seen.extend(scheduled_backups());
        seen.len() >= 5
    });
    server.stop();
    let remaining = scheduled_backups();
    assert!((2..=3).contains(&remaining.len()), "{remaining:?}");
    assert_eq!(
        remaining.last(),
        seen.last().max(remaining.last()),
        "the newest backups must be kept"
    );
    for kept in ["before-the-migration", "by-hand", foreign] {
        assert!(backups.join(kept).is_dir(), "{kept} was deleted");
    }
}

#[test]
fn partial_backup_of_a_killed_server_is_replaced_after_restart() {
    let (_dir, data, backups) = create_dirs();
    start_filled_server(&data, &[]).stop();
    let mut server = ServerProcess::start(&data, &arguments(&backups, &[]));
    eventually("a backup is in progress", || !file_names(&backups).is_empty());
    server.signal(Signal::KILL);
    server.wait();
    let remaining = file_names(&backups);
    let server = ServerProcess::start(&data, &arguments(&backups, &[]));
    if remaining.iter().all(|name| name.ends_with(".partial")) {
        server.wait_for(BACKUP_CREATED);
    }
    server.stop();
    let remaining = file_names(&backups);
    assert!(remaining.len() == 1 && !remaining[0].ends_with(".partial"), "{remaining:?}");
}

#[test]
fn shutdown_does_not_wait_for_a_scheduled_backup() {
    let (_dir, data, backups) = create_dirs();
    start_filled_server(&data, &[]).stop();
    let server = ServerProcess::start(&data, &arguments(&backups, &[]));
    eventually("a backup is in progress", || !file_names(&backups).is_empty());
    let log = server.stop();
    assert!(!log.contains("scheduled backup failed"), "{log}");
    assert!(
        file_names(&backups).iter().all(|name| !name.ends_with(".partial")),
        "{:?}",
        file_names(&backups)
    );
}

#[test]
fn failed_backup_is_reported_and_retried_while_the_server_runs() {
    let (dir, data, backups) = create_dirs();
    let assert_backup_fails = |server: &ServerProcess, reason: &str| {
        let log = server.wait_for("scheduled backup failed");
        assert!(log.contains(reason), "{reason:?} is not in {log}");
        eventually("the health response reports the failure", || {
            backup_health(server)["failed"] == true
        });
        expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    };
    let missing = dir.path().join("not/mounted");
    let server = ServerProcess::start(&data, &arguments(&missing, &["--backup-every", "1s"]));
    assert_backup_fails(&server, "it does not exist");
    assert!(
        !missing.exists(),
        "the server must not create a missing backup directory, because its volume may be \
         unmounted"
    );
    fs::create_dir_all(&missing).expect("a directory");
    server.wait_for(BACKUP_CREATED);
    eventually("the failure is cleared from the health response", || {
        backup_health(&server)["failed"] == false
    });
    server.stop();

    let inside = data.join("backups");
    fs::create_dir(&inside).expect("a directory");
    for (backup_dir, reason) in [
        (&inside, "is inside the data directory"),
        (&data, "is inside the data directory"),
        (&data.join("IDENTITY"), "not a directory"),
    ] {
        let server = ServerProcess::start(&data, &arguments(backup_dir, &[]));
        assert_backup_fails(&server, reason);
        server.stop();
    }
    fs::remove_dir(&inside).expect("the directory is empty");
    let server = ServerProcess::start(&data, &arguments(Path::new("/proc"), &[]));
    assert_backup_fails(&server, "is not writable");
    server.stop();
    assert_eq!(file_names(&backups), Vec::<String>::new());
}

/// Simulates a disk that returns different bytes than were written.
#[test]
fn corrupt_backup_does_not_replace_the_previous_one() {
    let (_dir, data, backups) = create_dirs();
    start_filled_server(&data, &[]).stop();
    let server = ServerProcess::start(
        &data,
        &arguments(&backups, &["--backup-every", "1s", "--backup-keep", "1"]),
    );
    server.wait_for(BACKUP_CREATED);
    eventually("the corruption is detected", || {
        for name in file_names(&backups).iter().filter(|name| name.ends_with(".partial")) {
            // The server renames or removes these directories concurrently, so ignore errors.
            let files = fs::read_dir(backups.join(name).join("db")).into_iter().flatten().flatten();
            for file in
                files.filter_map(|file| fs::OpenOptions::new().write(true).open(file.path()).ok())
            {
                let _ = file.write_at(b"?", 0);
            }
        }
        server.log().contains("the backup failed checksum verification")
    });
    server.stop();
    let remaining = file_names(&backups);
    assert!(remaining.iter().any(|name| !name.ends_with(".partial")), "{remaining:?}");
}

#[test]
fn full_disk_does_not_delete_existing_backups() {
    let (_dir, data, backups) = create_dirs();
    start_filled_server(&data, &[]).stop();
    let (binary, data, disk) = (env!("CARGO_BIN_EXE_kvstore"), data.display(), backups.display());
    let line = format!(
        "mkdir '{disk}/older' && exec '{binary}' serve --listen 127.0.0.1:0 --data-dir '{data}' \
         --backup-dir '{disk}' --free-space-floor-mb 1"
    );
    let mut server = ServerProcess::start_command(with_small_disk(&backups, &line, ""));
    let log = server.wait_for("scheduled backup failed");
    assert!(log.contains("MiB free, but the backup needs"), "{log}");
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    // The disk is mounted only in the server's mount namespace.
    let seen_by_the_server = format!("/proc/{}/root{disk}", server.pid().as_raw_nonzero());
    assert_eq!(file_names(Path::new(&seen_by_the_server)), ["older"]);
    server.signal(Signal::TERM);
    server.wait();
}
