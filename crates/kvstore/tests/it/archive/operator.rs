//! Tests the operator commands `archive status`, `archive snapshot` and `check --restore` (the
//! restore drill).

use std::{fs, path::Path, process::Output};

use serde_json::Value;

use super::{
    ArchiveFixture, DRAIN_MS, assert_contains_all, export_entries, put, wait_for_problem,
    wait_until_archived,
};
use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

fn status(fixture: &ArchiveFixture, arguments: &[&str]) -> Output {
    run(kvstore(&[&["archive", "status", &fixture.location()], arguments].concat()), b"")
}

fn drill(fixture: &ArchiveFixture, arguments: &[&str]) -> Output {
    let scratch = fixture.path("scratch");
    fs::create_dir(&scratch).expect("a directory");
    let output = run(
        kvstore(
            &[&["check", &fixture.location(), "--restore", "--temp-dir", &scratch], arguments]
                .concat(),
        ),
        b"",
    );
    fs::remove_dir(&scratch).expect("the drill leaves nothing behind");
    output
}

#[test]
fn a_requested_snapshot_repairs_an_archive_with_a_corrupt_log_object() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    put(&server, "k", "1");
    wait_until_archived(&server);
    fs::write(fixture.objects("log").pop().expect("an object"), "corrupt").expect("writable");
    put(&server, "k", "2");
    wait_until_archived(&server);
    assert_contains_all(&fixture.check(4), &["is corrupt", "Run `kvstore archive snapshot`"]);
    expect_exit(&drill(&fixture, &[]), 4);

    assert_contains_all(
        &expect_exit(&server.client(&["archive", "snapshot"], b""), 0),
        &["is in the archive"],
    );
    assert_eq!(fixture.restore_and_export(&[]), export_entries(&server));
    assert_contains_all(&fixture.check(4), &["only affects earlier points in time"]);
    expect_exit(&drill(&fixture, &[]), 0);
}

#[test]
fn a_snapshot_request_fails_without_an_archive_and_while_uploads_fail() {
    let fixture = ArchiveFixture::new();
    let output = ServerProcess::start(Path::new(&fixture.path("plain")), &[])
        .client(&["archive", "snapshot"], b"");
    expect_exit(&output, 2);
    assert_contains_all(&text(&output.stderr), &["does not write an archive"]);

    let server = fixture.serve("data");
    fs::rename(fixture.location(), fixture.path("unmounted")).expect("movable");
    let output = server.client(&["archive", "snapshot", "--timeout", "3"], b"");
    expect_exit(&output, 2);
    assert_contains_all(
        &text(&output.stderr),
        &["the snapshot is failing", "does not exist; create or mount it"],
    );
}

#[test]
fn status_and_the_drill_report_what_can_be_restored() {
    let fixture = ArchiveFixture::new();
    expect_exit(&status(&fixture, &[]), 3);
    let server = fixture.serve("data");
    let (_, time) = put(&server, "k", "1");
    let revision = server.revision("k");
    server.stop();

    assert_contains_all(
        &expect_exit(&status(&fixture, &[]), 0),
        &["(restored by default)", "1 snapshot,", &format!("to {time} (revision {revision})")],
    );
    let listed: Value =
        serde_json::from_str(&expect_exit(&status(&fixture, &["-o", "json"]), 0)).expect("JSON");
    assert_eq!(listed["histories"][0]["restorable"][0]["to_revision"], revision, "{listed}");
    assert_contains_all(
        &expect_exit(&drill(&fixture, &[]), 0),
        &[&format!("revision {revision}; the last write was at {time}"), "seconds ago", "sound: "],
    );
    let drilled: Value =
        serde_json::from_str(&expect_exit(&drill(&fixture, &["-o", "json"]), 0)).expect("JSON");
    assert!(
        drilled["last_write"] == *time && drilled["last_write_age_seconds"].is_u64(),
        "{drilled}"
    );

    fs::remove_file(&fixture.objects("files")[0]).expect("removable");
    assert_contains_all(
        &expect_exit(&status(&fixture, &[]), 4),
        &["is missing", "the latest state cannot be restored"],
    );
    expect_exit(&drill(&fixture, &[]), 4);
}

#[test]
fn deleted_files_or_log_objects_are_noticed_and_replaced_under_writes() {
    for dir_name in ["files", "log", "snapshots"] {
        let fixture = ArchiveFixture::new();
        let server = fixture.serve("data");
        put(&server, "k", "1");
        wait_until_archived(&server);
        fixture
            .objects(dir_name)
            .iter()
            .for_each(|object| fs::remove_file(object).expect("removable"));
        put(&server, "k", "2");
        wait_for_problem(&server, "were deleted from the archive");
        wait_until_archived(&server);
        assert_eq!(
            fixture.restore_and_export(&[]),
            export_entries(&server),
            "after deleting {dir_name}"
        );
    }
}

#[test]
fn a_shutdown_replaces_objects_that_were_deleted_since_the_last_verification() {
    let fixture = ArchiveFixture::new();
    // The verification interval grows with `--archive-every`, up to 40 seconds (`VERIFY_INTERVAL`).
    // With `--archive-every 1h`, the test therefore ends before the first periodic verification.
    let server = ServerProcess::start(
        Path::new(&fixture.path("data")),
        &["--archive", &fixture.location(), "--archive-every", "1h", "--drain-ms", DRAIN_MS],
    );
    wait_until_archived(&server);
    expect_exit(&server.client(&["archive", "snapshot"], b""), 0);
    put(&server, "k", "v");
    let last = export_entries(&server);
    fixture.objects("files").iter().for_each(|object| drop(fs::remove_file(object)));
    server.stop();
    assert_eq!(fixture.restore_and_export(&[]), last);
}
