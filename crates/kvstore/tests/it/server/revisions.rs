//! Tests that a store which replaces another one never repeats that store's revisions.

use std::{fs, path::Path, process::Command};

use kvstore_testkit::http_status;
use tempfile::TempDir;

use crate::{
    archive::ArchiveFixture,
    support::{
        backend::{Backend, TestDatabase, test_each_backend},
        cluster_nodes::{ALL, TestCluster},
        running::{ServerProcess, expect_exit, kvstore, run},
    },
};

test_each_backend!(
    new_store_stays_at_revision_0_and_then_exceeds_its_predecessor,
    import_keeps_its_revisions_and_later_writes_exceed_the_source,
);

/// Writes the key `k` twice, and returns both revisions.
fn write(server: &ServerProcess) -> [u64; 2] {
    ["one", "two"].map(|value| {
        expect_exit(&server.client(&["put", "k", value, "--retries", "20"], b""), 0);
        server.revision("k")
    })
}

#[track_caller]
fn assert_increasing(writes: &[[u64; 2]]) {
    let revisions = writes.as_flattened();
    assert!(revisions.is_sorted_by(|earlier, later| earlier < later), "{revisions:?}");
    assert!(revisions.iter().all(|revision| *revision < 1 << 52), "{revisions:?}");
}

fn utf8(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn new_store_stays_at_revision_0_and_then_exceeds_its_predecessor(backend: Backend) {
    let [old, _] = write(&backend.start(&[]).0);

    let (server, storage) = backend.start(&[]);
    server.stop();
    let server = storage.start_at("127.0.0.1:0", &[]);
    assert_eq!(server.health("/storage/applied_revision"), 0);
    expect_exit(&server.client(&["put", "k", "new"], b""), 0);

    assert!(server.revision("k") > old + 1);
    let read = server.http("GET /kv-store/v1/kv/k/", &format!("If-None-Match: \"{old}\"\r\n"), "");
    assert_eq!(http_status(&read), 200);
    expect_exit(&server.client(&["put", "k", "x", "--if-match", &old.to_string()], b""), 8);
}

fn import_keeps_its_revisions_and_later_writes_exceed_the_source(backend: Backend) {
    let (source, _storage) = backend.start(&[]);
    let mut writes = vec![write(&source)];
    let exported_revision = source.revision("k");
    let exported = expect_exit(&source.client(&["export", "--with-metadata"], b""), 0);
    writes.push(write(&source));

    for restarts in [false, true] {
        let (mut server, storage) = backend.start(&[]);
        expect_exit(&server.client(&["import", "-", "--with-metadata"], exported.as_bytes()), 0);
        if restarts {
            server.stop();
            server = storage.start_at("127.0.0.1:0", &[]);
        }

        assert_eq!(server.revision("k"), exported_revision);
        writes.push(write(&server));
    }
    assert_increasing(&writes);
}

#[test]
fn each_restore_of_a_backup_or_an_archive_exceeds_the_earlier_ones() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("original");
    let mut writes = vec![write(&server)];
    let point = server.revision("k").to_string();
    let backup = fixture.path("backup");
    expect_exit(&server.client(&["backup", &backup], b""), 0);
    writes.push(write(&server));
    server.stop();

    let archive = fixture.location();
    let sources: [&[&str]; 3] = [&[&backup], &[&archive], &[&archive, "--at", &point]];
    let data = fixture.path("data");
    for source in sources.into_iter().flat_map(|source| [source; 2]) {
        expect_exit(&run(kvstore(&[&["restore", "--data-dir", &data], source].concat()), b""), 0);
        writes.push(write(&ServerProcess::start(Path::new(&data), &[])));
        fs::remove_dir_all(&data).expect("removable");
    }

    writes.push(write(&ServerProcess::start(Path::new(&data), &[])));
    assert_increasing(&writes);
}

