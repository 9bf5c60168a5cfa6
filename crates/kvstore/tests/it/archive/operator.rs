//! The operator's commands: `archive status`, `archive snapshot` and the restore drill.

use std::{fs, path::Path, process::Output};

use serde_json::Value;

use super::{DRAIN_MS, Site, caught_up, entries, problem_with, put, says};
use crate::support::running::{Server, expect_exit, kvstore, run, text};

fn status(site: &Site, arguments: &[&str]) -> Output {
    run(kvstore(&[&["archive", "status", &site.place()], arguments].concat()), b"")
}

fn drill(site: &Site, arguments: &[&str]) -> Output {
    let scratch = site.path("scratch");
    fs::create_dir(&scratch).expect("a directory");
    let output = run(
        kvstore(
            &[&["check", &site.place(), "--restore", "--temp-dir", &scratch], arguments].concat(),
        ),
        b"",
    );
    fs::remove_dir(&scratch).expect("the drill leaves nothing behind");
    output
}

#[test]
fn a_requested_snapshot_repairs_an_archive_with_a_corrupt_log_object() {
    let site = Site::new();
    let server = site.serve("data");
    put(&server, "k", "1");
    caught_up(&server);
    fs::write(site.objects("log").pop().expect("an object"), "corrupt").expect("writable");
    put(&server, "k", "2");
    caught_up(&server);
    says(&site.check(4), &["is damaged", "Run `kvstore archive snapshot`"]);
    expect_exit(&drill(&site, &[]), 4);

    says(&expect_exit(&server.client(&["archive", "snapshot"], b""), 0), &["is in the archive"]);
    assert_eq!(site.restored(&[]), entries(&server));
    says(&site.check(4), &["affects only earlier points in time"]);
    expect_exit(&drill(&site, &[]), 0);
}

#[test]
fn a_snapshot_request_fails_without_an_archive_and_while_uploads_fail() {
    let site = Site::new();
    let output =
        Server::start(Path::new(&site.path("plain")), &[]).client(&["archive", "snapshot"], b"");
    expect_exit(&output, 2);
    says(&text(&output.stderr), &["does not write an archive"]);

    let server = site.serve("data");
    fs::rename(site.place(), site.path("unmounted")).expect("movable");
    let output = server.client(&["archive", "snapshot", "--timeout", "3"], b"");
    expect_exit(&output, 2);
    says(&text(&output.stderr), &["the snapshot is failing", "there is no directory"]);
}

#[test]
fn status_and_the_drill_report_what_can_be_restored() {
    let site = Site::new();
    expect_exit(&status(&site, &[]), 3);
    let server = site.serve("data");
    let (_, time) = put(&server, "k", "1");
    server.stop();

    says(
        &expect_exit(&status(&site, &[]), 0),
        &["(restored by default)", "1 snapshot,", &format!("to {time} (revision 1)")],
    );
    let listed: Value =
        serde_json::from_str(&expect_exit(&status(&site, &["-o", "json"]), 0)).expect("JSON");
    assert_eq!(listed["histories"][0]["restorable"][0]["to_revision"], 1, "{listed}");
    says(
        &expect_exit(&drill(&site, &[]), 0),
        &[&format!("revision 1; the last write was at {time}"), "seconds ago", "sound: "],
    );
    let drilled: Value =
        serde_json::from_str(&expect_exit(&drill(&site, &["-o", "json"]), 0)).expect("JSON");
    assert!(
        drilled["last_write"] == *time && drilled["last_write_age_seconds"].is_u64(),
        "{drilled}"
    );

    fs::remove_file(&site.objects("files")[0]).expect("removable");
    says(
        &expect_exit(&status(&site, &[]), 4),
        &["is missing", "the latest state cannot be restored"],
    );
    expect_exit(&drill(&site, &[]), 4);
}

#[test]
fn deleted_files_or_log_objects_are_noticed_and_replaced_under_writes() {
    for folder in ["files", "log", "snapshots"] {
        let site = Site::new();
        let server = site.serve("data");
        put(&server, "k", "1");
        caught_up(&server);
        site.objects(folder).iter().for_each(|object| fs::remove_file(object).expect("removable"));
        put(&server, "k", "2");
        problem_with(&server, "were deleted from the archive");
        caught_up(&server);
        assert_eq!(site.restored(&[]), entries(&server), "after deleting {folder}");
    }
}

#[test]
fn a_shutdown_replaces_objects_that_were_deleted_since_the_last_verification() {
    let site = Site::new();
    // With this interval, no periodic verification runs during the first 40 seconds.
    let server = Server::start(
        Path::new(&site.path("data")),
        &["--archive", &site.place(), "--archive-every", "1h", "--drain-ms", DRAIN_MS],
    );
    caught_up(&server);
    expect_exit(&server.client(&["archive", "snapshot"], b""), 0);
    put(&server, "k", "v");
    let last = entries(&server);
    site.objects("files").iter().for_each(|object| drop(fs::remove_file(object)));
    server.stop();
    assert_eq!(site.restored(&[]), last);
}
