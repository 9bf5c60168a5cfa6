//! What a restore has after the machine is lost, and what the server says of its archive meanwhile.

use std::{fs, path::Path};

use serde_json::Value;

use super::{DRAIN_MS, Site, caught_up, entries, health, put, says};
use crate::support::running::{Server, eventually, expect_exit, kvstore, run, text};

#[test]
fn a_lost_store_comes_back_whole_and_as_it_was_before_a_mistake() {
    let site = Site::new();
    let before = Server::start(Path::new(&site.path("data")), &[]);
    put(&before, "orders/0", "in the snapshot");
    assert_eq!(health(&before), Value::Null, "without an archive");
    before.stop();
    let server = site.serve("data");
    put(&server, "orders/1", &"large ".repeat(2_000));
    let (revision, time) = put(&server, "orders/2", "in the log");
    let before_mistake = entries(&server);
    expect_exit(&server.client(&["delete", "--prefix", "orders/", "--yes"], b""), 0);
    put(&server, "users/1", "later");
    let last = entries(&server);
    caught_up(&server);
    let state = health(&server);
    assert!(state["restorable_since"].is_string() && state["problem"].is_null(), "{state}");
    eventually("the metrics say the same", || {
        server.http_get("/metrics").contains("\nkvstore_archive_behind_seconds 0\n")
    });
    let metrics = server.http_get("/metrics");
    says(
        &metrics,
        &[
            "\nkvstore_archive_behind_bytes 0\n",
            "_requests_total{operation=\"put\"}",
            "\nkvstore_archive_last_snapshot_timestamp_seconds 1",
        ],
    );
    drop(server);
    fs::remove_dir_all(site.path("data")).expect("removable");

    says(&site.check(0), &["restorable: history ", "(revision 1) to ", "sound: "]);
    assert_eq!(site.restored(&[]), last);
    assert_eq!(site.restored(&["--at", &time]), before_mistake);
    assert_eq!(site.restored(&["--at", &revision]), before_mistake);
    // The writes of the last seconds may never have come.
    let warning = |into, time: &str| {
        text(&site.restore(into, &["--at", time]).stderr).contains("the archive ends at")
    };
    assert!(warning("late", &jiff::Timestamp::now().to_string()) && !warning("early", &time));
}

#[test]
fn the_last_writes_before_a_stop_are_archived() {
    let site = Site::new();
    // Nothing but the stop uploads the second write, and nothing is waited for: not even the first snapshot.
    let server = Server::start(
        Path::new(&site.path("data")),
        &["--archive", &site.place(), "--archive-every", "1h", "--drain-ms", DRAIN_MS],
    );
    put(&server, "first", "1");
    put(&server, "second", "2");
    let last = entries(&server);
    assert!(!server.stop().contains("lacks the last writes"));
    assert_eq!(site.restored(&[]), last);
}

#[test]
fn a_container_restores_where_it_has_no_store_and_only_there() {
    let site = Site::new();
    says(
        &expect_exit(&site.restore("data", &["--if-new"]), 0),
        &["nothing to restore", "holds no archive yet"],
    );
    let server = site.serve("data");
    put(&server, "k", "1");
    says(
        &expect_exit(&site.restore("data", &["--if-new"]), 0),
        &["nothing to restore", "has a store"],
    );
    let last = entries(&server);
    server.stop();
    says(&expect_exit(&site.restore("data", &["--if-new"]), 0), &["has a store"]);
    fs::remove_dir_all(site.path("data")).expect("removable");
    let done: Value =
        serde_json::from_str(&expect_exit(&site.restore("data", &["--if-new", "-o", "json"]), 0))
            .expect("JSON");
    assert_eq!((&done["restored"], &done["revision"]), (&true.into(), &1.into()), "{done}");
    let server = site.serve("data");
    assert_eq!(entries(&server), last);
    assert!(put(&server, "k", "2").0.len() > 12, "revisions are skipped, as after any restore");
}

#[test]
fn a_folder_of_backups_is_not_taken_for_an_empty_place() {
    let site = Site::new();
    let place = Path::new(&site.place()).to_owned();
    fs::write(place.join("kvstore-archive"), "").expect("writable");
    says(&expect_exit(&site.restore("data", &["--if-new"]), 0), &["holds no archive yet"]);
    fs::create_dir(place.join("kvstore-20261221T120000Z")).expect("a directory");
    says(&site.refused(&["--if-new"], 3), &["backup"]);
}

#[test]
fn a_start_that_misses_writes_names_the_archive() {
    let site = Site::new();
    let server = site.serve("data");
    put(&server, "k", "1");
    caught_up(&server);
    drop(server);
    fs::remove_dir_all(site.path("data/db-000001/wal")).expect("removable");
    let output = run(
        kvstore(&[
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--data-dir",
            &site.path("data"),
            "--archive",
            &site.place(),
        ]),
        b"",
    );
    expect_exit(&output, 4);
    says(
        &text(&output.stderr),
        &["acknowledged writes are missing", &format!("kvstore restore {}", site.place())],
    );
}
