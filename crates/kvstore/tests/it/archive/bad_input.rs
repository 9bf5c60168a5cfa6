//! Tests invalid archive locations, invalid restore targets, duplicated data directories and
//! corrupt objects. Each case must produce a specific error, and none may restore the wrong data.

use std::{fs, path::Path};

use super::{
    ArchiveFixture, archive_health, assert_contains_all, export_entries, histories, put,
    wait_until_archived,
};
use crate::support::{
    chromium::Browser,
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

/// The magic number at the end of a RocksDB SST file.
const SST_MAGIC: u64 = 0x88e2_41b7_85f4_cff7;

/// Starts a server that must exit with code 2, and returns its stderr.
#[track_caller]
fn startup_error(fixture: &ArchiveFixture, data: &str, arguments: &[&str]) -> String {
    let output = run(
        kvstore(
            &[&["serve", "--listen", "127.0.0.1:0", "--data-dir", &fixture.path(data)], arguments]
                .concat(),
        ),
        b"",
    );
    expect_exit(&output, 2);
    text(&output.stderr)
}

#[test]
fn invalid_archive_settings_are_rejected() {
    let fixture = ArchiveFixture::new();
    let location = fixture.location();
    ServerProcess::start(Path::new(&fixture.path("data")), &[]).stop();
    fs::create_dir_all(fixture.path("data/inside")).expect("a directory");
    for (arguments, message) in [
        (
            &[
                "--archive",
                &location,
                "--storage",
                "postgres",
                "--database-url",
                "postgres://127.0.0.1:1/x",
            ][..],
            "pgBackRest or WAL-G",
        ),
        (&["--archive-keep", "1d"], "set --archive"),
        (&["--archive", &location, "--archive-every", "0"], "at least 1 second"),
        (&["--archive", &location, "--archive-keep", "0"], "archive_keep is 0"),
        (&["--archive", &location, "--archive-keep", "7"], "archive_keep is 7 seconds"),
        (&["--archive", ""], "the archive location is empty"),
        (
            &["--archive", &fixture.path("data/inside")],
            "is a data directory or a backup, or is inside one",
        ),
        (
            &["--archive", &fixture.path("data")],
            "is a data directory or a backup, or is inside one",
        ),
    ] {
        assert_contains_all(&startup_error(&fixture, "data", arguments), &[message]);
    }
    assert_contains_all(
        &startup_error(&fixture, "new", &["--archive", &fixture.path("absent")]),
        &["does not exist; create or mount it", "absent"],
    );
}

#[test]
fn empty_server_does_not_start_on_another_stores_archive() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    put(&server, "k", "1");
    let last = export_entries(&server);
    server.stop();
    // Simulate the root directory of a new volume.
    fs::create_dir_all(fixture.path("empty/lost+found")).expect("a directory");
    let doctor = |data| {
        run(
            kvstore(&[
                "doctor",
                "--listen",
                "127.0.0.1:0",
                "--data-dir",
                &fixture.path(data),
                "--archive",
                &fixture.location(),
            ]),
            b"",
        )
    };
    for _ in 0..2 {
        assert_contains_all(
            &expect_exit(&doctor("empty"), 1),
            &[
                "PROBLEM  archive",
                "contains the archive of a different store",
                "-> restore that store",
            ],
        );
        let message = startup_error(&fixture, "empty", &["--archive", &fixture.location()]);
        assert_contains_all(
            &message,
            &[
                "contains the archive of a different store (last write: 20",
                &format!("kvstore restore {}", fixture.location()),
                "set --archive to a different location",
            ],
        );
    }
    // The suggested restore must work on the directory that the failed startup left behind.
    fixture.copy("empty", "container");
    assert_contains_all(
        &expect_exit(&fixture.restore("container", &["--if-new"]), 0),
        &[&format!("restored revision {} ", first_revision(&last))],
    );
    expect_exit(&fixture.restore("empty", &[]), 0);
    for data in ["data", "empty"] {
        assert_contains_all(&text(&doctor(data).stdout), &["ok       archive"]);
    }
    assert_eq!(export_entries(&fixture.serve("empty")), last);
}