#[test]
fn restored_volume_snapshot_repeats_no_revision() {
    for is_stopped_cleanly in [true, false] {
        let dir = TempDir::new().expect("a directory");
        let snapshot = dir.path().join("snapshot");
        let server = ServerProcess::start(&snapshot, &[]);
        let mut writes = vec![write(&server)];
        let [_, saved] = writes[0];
        if is_stopped_cleanly {
            server.stop();
        } else {
            drop(server);
        }

        for name in ["original", "restored", "restored again"] {
            let data = dir.path().join(name);
            let mut copy = Command::new("cp");
            copy.arg("-a").arg(&snapshot).arg(&data);
            expect_exit(&run(copy, b""), 0);

            let server = ServerProcess::start(&data, &[]);
            assert_eq!(server.health("/storage/applied_revision"), saved);
            assert_eq!(server.revision("k"), saved);

            let [_, seen] = *writes.last().expect("a write");
            writes.push(write(&server));
            let header = format!("If-None-Match: \"{seen}\"\r\n");
            assert_eq!(http_status(&server.http("GET /kv-store/v1/kv/k/", &header, "")), 200);
            let outdated = ["put", "k", "x", "--if-match", &seen.to_string()];
            expect_exit(&server.client(&outdated, b""), 8);
        }
        assert_increasing(&writes);
    }
}

/// The audit log names the revision before a deletion, which a jump has skipped here.
#[test]
fn deletion_right_after_a_restart_can_be_undone() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    write(&server);
    server.stop();

    let server = fixture.serve("data");
    expect_exit(&server.client(&["delete", "k"], b""), 0);
    let deleted_at = server.health("/storage/applied_revision").as_u64().expect("a revision");
    server.stop();

    let server = fixture.serve("data");
    for (flag, revision) in [("--at", deleted_at - 1), ("--deleted-at", deleted_at)] {
        let undo = ["undo", &fixture.location(), flag, &revision.to_string(), "--prefix", "k"];
        expect_exit(&server.client(&undo, b""), 0);
        assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "two", "{flag}");
        expect_exit(&server.client(&["delete", "k"], b""), 0);
    }
}

#[test]
fn each_accepted_loss_exceeds_the_earlier_ones() {
    let dir = TempDir::new().expect("a directory");
    let mut writes = vec![write(&ServerProcess::start(dir.path(), &[]))];

    for lost in [&["db-000001/wal"][..], &["db-000001/wal", "MARK"], &["db-000001/wal", "MARK"]] {
        for path in lost.iter().map(|name| dir.path().join(name)) {
            fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).expect("removable");
        }
        fs::write(dir.path().join("ACCEPT_LOSS"), "").expect("a file");
        writes.push(write(&ServerProcess::start(dir.path(), &[])));
    }
    assert_increasing(&writes);
}

#[test]
fn each_new_or_recovered_cluster_exceeds_the_earlier_ones() {
    let mut writes = Vec::new();
    let mut old = TestCluster::new(3).started(&[]);
    writes.push(write(old.server(0)));
    old.kill_nodes(&ALL);

    let mut cluster = TestCluster::new(3).started(&[]);
    assert_eq!(cluster.server(0).health("/storage/applied_revision"), 0);
    writes.push(write(cluster.server(0)));
    assert_eq!(cluster.server(1).revision("k"), cluster.server(0).revision("k"));
    cluster.kill_nodes(&ALL);

    for node in [0, 1] {
        let data = cluster.data(node);
        expect_exit(&run(kvstore(&["cluster", "recover", "--data-dir", utf8(&data)]), b""), 0);
        cluster.start(node);
        cluster.put(node, "ready");
        writes.push(write(cluster.server(node)));
        cluster.kill(node);
    }
    assert_increasing(&writes);
}

#[test]
fn postgres_tables_that_are_dropped_or_rewound_exceed_their_earlier_revisions() {
    let database = TestDatabase::create();
    let mut writes = vec![write(&database.start_node(&[]))];

    database.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
    writes.push(write(&database.start_node(&[])));

    // Imitate `pg_restore --data-only` of an older dump, which keeps the tables and the sequence.
    for _ in 0..2 {
        database.sql("UPDATE kv SET revision = 7; SELECT setval('kv_revision', 7)");
        writes.push(write(&database.start_node(&[])));
    }
    assert_increasing(&writes);
}
