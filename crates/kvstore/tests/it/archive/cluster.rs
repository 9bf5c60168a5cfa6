//! Tests archiving in a cluster, where the leader writes the archive and its successor continues
//! it.

use std::{fs, path::Path};

use super::{ArchiveFixture, archive_health, assert_contains_all, export_entries, histories};
use crate::support::{
    cluster_nodes::{ALL, TestCluster},
    running::{ServerProcess, eventually, expect_exit, kvstore, run},
};

/// Stores a value, retrying if a leader change makes the write fail.
fn put(server: &ServerProcess, key: &str) {
    eventually("the write succeeds", || server.client(&["put", key, "v"], b"").status.success());
}

/// Waits until a node has archived all writes. Returns the exported entries and the index of that
/// node.
fn wait_for_leader_to_archive(running: &[ServerProcess]) -> (String, usize) {
    let mut found = None;
    eventually("a leader has archived all writes", || {
        found = running
            .iter()
            .enumerate()
            .filter(|(_, node)| !archive_health(node).is_null())
            .find_map(|(index, node)| {
                // Read first, because a successful read proves that the node has applied all
                // writes.
                let exported = node.client(&["export", "-", "--with-metadata"], b"");
                let is_caught_up = exported.status.success()
                    && archive_health(node).get("behind_seconds").is_some_and(|behind| behind == 0);
                is_caught_up.then(|| (expect_exit(&exported, 0), index))
            });
        found.is_some()
    });
    found.expect("the wait ended with a result")
}

#[test]
fn archive_continues_after_failover_and_after_cluster_restore() {
    let (fixture, nodes) = (ArchiveFixture::new(), TestCluster::with_failovers(4));
    let location = fixture.location();
    let start = |node, all: &[usize]| {
        nodes.spawn(node, all, &["--archive", &location, "--archive-every", "1"])
    };
    let mut running = Vec::from(ALL.map(|node| start(node, &ALL)));
    put(&running[0], "first");
    let (first, leader) = wait_for_leader_to_archive(&running);
    put(&running[leader], "before the leader is killed");
    drop(running.remove(leader));
    put(&running[0], "at the next leader");
    let (last, _) = wait_for_leader_to_archive(&running);
    eventually("only the leader reports archive health", || {
        running.iter().filter(|node| archive_health(node).is_null()).count() == 1
    });
    drop(running);

    let checked = fixture.check(0);
    assert!(checked.matches("restorable: ").count() == 1 && !checked.contains("gap"), "{checked}");
    assert_eq!(fixture.restore_and_export(&[]), last);
    let revision =
        serde_json::from_str::<serde_json::Value>(&first).expect("one entry")["revision"]
            .to_string();
    assert_eq!(fixture.restore_and_export(&["--at", &revision]), first);

    let single = nodes.data(3);
    let restore = ["restore", &location, "--data-dir", single.to_str().expect("UTF-8")];
    assert_contains_all(&expect_exit(&run(kvstore(&restore), b""), 0), &["made from cluster-"]);
    nodes.run_offline("init", 3, 0);
    let sole_node = [start(3, &[3, 0, 1])];
    put(&sole_node[0], "in the new cluster");
    let (newest, _) = wait_for_leader_to_archive(&sole_node);
    drop(sole_node);
    fixture.check(0);
    expect_exit(&fixture.restore("again", &[]), 0);
    assert_eq!(
        export_entries(&ServerProcess::start(Path::new(&fixture.path("again")), &[])),
        newest
    );
}

/// A point-in-time restore abandons the records after that point, and `--at` must still be able to
/// restore them.
///
/// In this test, a cluster is created from the restored store. It writes more records at startup
/// than were abandoned, so its log extends past the abandoned records. If the archive concluded
/// that the cluster's log includes those records, `--at` would return the cluster's initial state
/// instead of the abandoned state.
#[test]
fn cluster_from_rolled_back_store_keeps_abandoned_branch_restorable() {
    let (fixture, nodes) = (ArchiveFixture::new(), TestCluster::with_failovers(3));
    let (location, data) = (fixture.location(), nodes.data(0));
    let server = fixture.serve("data");
    let (kept, _) = super::put(&server, "kept", "v");
    let (_, time) = super::put(&server, "mistake", "v");
    let abandoned = export_entries(&server);
    server.stop();
    expect_exit(
        &run(
            kvstore(&[
                "restore",
                &location,
                "--at",
                &kept,
                "--data-dir",
                data.to_str().expect("UTF-8"),
            ]),
            b"",
        ),
        0,
    );
    nodes.run_offline("init", 0, 0);
    let sole_node = [nodes.spawn(0, &ALL, &["--archive", &location, "--archive-every", "1"])];
    wait_for_leader_to_archive(&sole_node);
    put(&sole_node[0], "in the cluster");
    let (newest, _) = wait_for_leader_to_archive(&sole_node);
    drop(sole_node);

    fixture.check(0);
    assert_eq!(fixture.restore_and_export(&[]), newest);
    let message = fixture.restore_error(&["--at", &time], 2);
    assert_contains_all(&message, &["is ambiguous, because history"]);
    let older = histories(&message).pop().expect("a history");
    assert_eq!(fixture.restore_and_export(&["--at", &time, "--history", older]), abandoned);
}

/// Three nodes that have lost their disks must not serve an empty store.
#[test]
fn empty_nodes_wait_for_restore_instead_of_bootstrapping_over_archive() {
    let (fixture, nodes) = (ArchiveFixture::new(), TestCluster::with_failovers(3));
    let (location, data) = (fixture.location(), nodes.data(0));
    let start = |node| nodes.spawn(node, &ALL, &["--archive", &location, "--archive-every", "1"]);
    let server = fixture.serve("lost");
    put(&server, "k");
    let lost = export_entries(&server);
    server.stop();
    // The nodes must behave the same after a restart.
    drop(ALL.map(start));
    let mut running = Vec::from(ALL.map(start));
    for node in &running {
        node.wait_for("cannot bootstrap an empty cluster");
        assert_contains_all(
            &node.http_get("/kv-store/v1/health/"),
            &[" 503 ", "kvstore cluster init"],
        );
    }

    drop(running.remove(0));
    fs::remove_dir_all(&data).expect("removable");
    expect_exit(
        &run(kvstore(&["restore", &location, "--data-dir", data.to_str().expect("UTF-8")]), b""),
        0,
    );
    nodes.run_offline("init", 0, 0);
    running.push(start(0));
    running[2].wait_for("the other nodes have joined the cluster");
    assert_eq!(wait_for_leader_to_archive(&running).0, lost);

    // An existing member starts even if the archive location is unavailable.
    eventually("the archive location is recorded", || nodes.data(1).join("ARCHIVE").exists());
    drop(running.remove(0));
    fs::rename(&location, fixture.path("away")).expect("movable");
    start(1);
}