#[test]
fn restore_rejects_existing_data_and_unavailable_points_in_time() {
    let fixture = ArchiveFixture::new();
    assert_contains_all(&fixture.restore_error(&["--at", "1"], 3), &["contains no archive"]);
    let before = ServerProcess::start(Path::new(&fixture.path("data")), &[]);
    let (early_revision, early_time) = put(&before, "k", "1");
    let from = format!("(revision {}) to ", put(&before, "k", "2").0);
    before.stop();
    let server = fixture.serve("data");
    let to = format!("(revision {})", put(&server, "k", "3").0);
    let unused_revision = (server.revision("k") + 1).to_string();
    let last = export_entries(&server);
    server.stop();

    let output = fixture.restore("data", &[]);
    expect_exit(&output, 3);
    assert_contains_all(&text(&output.stderr), &["already contains data"]);
    assert_eq!(export_entries(&ServerProcess::start(Path::new(&fixture.path("data")), &[])), last);
    for (arguments, message) in [
        (["--at", &early_time], "before the first snapshot"),
        (["--at", &early_revision], "before the first snapshot"),
        (["--at", &unused_revision], "after the last revision"),
        (["--history", "00000000000000ab"], "no such history"),
    ] {
        assert_contains_all(
            &fixture.restore_error(&arguments, 2),
            &[message, "Restorable: history ", &from, &to],
        );
    }
    assert_contains_all(
        &fixture.restore_error(&["--at", "9000-01-01T00:00:00Z"], 2),
        &["is in the future"],
    );
    for target in ["yesterday", "2026-12-21", "2026-12-21T12:00:00"] {
        assert_contains_all(
            &fixture.restore_error(&["--at", target], 2),
            &["a time with a time zone"],
        );
    }
}

/// The error must point to the correct archive location instead of mentioning a backup manifest or
/// suggesting an empty data directory.
#[test]
fn wrong_archive_path_error_suggests_the_correct_path() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    server.wait_for(&format!("  archive  {}", fixture.location()));
    server.wait_for("starting a new archive");
    server.stop();
    let snapshots =
        fixture.objects("snapshots")[0].parent().expect("a folder").display().to_string();
    fs::create_dir(fixture.path("mount")).expect("a directory");
    for (wrong_path, advice) in [
        (
            fixture.path(""),
            format!("specify one of the backups or archives inside it: {}", fixture.location()),
        ),
        (
            fixture.path("place/files"),
            format!("inside a backup or archive; specify {} instead\n", fixture.location()),
        ),
        (
            snapshots,
            format!("inside a backup or archive; specify {} instead\n", fixture.location()),
        ),
        (fixture.path("mount"), "it is empty".into()),
        (crate::support::running::BINARY.into(), "extract it with `tar -xf".into()),
        (fixture.path("plaec"), "the directory does not exist".into()),
    ] {
        for arguments in [
            &["restore", &wrong_path, "--data-dir", &fixture.path("new")][..],
            &["check", &wrong_path],
        ] {
            let output = run(kvstore(arguments), b"");
            expect_exit(&output, 3);
            assert_contains_all(&text(&output.stderr), &["backup or archive", &advice]);
        }
    }
}

/// Returns the revision of the first entry in an export with metadata.
fn first_revision(exported: &str) -> u64 {
    let line = exported.lines().next().expect("an entry");
    let entry: serde_json::Value = serde_json::from_str(line).expect("JSON");
    entry.get("revision").and_then(serde_json::Value::as_u64).expect("a revision")
}

/// A new or restored store skips a large range of revision numbers. If a user later passes a Unix
/// timestamp to `--at`, it is read as a revision in that range. The command must fail instead of
/// silently restoring the last revision before the skipped range.
#[test]
fn unix_timestamp_is_not_mistaken_for_a_revision() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("lost");
    put(&server, "k", "1");
    let first = server.revision("k");
    server.stop();
    expect_exit(&fixture.restore("data", &[]), 0);
    let server = fixture.serve("data");
    let (revision, time) = put(&server, "k", "2");
    server.stop();
    let seconds = time.parse::<jiff::Timestamp>().expect("a time").as_second();
    let advice = format!(
        "If that number is a Unix time, use --at {}",
        time.split_once('.').expect("a fraction").0
    );
    assert_contains_all(
        &fixture.restore_error(&["--at", &seconds.to_string()], 2),
        &["was skipped", &advice],
    );
    assert_contains_all(
        &fixture.restore_error(&["--at", &format!("{seconds}000")], 2),
        &["was skipped", &advice],
    );
    assert_contains_all(&fixture.restore_error(&["--at", "5000"], 2), &["was skipped"]);

    let skipped = (first + 5).to_string();
    let output = fixture.restore("skipped", &["--at", &skipped]);
    assert_contains_all(&expect_exit(&output, 0), &[&format!("restored revision {first} ")]);
    let warning = format!("revision {skipped} is not a restorable point");
    assert_contains_all(&text(&output.stderr), &[&warning]);
    assert!(!text(&fixture.restore("exact", &["--at", &revision]).stderr).contains("warning"));
}

