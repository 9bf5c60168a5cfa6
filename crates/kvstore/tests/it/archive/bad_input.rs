//! Wrong places, wrong moments, copies of a data directory and damaged objects: each gets its answer, and none a wrong store.

use std::{fs, path::Path};

use super::{Site, caught_up, entries, health, histories, put, says};
use crate::support::{
    chromium::Browser,
    running::{Server, eventually, expect_exit, kvstore, run, text},
};

/// The last bytes of a table of RocksDB.
const TABLE_MAGIC: u64 = 0x88e2_41b7_85f4_cff7;

/// The message of a start that is refused.
#[track_caller]
fn refused_start(site: &Site, data: &str, arguments: &[&str]) -> String {
    let output = run(
        kvstore(
            &[&["serve", "--listen", "127.0.0.1:0", "--data-dir", &site.path(data)], arguments]
                .concat(),
        ),
        b"",
    );
    expect_exit(&output, 2);
    text(&output.stderr)
}

#[test]
fn settings_that_cannot_be_meant_are_refused() {
    let site = Site::new();
    let place = site.place();
    Server::start(Path::new(&site.path("data")), &[]).stop();
    fs::create_dir_all(site.path("data/inside")).expect("a directory");
    for (arguments, message) in [
        (
            &[
                "--archive",
                &place,
                "--storage",
                "postgres",
                "--database-url",
                "postgres://127.0.0.1:1/x",
            ][..],
            "pgBackRest or WAL-G",
        ),
        (&["--archive-keep", "1d"], "give --archive"),
        (&["--archive", &place, "--archive-every", "0"], "at least 1 second"),
        (&["--archive", &place, "--archive-keep", "0"], "archive_keep is 0"),
        (&["--archive", &place, "--archive-keep", "7"], "archive_keep is 7 seconds"),
        (&["--archive", ""], "the place is empty"),
        (&["--archive", &site.path("data/inside")], "lies in, a data directory"),
        (&["--archive", &site.path("data")], "lies in, a data directory"),
    ] {
        says(&refused_start(&site, "data", arguments), &[message]);
    }
    says(
        &refused_start(&site, "new", &["--archive", &site.path("absent")]),
        &["there is no directory", "absent"],
    );
}

#[test]
fn a_place_with_another_store_stops_a_server_on_an_empty_disk() {
    let site = Site::new();
    let server = site.serve("data");
    put(&server, "k", "1");
    let last = entries(&server);
    server.stop();
    // The root of a new volume.
    fs::create_dir_all(site.path("empty/lost+found")).expect("a directory");
    let doctor = |data| {
        run(
            kvstore(&[
                "doctor",
                "--listen",
                "127.0.0.1:0",
                "--data-dir",
                &site.path(data),
                "--archive",
                &site.place(),
            ]),
            b"",
        )
    };
    for _ in 0..2 {
        says(
            &expect_exit(&doctor("empty"), 1),
            &["PROBLEM  archive", "holds another store", "-> restore it"],
        );
        let message = refused_start(&site, "empty", &["--archive", &site.place()]);
        says(
            &message,
            &[
                "holds another store, last written at 20",
                &format!("kvstore restore {}", site.place()),
                "a place of its own",
            ],
        );
    }
    // The advice works on what the refused start has left.
    site.copy("empty", "container");
    says(&expect_exit(&site.restore("container", &["--if-new"]), 0), &["restored revision 1 "]);
    expect_exit(&site.restore("empty", &[]), 0);
    for data in ["data", "empty"] {
        says(&text(&doctor(data).stdout), &["ok       archive"]);
    }
    assert_eq!(entries(&site.serve("empty")), last);
}

#[test]
fn a_restore_is_refused_into_data_and_at_a_moment_that_is_not_there() {
    let site = Site::new();
    says(&site.refused(&["--at", "1"], 3), &["holds no archive"]);
    let before = Server::start(Path::new(&site.path("data")), &[]);
    let (early_revision, early_time) = put(&before, "k", "1");
    put(&before, "k", "2");
    before.stop();
    let server = site.serve("data");
    put(&server, "k", "3");
    let last = entries(&server);
    server.stop();

    let output = site.restore("data", &[]);
    expect_exit(&output, 3);
    says(&text(&output.stderr), &["holds data already"]);
    assert_eq!(entries(&Server::start(Path::new(&site.path("data")), &[])), last);
    for (arguments, message) in [
        (["--at", &early_time], "before the first snapshot"),
        (["--at", &early_revision], "before the first snapshot"),
        (["--at", "4"], "after the last one"),
        (["--history", "00000000000000ab"], "no such history"),
    ] {
        says(
            &site.refused(&arguments, 2),
            &[message, "Restorable: history ", "(revision 2) to ", "(revision 3)"],
        );
    }
    says(&site.refused(&["--at", "9000-01-01T00:00:00Z"], 2), &["is in the future"]);
    for moment in ["yesterday", "2026-12-21", "2026-12-21T12:00:00"] {
        says(&site.refused(&["--at", moment], 2), &["a time with its zone"]);
    }
}

