//! Tests that a restore fits on the original disk and that applications keep working afterward.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, process::Stdio};

use kvstore_storage::{Clock as _, SystemClock};
use serde_json::Value;

use super::{ArchiveFixture, DRAIN_MS, assert_contains_all, export_entries, put};
use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

const ROOT_TOKEN: &str = "the-root-token-of-this-test";

/// Returns the disk space in bytes that a database directory uses. This excludes the file that
/// reserves disk space, which is outside that directory.
fn database_bytes(path: &Path) -> u64 {
    let children = fs::read_dir(path).into_iter().flatten().flatten();
    children
        .filter_map(|child| {
            Some(child.metadata().ok()?.blocks() * 512 + database_bytes(&child.path()))
        })
        .sum()
}

#[test]
fn a_restore_does_not_need_disk_space_for_the_log_that_it_replays() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    for round in 0..200_u8 {
        expect_exit(
            &server.client(&["put", "overwritten", "-"], &vec![b'a' + round % 26; 1 << 20]),
            0,
        );
    }
    let last = export_entries(&server);
    server.stop();
    let mut restore =
        kvstore(&["restore", &fixture.location(), "--data-dir", &fixture.path("restored")]);
    let (mut child, mut peak) = (
        restore.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the command starts"),
        0,
    );
    eventually("the restore finishes", || {
        peak = peak.max(database_bytes(Path::new(&fixture.path("restored/db-000001"))));
        child.try_wait().expect("a status").is_some()
    });
    assert!(child.wait().expect("a status").success());
    assert!(peak < 100 << 20, "the restore of 1 MiB of data used {peak} bytes");
    assert!(
        export_entries(&ServerProcess::start(Path::new(&fixture.path("restored")), &[])) == last
    );
}

#[test]
fn restore_keeps_tokens_on_request_or_reports_how_many_it_dropped() {
    let fixture = ArchiveFixture::new();
    let serve = |data: &str, arguments: &[&str]| {
        ServerProcess::start_with(
            Path::new(&fixture.path(data)),
            arguments,
            &[("KVSTORE_TOKEN", ROOT_TOKEN)],
        )
    };
    let server = serve("data", &["--archive", &fixture.location(), "--drain-ms", DRAIN_MS]);
    let as_root = |arguments: &[&str]| {
        expect_exit(&server.client(&[arguments, &["--token", ROOT_TOKEN]].concat(), b""), 0)
    };
    let [application, revoked, _] = ["application", "revoked", "other"]
        .map(|name| as_root(&["token", "create", name, "--rights", "write"]));
    as_root(&["token", "revoke", "revoked"]);
    as_root(&["backup", &fixture.path("backup")]);
    expect_exit(&server.client(&["archive", "snapshot", "--token", application.trim()], b""), 2);
    server.stop();

    for source in ["place", "backup"] {
        let restore = |data: &str, flags: &[&str]| {
            run(
                kvstore(
                    &[
                        &["restore", &fixture.path(source), "--data-dir", &fixture.path(data)],
                        flags,
                    ]
                    .concat(),
                ),
                b"",
            )
        };
        let may_write = |server: &ServerProcess, token: &str| {
            server.client(&["put", "k", "v", "--token", token.trim()], b"").status.success()
        };
        let (dropped, kept) = (format!("{source}-dropped"), format!("{source}-kept"));
        let output = restore(&dropped, &["-o", "json"]);
        assert_contains_all(&text(&output.stderr), &["2 API tokens were dropped", "--keep-tokens"]);
        assert_eq!(
            serde_json::from_str::<Value>(&expect_exit(&output, 0)).expect("JSON")["tokens_dropped"],
            2
        );
        assert!(!may_write(&serve(&dropped, &[]), &application));

        let output = restore(&kept, &["--keep-tokens"]);
        assert!(output.status.success() && !text(&output.stderr).contains("dropped"), "{output:?}");
        let server = serve(&kept, &[]);
        assert!(may_write(&server, &application) && !may_write(&server, &revoked));
    }
}

#[test]
fn two_restores_of_the_same_point_issue_different_revisions() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    let (point, _) = put(&server, "k", "original");
    server.stop();
    let first_revision = |name: &str, is_archived: bool| {
        expect_exit(&fixture.restore(name, &["--at", &point]), 0);
        let server = if is_archived {
            fixture.serve(name)
        } else {
            ServerProcess::start(Path::new(&fixture.path(name)), &[])
        };
        let (revision, _) = put(&server, "k", name);
        server.stop();
        revision.parse::<u64>().expect("a revision")
    };
    assert_ne!(first_revision("unarchived-1", false), first_revision("unarchived-2", false));
    let earlier = first_revision("archived-1", true);

    // At a million writes per second, that store would have reached this revision by now.
    let reachable = SystemClock::default().now().as_micros().cast_unsigned();
    let later = first_revision("archived-2", true);
    assert!(
        later > reachable && reachable > earlier,
        "revision {later} is too close to {earlier} and could reuse the revision of a lost write"
    );
}

#[test]
fn the_suggested_start_command_keeps_archiving() {
    let fixture = ArchiveFixture::new();
    fixture.serve("data").stop();
    let expected = format!(
        "start it with: kvstore serve --data-dir '{}' --archive {}\n",
        fixture.path("my data"),
        fixture.location()
    );
    assert_contains_all(&expect_exit(&fixture.restore("my data", &[]), 0), &[&expected]);
}