/// The data browser must not show a green "healthy" status while archiving is failing.
#[test]
fn data_browser_shows_archive_problems() {
    let fixture = ArchiveFixture::new();
    let (server, browser) = (fixture.serve("data"), Browser::start());
    fs::rename(fixture.location(), fixture.path("share")).expect("movable");
    put(&server, "k", "while it is away");
    browser.open(&format!("{}/kv-store/admin/", server.url));
    browser.wait(
        "the problem",
        "document.querySelector('#health.bad')?.title.includes('does not exist; create or mount \
         it') === true",
    );
    assert_contains_all(
        &browser.run("return document.getElementById('health').innerText").to_string(),
        &["archive has a problem"],
    );
    browser.screenshot("archive-problem");
    fs::rename(fixture.path("share"), fixture.location()).expect("movable");
    browser.wait(
        "the problem to clear",
        "document.querySelector('#health.quiet')?.innerText.startsWith('healthy') === true",
    );
}

#[test]
fn histories_of_two_cloned_servers_are_both_restorable() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("one");
    let (shared, _) = put(&server, "k", "of both");
    let before_copy = export_entries(&server);
    server.stop();
    fixture.copy("one", "two");
    let servers = [fixture.serve("one"), fixture.serve("two")];
    for round in 0..2 {
        for (name, server) in ["one", "two"].iter().zip(&servers) {
            put(server, "k", &format!("{round} of {name}"));
            wait_until_archived(server);
        }
    }
    let [one, two] = servers.map(|server| export_entries(&server));

    let message = fixture.restore_error(&[], 2);
    assert_contains_all(&message, &["it is unclear which is newer", "--history"]);
    let restored: Vec<_> = histories(&message)
        .iter()
        .map(|history| fixture.restore_and_export(&["--history", history]))
        .collect();
    assert_eq!(restored, [two, one]);
    assert_eq!(
        fixture.restore_and_export(&["--at", &shared]),
        before_copy,
        "both histories contain that revision"
    );
    assert_contains_all(&fixture.check(0), &["written side by side"]);
    let restarted = fixture.serve("one");
    assert_contains_all(
        &archive_health(&restarted)["problem"].to_string(),
        &["another server writes history", "nothing is deleted"],
    );
}

#[test]
fn disk_rollback_keeps_both_branches_and_ambiguous_restore_needs_history_flag() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    put(&server, "k", "yesterday");
    server.stop();
    fixture.copy("data", "image");
    let yesterday = fixture.restore_and_export(&[]);
    let server = fixture.serve("data");
    let (revision, time) = put(&server, "k", "today");
    let today = export_entries(&server);
    server.stop();
    let server = fixture.serve("image");
    put(&server, "other", "after the disk went back");
    let newest = export_entries(&server);
    server.stop();

    assert_eq!(fixture.restore_and_export(&[]), newest);
    assert_contains_all(
        &fixture.restore_error(&["--at", &revision], 2),
        &["is ambiguous, because history"],
    );
    let message = fixture.restore_error(&["--at", &time], 2);
    assert_contains_all(&message, &["is ambiguous, because history", "--history"]);
    let restored: Vec<_> = histories(&message)
        .iter()
        .map(|history| fixture.restore_and_export(&["--at", &time, "--history", history]))
        .collect();
    assert_eq!(restored, [yesterday, today]);
}

/// A restore must not silently choose the old machine's state over the store that replaced it.
#[test]
fn rebooted_lost_machine_does_not_hide_the_restored_store() {
    let fixture = ArchiveFixture::new();
    fixture.serve("lost").stop();
    expect_exit(&fixture.restore("new", &[]), 0);
    let mut states = Vec::new();
    for name in ["new", "lost"] {
        let server = fixture.serve(name);
        put(&server, "k", name);
        states.insert(0, export_entries(&server));
        server.stop();
    }
    let message = fixture.restore_error(&[], 2);
    assert_eq!(
        histories(&message)
            .iter()
            .map(|history| fixture.restore_and_export(&["--history", history]))
            .collect::<Vec<_>>(),
        states
    );
    assert_contains_all(&fixture.check(0), &["needs --history"]);
}

