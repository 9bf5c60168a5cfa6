//! Backups that a server makes by itself (`--backup-dir`): when, what is kept, and what happens where one can't be made.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    backup::create::{filled, names, on_a_small_disk, restore},
    support::running::{Server, eventually, expect_exit, kvstore, run},
};

/// The directory of a server's data, and one for backups.
fn places() -> (TempDir, PathBuf, PathBuf) {
    let dir = TempDir::new().expect("a directory");
    let (data, backups) = (dir.path().join("data"), dir.path().join("backups"));
    fs::create_dir(&backups).expect("a directory");
    (dir, data, backups)
}

fn arguments<'a>(backups: &'a Path, more: &[&'a str]) -> Vec<&'a str> {
    [&["--backup-dir", backups.to_str().expect("UTF-8")], more].concat()
}

fn health(server: &Server) -> Value {
    let health: Value =
        serde_json::from_str(&expect_exit(&server.client(&["health"], b""), 0)).expect("JSON");
    health.get("backup").cloned().unwrap_or_default()
}

const MADE: &str = "a backup was made";

#[test]
fn a_backup_is_made_at_once_and_not_at_the_next_start_and_can_be_restored() {
    let (dir, data, backups) = places();
    let server = Server::start(&data, &[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    assert!(
        health(&server).is_null() && !server.http_get("/metrics").contains("kvstore_backup_"),
        "none were asked for"
    );
    server.stop();

    let server = Server::start(&data, &arguments(&backups, &["--backup-every", "6h"]));
    server.wait_for(MADE);
    let made = names(&backups);
    assert_eq!(made.len(), 1, "{made:?}");
    eventually("health tells of it", || {
        health(&server)["age_seconds"].as_u64().is_some_and(|age| age < 60)
    });
    assert_eq!(health(&server)["failed"], false);
    let metrics = server.http_get("/metrics");
    assert!(metrics.contains("kvstore_backup_interval_seconds 21600"), "{metrics}");
    assert!(!metrics.contains("kvstore_backup_last_success_timestamp_seconds 0"), "{metrics}");
    server.stop();

    let server = Server::start(&data, &arguments(&backups, &["--backup-every", "6h"]));
    server.wait_for("backups are made on a schedule");
    assert!(health(&server)["last"].is_string(), "the one from before the restart counts");
    assert!(!server.stop().contains(MADE));
    assert_eq!(names(&backups), made);

    let (copy, restored) = (backups.join(&made[0]), dir.path().join("restored"));
    expect_exit(&run(kvstore(&["check", copy.to_str().expect("UTF-8")]), b""), 0);
    expect_exit(&run(restore(&copy, &restored), b""), 0);
    let server = Server::start(&restored, &[]);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
    server.stop();
}

#[test]
fn old_backups_go_once_there_is_a_new_one_and_nothing_else_does() {
    let (_dir, data, backups) = places();
    let server =
        Server::start(&data, &arguments(&backups, &["--backup-every", "1s", "--backup-keep", "2"]));
    server.wait_for(MADE);
    // Renamed, made by hand, or of others: none of these is the schedule's.
    let first = names(&backups).remove(0);
    fs::rename(backups.join(&first), backups.join("before-the-migration")).expect("renamed");
    expect_exit(
        &server.client(&["backup", backups.join("by-hand").to_str().expect("UTF-8")], b""),
        0,
    );
    let foreign = "kvstore-20010101T000000Z-ffffffff";
    fs::create_dir(backups.join(foreign)).expect("a directory");
    let of_the_schedule = || {
        let store = first.rsplit('-').next().expect("an identity").to_owned();
        names(&backups).into_iter().filter(|name| name.ends_with(&store)).collect::<Vec<_>>()
    };
    let mut seen = std::collections::BTreeSet::new();
    eventually("five more were made", || {
        seen.extend(of_the_schedule());
        seen.len() >= 5
    });
    server.stop();
    let left = of_the_schedule();
    assert!((2..=3).contains(&left.len()), "{left:?}");
    assert_eq!(left.last(), seen.last().max(left.last()), "the newest stay");
    for kept in ["before-the-migration", "by-hand", foreign] {
        assert!(backups.join(kept).is_dir(), "{kept} is gone");
    }
}

#[test]
fn a_server_that_was_killed_leaves_nothing_that_counts_and_goes_on_at_its_next_start() {
    let (_dir, data, backups) = places();
    filled(&data, &[]).stop();
    let mut server = Server::start(&data, &arguments(&backups, &[]));
    eventually("a backup is under way", || !names(&backups).is_empty());
    server.signal(Signal::KILL);
    server.wait();
    let left = names(&backups);
    let server = Server::start(&data, &arguments(&backups, &[]));
    if left.iter().all(|name| name.ends_with(".partial")) {
        server.wait_for(MADE);
    }
    server.stop();
    let left = names(&backups);
    assert!(left.len() == 1 && !left[0].ends_with(".partial"), "{left:?}");
}

#[test]
fn a_stop_does_not_wait_for_a_backup() {
    let (_dir, data, backups) = places();
    filled(&data, &[]).stop();
    let server = Server::start(&data, &arguments(&backups, &[]));
    eventually("a backup is under way", || !names(&backups).is_empty());
    let said = server.stop();
    assert!(!said.contains("a scheduled backup failed"), "{said}");
    assert!(
        names(&backups).iter().all(|name| !name.ends_with(".partial")),
        "{:?}",
        names(&backups)
    );
}

#[test]
fn what_keeps_a_backup_from_being_made_is_told_and_tried_again_while_the_server_serves() {
    let (dir, data, backups) = places();
    let failed = |server: &Server, reason: &str| {
        let said = server.wait_for("a scheduled backup failed");
        assert!(said.contains(reason), "{reason:?} is not in {said}");
        eventually("health tells of it", || health(server)["failed"] == true);
        expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    };
    let missing = dir.path().join("not/mounted");
    let server = Server::start(&data, &arguments(&missing, &["--backup-every", "1s"]));
    failed(&server, "it is not there");
    assert!(!missing.exists(), "it was made on the disk below");
    fs::create_dir_all(&missing).expect("a directory");
    server.wait_for(MADE);
    eventually("health is well again", || health(&server)["failed"] == false);
    server.stop();

    let inside = data.join("backups");
    fs::create_dir(&inside).expect("a directory");
    for (place, reason) in [
        (&inside, "lies in the data directory"),
        (&data, "lies in the data directory"),
        (&data.join("IDENTITY"), "not a directory"),
    ] {
        let server = Server::start(&data, &arguments(place, &[]));
        failed(&server, reason);
        server.stop();
    }
    fs::remove_dir(&inside).expect("it is empty");
    let server = Server::start(&data, &arguments(Path::new("/proc"), &[]));
    failed(&server, "can't be written");
    server.stop();
    assert_eq!(names(&backups), Vec::<String>::new());
}

/// A disk that gives back other bytes than it took.
#[test]
fn a_copy_that_was_damaged_does_not_count_and_the_one_before_stays() {
    let (_dir, data, backups) = places();
    filled(&data, &[]).stop();
    let server =
        Server::start(&data, &arguments(&backups, &["--backup-every", "1s", "--backup-keep", "1"]));
    server.wait_for(MADE);
    eventually("damage is found", || {
        for name in names(&backups).iter().filter(|name| name.ends_with(".partial")) {
            // Some are renamed or removed meanwhile.
            let files = fs::read_dir(backups.join(name).join("db")).into_iter().flatten().flatten();
            for file in
                files.filter_map(|file| fs::OpenOptions::new().write(true).open(file.path()).ok())
            {
                let _ = file.write_at(b"?", 0);
            }
        }
        server.said().contains("does not read back as it was written")
    });
    server.stop();
    let left = names(&backups);
    assert!(left.iter().any(|name| !name.ends_with(".partial")), "{left:?}");
}

#[test]
fn a_full_disk_keeps_the_backups_that_are_there() {
    let (_dir, data, backups) = places();
    filled(&data, &[]).stop();
    let (binary, data, disk) = (env!("CARGO_BIN_EXE_kvstore"), data.display(), backups.display());
    let line = format!(
        "mkdir '{disk}/older' && exec '{binary}' serve --listen 127.0.0.1:0 --data-dir '{data}' --backup-dir '{disk}' --free-space-floor-mb 1"
    );
    let mut server = Server::start_command(on_a_small_disk(&backups, &line, ""));
    let said = server.wait_for("a scheduled backup failed");
    assert!(said.contains("MiB free, and the backup needs"), "{said}");
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    // The disk is mounted for the server alone.
    let seen_by_the_server = format!("/proc/{}/root{disk}", server.pid().as_raw_nonzero());
    assert_eq!(names(Path::new(&seen_by_the_server)), ["older"]);
    server.signal(Signal::TERM);
    server.wait();
}