/// The messages spoke of a backup's list, or advised an empty data directory.
#[test]
fn a_directory_near_the_archive_is_refused_with_the_one_that_was_meant() {
    let site = Site::new();
    let server = site.serve("data");
    server.wait_for(&format!("  archive  {}", site.place()));
    server.wait_for("a new archive is begun");
    server.stop();
    let snapshots = site.objects("snapshots")[0].parent().expect("a folder").display().to_string();
    fs::create_dir(site.path("mount")).expect("a directory");
    for (wrong, advice) in [
        (site.path(""), format!("name one that it holds: {}", site.place())),
        (site.path("place/files"), format!("a part of one; name {}\n", site.place())),
        (snapshots, format!("a part of one; name {}\n", site.place())),
        (site.path("mount"), "it is empty".into()),
        (site.path("plaec"), "no such directory".into()),
    ] {
        for arguments in
            [&["restore", &wrong, "--data-dir", &site.path("new")][..], &["check", &wrong]]
        {
            let output = run(kvstore(arguments), b"");
            expect_exit(&output, 3);
            says(&text(&output.stderr), &["backup or archive", &advice]);
        }
    }
}

/// After an earlier restore such a number lies among the skipped revisions, and gave the state of that restore without a word.
#[test]
fn a_unix_time_is_not_taken_for_a_revision() {
    let site = Site::new();
    let server = site.serve("lost");
    put(&server, "k", "1");
    server.stop();
    expect_exit(&site.restore("data", &[]), 0);
    let server = site.serve("data");
    let (revision, time) = put(&server, "k", "2");
    server.stop();
    let seconds = time.parse::<jiff::Timestamp>().expect("a time").as_second();
    let advice = format!(
        "If that number is a Unix time, give --at {}",
        time.split_once('.').expect("a fraction").0
    );
    says(&site.refused(&["--at", &seconds.to_string()], 2), &["was skipped", &advice]);
    says(&site.refused(&["--at", &format!("{seconds}000")], 2), &["after the last one", &advice]);

    let output = site.restore("skipped", &["--at", "5000"]);
    says(&expect_exit(&output, 0), &["restored revision 1 "]);
    says(&text(&output.stderr), &["no state ends with revision 5000"]);
    assert!(!text(&site.restore("exact", &["--at", &revision]).stderr).contains("warning"));
}

/// The page showed a green "healthy" while nothing was archived.
#[test]
fn the_data_browser_shows_a_problem_of_the_archive() {
    let site = Site::new();
    let (server, browser) = (site.serve("data"), Browser::start());
    fs::rename(site.place(), site.path("share")).expect("movable");
    put(&server, "k", "while it is away");
    browser.open(&format!("{}/kv-store/admin/", server.url));
    browser.wait(
        "the problem",
        "document.querySelector('#health.bad')?.title.includes('there is no directory') === true",
    );
    says(
        &browser.run("return document.getElementById('health').innerText").to_string(),
        &["archive has a problem"],
    );
    browser.picture("archive-problem");
    fs::rename(site.path("share"), site.place()).expect("movable");
    browser.wait(
        "its end",
        "document.querySelector('#health.quiet')?.innerText.startsWith('healthy') === true",
    );
}

#[test]
fn two_servers_on_copies_of_one_directory_are_both_restored() {
    let site = Site::new();
    let server = site.serve("one");
    let (shared, _) = put(&server, "k", "of both");
    let before_copy = entries(&server);
    server.stop();
    site.copy("one", "two");
    let servers = [site.serve("one"), site.serve("two")];
    for round in 0..2 {
        for (name, server) in ["one", "two"].iter().zip(&servers) {
            put(server, "k", &format!("{round} of {name}"));
            caught_up(server);
        }
    }
    let [one, two] = servers.map(|server| entries(&server));

    let message = site.refused(&[], 2);
    says(&message, &["either may be the newer one", "--history"]);
    let restored: Vec<_> =
        histories(&message).iter().map(|history| site.restored(&["--history", history])).collect();
    assert_eq!(restored, [two, one]);
    assert_eq!(site.restored(&["--at", &shared]), before_copy, "both have that moment");
    says(&site.check(0), &["written side by side"]);
    let again = site.serve("one");
    says(
        &health(&again)["problem"].to_string(),
        &["another server writes history", "nothing is deleted"],
    );
}

#[test]
fn a_disk_that_was_set_back_covers_nothing_and_a_moment_between_the_branches_needs_a_choice() {
    let site = Site::new();
    let server = site.serve("data");
    put(&server, "k", "yesterday");
    server.stop();
    site.copy("data", "image");
    let yesterday = site.restored(&[]);
    let server = site.serve("data");
    let (revision, time) = put(&server, "k", "today");
    let today = entries(&server);
    server.stop();
    let server = site.serve("image");
    put(&server, "other", "after the disk went back");
    let newest = entries(&server);
    server.stop();

    assert_eq!(site.restored(&[]), newest);
    says(&site.refused(&["--at", &revision], 2), &["between two branches"]);
    let message = site.refused(&["--at", &time], 2);
    says(&message, &["between two branches", "--history"]);
    let restored: Vec<_> = histories(&message)
        .iter()
        .map(|history| site.restored(&["--at", &time, "--history", history]))
        .collect();
    assert_eq!(restored, [yesterday, today]);
}