/// If the volume is not mounted, the server must not start a new archive on the local disk and then
/// delete the log records that it was keeping for the real archive.
#[test]
fn empty_mount_point_is_not_mistaken_for_the_archive() {
    let fixture = ArchiveFixture::new();
    fixture.serve("data").stop();
    fs::rename(fixture.location(), fixture.path("share"))
        .and_then(|()| fs::create_dir(fixture.location()))
        .expect("an empty directory");
    let server = ServerProcess::start(
        Path::new(&fixture.path("data")),
        &["--archive", &fixture.location(), "--archive-every", "1"],
    );
    put(&server, "k", "while it is not mounted");
    eventually("the health response reports the empty location", || {
        archive_health(&server)["problem"].to_string().contains("is empty, although this store has")
    });
    fs::rename(fixture.path("share"), fixture.location())
        .expect("nothing was written to the mount point");
    wait_until_archived(&server);

    // Repeat the scenario while the server is running.
    fs::rename(fixture.location(), fixture.path("share"))
        .and_then(|()| fs::create_dir(fixture.location()))
        .expect("an empty directory");
    put(&server, "k", "after it was unmounted");
    eventually("the health response reports the empty location again", || {
        archive_health(&server)["problem"].to_string().contains("is empty, although")
    });
    fs::rename(fixture.path("share"), fixture.location())
        .expect("nothing was written to the mount point");
    wait_until_archived(&server);
    assert_eq!(fixture.restore_and_export(&[]), export_entries(&server));
}

#[test]
fn bit_flip_in_sst_file_log_or_manifest_is_detected() {
    let fixture = ArchiveFixture::new();
    let before = ServerProcess::start(Path::new(&fixture.path("data")), &[]);
    put(&before, "k", "in a table");
    before.stop();
    let server = fixture.serve("data");
    let (intact_revision, _) = put(&server, "k", "in the first object");
    wait_until_archived(&server);
    let before_corruption = export_entries(&server);
    put(&server, "k", "in the second object");
    server.stop();

    let is_sst_file = |path: &&std::path::PathBuf| {
        fs::read(path).expect("a file").ends_with(&SST_MAGIC.to_le_bytes())
    };
    let sst_file = fixture.objects("files").iter().find(is_sst_file).cloned();
    for object in [sst_file, fixture.objects("snapshots").pop(), fixture.objects("log").pop()]
        .map(|object| object.expect("an object"))
    {
        let (intact, name) = (
            fs::read(&object).expect("a file"),
            object.file_name().expect("a name").to_string_lossy(),
        );
        let mut flipped = intact.clone();
        flipped[intact.len() / 3] ^= 1;
        fs::write(&object, flipped).expect("writable");
        assert_contains_all(&fixture.check(4), &[&name, "is corrupt", "DAMAGED: ", "1 finding"]);
        let message = fixture.restore_error(&[], 4);
        assert_contains_all(&message, &[&name, "is corrupt"]);
        if object.parent().is_some_and(|parent| parent.ends_with("log")) {
            assert_contains_all(
                &message,
                &[&format!("Use `--at {intact_revision}` to restore the state before that object")],
            );
            assert_eq!(fixture.restore_and_export(&["--at", &intact_revision]), before_corruption);
        }
        fs::write(&object, intact).expect("writable");
    }
    fixture.check(0);

    let sst_file = fixture.objects("files").iter().find(is_sst_file).cloned().expect("an SST file");
    fs::write(&sst_file, vec![0; fs::read(&sst_file).expect("an SST file").len()])
        .expect("writable");
    assert_contains_all(&fixture.check(4), &["Delete it and restart the server"]);
    fs::remove_file(sst_file).expect("removable");
    let last = export_entries(&fixture.serve("data"));
    assert_eq!(fixture.restore_and_export(&[]), last);
}

#[test]
fn objects_deleted_by_lifecycle_rule_are_reported_and_reuploaded() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    for value in ["1", "2", "3"] {
        // In database 0, the first write would take a second record for its marker.
        put(&server, "db1:k", value);
        wait_until_archived(&server);
    }
    let last = export_entries(&server);
    server.stop();

    let first = (first_revision(&last) - 2).to_string();
    fs::remove_file(&fixture.objects("log")[1]).expect("removable");
    assert_contains_all(
        &fixture.check(4),
        &["records 2 to 2 are missing from the log", "to 20", &format!("(revision {first})")],
    );
    assert_contains_all(&fixture.restore_error(&[], 4), &["records 2 to 2 are missing", "--at"]);
    fixture.objects("files").iter().for_each(|file| fs::remove_file(file).expect("removable"));
    assert_contains_all(&fixture.check(4), &["files/", "is missing"]);
    assert_contains_all(&fixture.restore_error(&["--at", &first], 4), &["files/", "is missing"]);

    let server = fixture.serve("data");
    server.wait_for("archive objects are missing");
    eventually("the health response reports the lost objects", || {
        archive_health(&server)["problem"]
            .to_string()
            .contains("remove any bucket lifecycle rule that deletes objects by age")
    });
    assert_eq!(fixture.restore_and_export(&[]), last);
}
