//! Tests that scheduled work that keeps failing degrades health without affecting readiness.

use std::fs;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{
    backup::create::file_names,
    support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

fn wait_for_failure(server: &ServerProcess, job: &str) {
    eventually(job, || server.health("/storage/problem").to_string().contains(job));
    assert_eq!(server.health("/status"), "degraded");
    assert!(server.http_get("/readyz").starts_with("HTTP/1.1 200"));
    expect_exit(&server.client(&["health"], b""), 0);
}

fn wait_for_recovery(server: ServerProcess) {
    eventually("health recovers", || server.health("/status") == "healthy");
    server.stop();
}

#[test]
fn unmounted_disk_degrades_health_until_it_returns() {
    let dir = TempDir::new().expect("a directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let backups = path("disk/backups");
    let archive = path("disk/archive");
    fs::create_dir_all(&backups).expect("a directory");
    fs::create_dir_all(&archive).expect("a directory");
    let server = ServerProcess::start(
        &dir.path().join("data"),
        &[
            "--backup-dir",
            &backups,
            "--backup-every=1s",
            "--archive",
            &archive,
            "--archive-every=1s",
        ],
    );
    server.wait_for("scheduled backup completed");
    eventually("the first snapshot", || server.health("/archive/last_snapshot_at").is_string());
    fs::rename(path("disk"), path("away")).expect("renamed");
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    wait_for_failure(&server, "cannot create a scheduled backup");
    wait_for_failure(&server, "cannot upload the log to the archive");
    let doctor = kvstore(&["doctor", "--listen", server.address(), "--data-dir", &path("data")]);
    let report = text(&run(doctor, b"").stdout);
    assert!(report.contains("cannot create a scheduled backup"), "{report}");
    fs::rename(path("away"), path("disk")).expect("renamed");
    wait_for_recovery(server);
}

#[test]
fn backups_that_retention_cannot_delete_are_reported() {
    let data = TempDir::new().expect("a directory");
    let backups = TempDir::new().expect("a directory");
    let location = format!("--backup-dir={}", backups.path().display());
    let server = ServerProcess::start(data.path(), &[&location]);
    server.wait_for("scheduled backup completed");
    server.stop();
    // A backup is renamed before it is deleted, so this file prevents the deletion even for root.
    let obstacle = backups.path().join(&file_names(backups.path())[0]).with_extension("partial");
    fs::write(&obstacle, "").expect("a file");
    let replaced_store = "kvstore-20010101T000000Z-ffffffff";
    fs::create_dir(backups.path().join(replaced_store)).expect("a directory");

    let server =
        ServerProcess::start(data.path(), &[&location, "--backup-every=1s", "--backup-keep=1"]);
    server.wait_for(replaced_store);
    wait_for_failure(&server, "cannot delete old backups");
    fs::remove_file(obstacle).expect("removed");
    wait_for_recovery(server);
}

#[test]
fn rejected_token_file_degrades_health_until_it_is_fixed() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("token");
    fs::write(&file, "old").expect("a file");
    let setting = format!("--token-file={}", file.display());
    let server = ServerProcess::start(&dir.path().join("data"), &[&setting]);
    for (content, cause) in [("${NEW}", "is a placeholder"), ("new\u{200b}", "u{200b}")] {
        fs::write(&file, content).expect("a file");
        eventually(cause, || {
            server.signal(Signal::HUP);
            server.log().contains(cause)
        });
        wait_for_failure(&server, "cannot reload the token file");
    }
    fs::write(&file, "new").expect("a file");
    server.signal(Signal::HUP);
    wait_for_recovery(server);
}
