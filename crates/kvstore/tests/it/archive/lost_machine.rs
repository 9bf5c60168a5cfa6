//! Tests which data can be restored after a machine is lost, and what the server reports about its
//! archive while it runs.

use std::{fs, path::Path};

use serde_json::Value;

use super::{
    ArchiveFixture, DRAIN_MS, archive_health, assert_contains_all, export_entries, put,
    wait_until_archived,
};
use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

#[test]
fn lost_store_is_restorable_to_latest_state_or_point_in_time() {
    let fixture = ArchiveFixture::new();
    let before = ServerProcess::start(Path::new(&fixture.path("data")), &[]);
    let (first, _) = put(&before, "orders/0", "in the snapshot");
    assert_eq!(archive_health(&before), Value::Null, "without an archive");
    before.stop();
    let server = fixture.serve("data");
    put(&server, "orders/1", &"large ".repeat(2_000));
    let (revision, time) = put(&server, "orders/2", "in the log");
    let before_mistake = export_entries(&server);
    expect_exit(&server.client(&["delete", "--prefix", "orders/", "--yes"], b""), 0);
    put(&server, "users/1", "later");
    let last = export_entries(&server);
    wait_until_archived(&server);
    let state = archive_health(&server);
    assert!(state["restorable_since"].is_string() && state["problem"].is_null(), "{state}");
    eventually("the metrics also show no lag", || {
        server.http_get("/metrics").contains("\nkvstore_archive_behind_seconds 0\n")
    });
    let metrics = server.http_get("/metrics");
    assert_contains_all(
        &metrics,
        &[
            "\nkvstore_archive_behind_bytes 0\n",
            "_requests_total{operation=\"put\"}",
            "\nkvstore_archive_last_snapshot_timestamp_seconds 1",
        ],
    );
    drop(server);
    fs::remove_dir_all(fixture.path("data")).expect("removable");

    assert_contains_all(
        &fixture.check(0),
        &["restorable: history ", &format!("(revision {first}) to "), "sound: "],
    );
    assert_eq!(fixture.restore_and_export(&[]), last);
    assert_eq!(fixture.restore_and_export(&["--at", &time]), before_mistake);
    assert_eq!(fixture.restore_and_export(&["--at", &revision]), before_mistake);
    // A restore past the end of the archive warns, because the most recent writes may never have
    // been uploaded.
    let warns = |into, time: &str| {
        text(&fixture.restore(into, &["--at", time]).stderr).contains("the archive ends at")
    };
    assert!(warns("late", &jiff::Timestamp::now().to_string()) && !warns("early", &time));
}

#[test]
fn shutdown_archives_the_final_writes() {
    let fixture = ArchiveFixture::new();
    // With this interval, only the shutdown uploads the second write. The test deliberately does
    // not wait for any upload, not even the first snapshot.
    let server = ServerProcess::start(
        Path::new(&fixture.path("data")),
        &["--archive", &fixture.location(), "--archive-every", "1h", "--drain-ms", DRAIN_MS],
    );
    put(&server, "first", "1");
    put(&server, "second", "2");
    let last = export_entries(&server);
    assert!(!server.stop().contains("the last writes were not archived"));
    assert_eq!(fixture.restore_and_export(&[]), last);
}

#[test]
fn restore_if_new_restores_only_when_no_store_exists() {
    let fixture = ArchiveFixture::new();
    assert_contains_all(
        &expect_exit(&fixture.restore("data", &["--if-new"]), 0),
        &["nothing to restore", "holds no archive yet"],
    );
    let server = fixture.serve("data");
    put(&server, "k", "1");
    assert_contains_all(
        &expect_exit(&fixture.restore("data", &["--if-new"]), 0),
        &["nothing to restore", "has a store"],
    );
    let last = export_entries(&server);
    let revision = server.revision("k");
    server.stop();
    assert_contains_all(&expect_exit(&fixture.restore("data", &["--if-new"]), 0), &["has a store"]);
    fs::remove_dir_all(fixture.path("data")).expect("removable");
    let report: Value = serde_json::from_str(&expect_exit(
        &fixture.restore("data", &["--if-new", "-o", "json"]),
        0,
    ))
    .expect("JSON");
    assert_eq!(
        (&report["restored"], &report["revision"]),
        (&true.into(), &revision.into()),
        "{report}"
    );
    let server = fixture.serve("data");
    assert_eq!(export_entries(&server), last);
    put(&server, "k", "2");
    assert!(server.revision("k") > revision + 1_000, "revisions are skipped, as after any restore");
}

#[test]
fn backup_directory_is_not_mistaken_for_an_empty_archive() {
    let fixture = ArchiveFixture::new();
    let location = Path::new(&fixture.location()).to_owned();
    fs::write(location.join("kvstore-archive"), "").expect("writable");
    assert_contains_all(
        &expect_exit(&fixture.restore("data", &["--if-new"]), 0),
        &["holds no archive yet"],
    );
    fs::create_dir(location.join("kvstore-20261221T120000Z")).expect("a directory");
    assert_contains_all(&fixture.restore_error(&["--if-new"], 3), &["backup"]);
}

#[test]
fn missing_writes_at_startup_suggest_restoring_the_archive() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    put(&server, "k", "1");
    wait_until_archived(&server);
    drop(server);
    fs::remove_dir_all(fixture.path("data/db-000001/wal")).expect("removable");
    let output = run(
        kvstore(&[
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--data-dir",
            &fixture.path("data"),
            "--archive",
            &fixture.location(),
        ]),
        b"",
    );
    expect_exit(&output, 4);
    assert_contains_all(
        &text(&output.stderr),
        &["acknowledged writes are missing", &format!("kvstore restore {}", fixture.location())],
    );
}