/// The restore took the old machine's state, without a word of the store that had replaced it.
#[test]
fn a_lost_machine_that_boots_again_does_not_hide_the_store_that_was_restored() {
    let site = Site::new();
    site.serve("lost").stop();
    expect_exit(&site.restore("new", &[]), 0);
    let mut states = Vec::new();
    for name in ["new", "lost"] {
        let server = site.serve(name);
        put(&server, "k", name);
        states.insert(0, entries(&server));
        server.stop();
    }
    let message = site.refused(&[], 2);
    assert_eq!(
        histories(&message)
            .iter()
            .map(|history| site.restored(&["--history", history]))
            .collect::<Vec<_>>(),
        states
    );
    says(&site.check(0), &["needs --history"]);
}

/// A new archive was begun on the local disk, and the log was released.
#[test]
fn an_empty_mount_point_is_not_taken_for_the_archive() {
    let site = Site::new();
    site.serve("data").stop();
    fs::rename(site.place(), site.path("share"))
        .and_then(|()| fs::create_dir(site.place()))
        .expect("an empty directory");
    let server = Server::start(
        Path::new(&site.path("data")),
        &["--archive", &site.place(), "--archive-every", "1"],
    );
    put(&server, "k", "while it is not mounted");
    eventually("health says so", || {
        health(&server)["problem"]
            .to_string()
            .contains("is empty, though this store's archive was begun")
    });
    fs::rename(site.path("share"), site.place()).expect("nothing was written to the mount point");
    caught_up(&server);

    // The same while the server runs.
    fs::rename(site.place(), site.path("share"))
        .and_then(|()| fs::create_dir(site.place()))
        .expect("an empty directory");
    put(&server, "k", "after it was unmounted");
    eventually("health says so again", || {
        health(&server)["problem"].to_string().contains("is empty, though")
    });
    fs::rename(site.path("share"), site.place()).expect("nothing was written to the mount point");
    caught_up(&server);
    assert_eq!(site.restored(&[]), entries(&server));
}

#[test]
fn a_flipped_byte_in_a_table_in_the_log_or_in_a_list_is_found() {
    let site = Site::new();
    let before = Server::start(Path::new(&site.path("data")), &[]);
    put(&before, "k", "in a table");
    before.stop();
    let server = site.serve("data");
    put(&server, "k", "in the first object");
    caught_up(&server);
    let before_damage = entries(&server);
    put(&server, "k", "in the second object");
    server.stop();

    let is_table = |path: &&std::path::PathBuf| {
        fs::read(path).expect("a file").ends_with(&TABLE_MAGIC.to_le_bytes())
    };
    let table = site.objects("files").iter().find(is_table).cloned();
    for object in [table, site.objects("snapshots").pop(), site.objects("log").pop()]
        .map(|object| object.expect("an object"))
    {
        let (sound, name) = (
            fs::read(&object).expect("a file"),
            object.file_name().expect("a name").to_string_lossy(),
        );
        let mut flipped = sound.clone();
        flipped[sound.len() / 3] ^= 1;
        fs::write(&object, flipped).expect("writable");
        says(&site.check(4), &[&name, "is damaged", "DAMAGED: ", "1 finding"]);
        let message = site.refused(&[], 4);
        says(&message, &[&name, "is damaged"]);
        if object.parent().is_some_and(|folder| folder.ends_with("log")) {
            says(&message, &["`--at 2` restores what came before"]);
            assert_eq!(site.restored(&["--at", "2"]), before_damage);
        }
        fs::write(&object, sound).expect("writable");
    }
    site.check(0);

    let table = site.objects("files").iter().find(is_table).cloned().expect("a table");
    fs::write(&table, vec![0; fs::read(&table).expect("a table").len()]).expect("writable");
    says(&site.check(4), &["Delete it and restart the server"]);
    fs::remove_file(table).expect("removable");
    let last = entries(&site.serve("data"));
    assert_eq!(site.restored(&[]), last);
}

#[test]
fn what_a_rule_of_the_bucket_has_deleted_is_reported_and_uploaded_again() {
    let site = Site::new();
    let server = site.serve("data");
    for value in ["1", "2", "3"] {
        put(&server, "k", value);
        caught_up(&server);
    }
    let last = entries(&server);
    server.stop();

    fs::remove_file(&site.objects("log")[1]).expect("removable");
    says(&site.check(4), &["records 2 to 2 are missing from the log", "to 20", "(revision 1)"]);
    says(&site.refused(&[], 4), &["records 2 to 2 are missing", "--at"]);
    site.objects("files").iter().for_each(|file| fs::remove_file(file).expect("removable"));
    says(&site.check(4), &["files/", "is missing"]);
    says(&site.refused(&["--at", "1"], 4), &["files/", "is missing"]);

    let server = site.serve("data");
    server.wait_for("objects of the archive are lost");
    eventually("health says so", || {
        health(&server)["problem"].to_string().contains("no rule of the bucket may delete by age")
    });
    assert_eq!(site.restored(&[]), last);
}
