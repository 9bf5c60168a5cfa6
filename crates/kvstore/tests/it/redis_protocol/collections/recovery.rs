//! Tests that collections survive a crash, and a restore from a backup or an archive.

use std::{
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{
    archive::{ArchiveFixture, wait_until_archived},
    support::{
        collections::{
            DELETED_PARTS, KINDS, PAGED_LENGTH, add, assert_all_intact, assert_intact, create_all,
            flags, metric, succeed,
        },
        resp_client::{LISTEN, RespClient, split_command},
        running::{ServerProcess, eventually, expect_exit, kvstore, run},
    },
};

/// Returns a transaction that adds one element to each collection, renames a collection twice, and
/// replaces another one so that the collector is busy too.
fn step(number: usize) -> String {
    let additions = KINDS.map(|kind| add(kind, kind, number..number + 1)).join("; ");
    let garbage = add("zset", "garbage", 0..PAGED_LENGTH);
    format!("MULTI; {additions}; RENAME set moved; RENAME moved set; DEL garbage; {garbage}; EXEC")
}

#[test]
fn kill_9_keeps_all_acknowledged_elements_and_no_partial_change() {
    let dir = TempDir::new().expect("a directory");
    let mut server = ServerProcess::start(&dir.path().join("data"), &flags("1"));
    let mut length = 0;
    for _ in 0..3 {
        let (mut wire, acknowledged) = (RespClient::connect(&server), AtomicUsize::new(length));
        thread::scope(|scope| {
            scope.spawn(|| {
                for number in length.. {
                    let commands: Vec<_> = step(number).split("; ").map(split_command).collect();
                    let Ok(mut replies) = wire.pipeline(&commands) else { break };
                    let reply = replies.pop().expect("the reply to EXEC").to_string();
                    assert!(reply.starts_with("[:") && !reply.contains(" -"), "{reply}");
                    acknowledged.store(number + 1, Ordering::SeqCst);
                }
            });
            eventually("the client and the collector are writing", || {
                acknowledged.load(Ordering::SeqCst) > length + PAGED_LENGTH
                    && metric(&server, DELETED_PARTS) > 0
            });
            server.signal(Signal::KILL);
        });
        server.wait();
        server = ServerProcess::start(&dir.path().join("data"), &flags("1"));
        let (mut wire, acknowledged) = (RespClient::connect(&server), acknowledged.into_inner());
        length = wire.query("LLEN list").trim_start_matches(':').parse().expect("a length");
        assert!((acknowledged..=acknowledged + 1).contains(&length), "{length} of {acknowledged}");
        KINDS.iter().for_each(|kind| assert_intact(&mut wire, kind, kind, length));
        assert_intact(&mut wire, "zset", "garbage", PAGED_LENGTH);
    }
}

#[test]
fn backup_and_archive_restore_collections_whose_parts_were_later_deleted() {
    let fixture = ArchiveFixture::new();
    let (location, backup) = (fixture.location(), fixture.path("backup"));
    let archiving = [flags("10"), vec!["--archive", &location, "--archive-every", "1"]].concat();
    let server = ServerProcess::start(Path::new(&fixture.path("data")), &archiving);
    wait_until_archived(&server);
    let mut wire = RespClient::connect(&server);
    create_all(&mut wire, "");
    let marker = expect_exit(&server.client(&["put", "marker", "1", "-o", "json"], b""), 0);
    let marker: serde_json::Value = serde_json::from_str(&marker).expect("JSON");
    expect_exit(&server.client(&["backup", &backup, "--rate-mb", "0"], b""), 0);
    succeed(&mut wire, "FLUSHALL");
    eventually("parts are deleted", || metric(&server, DELETED_PARTS) > 0);
    wait_until_archived(&server);
    server.stop();

    let restore = kvstore(&["restore", &backup, "--data-dir", &fixture.path("from-backup")]);
    expect_exit(&run(restore, b""), 0);
    expect_exit(&fixture.restore("from-archive", &["--at", &marker["revision"].to_string()]), 0);
    for data in ["from-backup", "from-archive"].map(|name| fixture.path(name)) {
        expect_exit(&run(kvstore(&["check", &data]), b""), 0);
        // The trees must remain readable and writable with another page size.
        let server = ServerProcess::start(Path::new(&data), &LISTEN);
        let mut wire = RespClient::connect(&server);
        assert_all_intact(&mut wire, "");
        for kind in KINDS {
            succeed(&mut wire, &add(kind, kind, PAGED_LENGTH..200));
            assert_intact(&mut wire, kind, kind, 200);
        }
    }
}
