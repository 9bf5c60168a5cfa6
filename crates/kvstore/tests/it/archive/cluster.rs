//! The archive of a cluster: the leader writes it, and the next one goes on.

use std::{fs, path::Path};

use super::{Site, entries, health, histories, says};
use crate::support::{
    cluster_nodes::Nodes,
    running::{Server, eventually, expect_exit, kvstore, run},
};

const ALL: [usize; 3] = [0, 1, 2];

/// Stores a value, however often a change of leaders gets in the way.
fn put(server: &Server, key: &str) {
    eventually("it is stored", || server.client(&["put", key, "v"], b"").status.success());
}

/// The entries, and the node that has archived them all.
fn archived(running: &[Server]) -> (String, usize) {
    let mut found = None;
    eventually("a leader has archived all", || {
        found = running.iter().enumerate().filter(|(_, node)| !health(node).is_null()).find_map(
            |(at, node)| {
                // The read first: the node has applied all then.
                let exported = node.client(&["export", "-", "--with-metadata"], b"");
                let has_all = exported.status.success()
                    && health(node).get("behind_seconds").is_some_and(|behind| behind == 0);
                has_all.then(|| (expect_exit(&exported, 0), at))
            },
        );
        found.is_some()
    });
    found.expect("just found")
}

#[test]
fn a_new_leader_goes_on_and_a_restored_node_begins_a_cluster_in_the_same_place() {
    let (site, nodes) = (Site::new(), Nodes::new(4));
    let place = site.place();
    let start = |node, all: &[usize]| {
        nodes.start_with(node, all, &["--archive", &place, "--archive-every", "1"])
    };
    let mut running = Vec::from(ALL.map(|node| start(node, &ALL)));
    put(&running[0], "first");
    let (first, leader) = archived(&running);
    put(&running[leader], "before the leader is killed");
    drop(running.remove(leader));
    put(&running[0], "at the next leader");
    let (last, _) = archived(&running);
    eventually("the follower has no archive in its health", || {
        running.iter().filter(|node| health(node).is_null()).count() == 1
    });
    drop(running);

    let checked = site.check(0);
    assert!(checked.matches("restorable: ").count() == 1 && !checked.contains("gap"), "{checked}");
    assert_eq!(site.restored(&[]), last);
    let revision =
        serde_json::from_str::<serde_json::Value>(&first).expect("one entry")["revision"]
            .to_string();
    assert_eq!(site.restored(&["--at", &revision]), first);

    let single = nodes.data(3);
    let restore = ["restore", &place, "--data-dir", single.to_str().expect("UTF-8")];
    says(&expect_exit(&run(kvstore(&restore), b""), 0), &["made from cluster-"]);
    nodes.offline("init", 3, 0);
    let alone = [start(3, &[3, 0, 1])];
    put(&alone[0], "in the new cluster");
    let (newest, _) = archived(&alone);
    drop(alone);
    site.check(0);
    expect_exit(&site.restore("again", &[]), 0);
    assert_eq!(entries(&Server::start(Path::new(&site.path("again")), &[])), newest);
}

/// The cluster's first records outnumbered the abandoned ones, so it passed for their successor, and `--at` gave its older state.
#[test]
fn a_cluster_that_begins_with_a_store_that_was_set_back_hides_no_moment() {
    let (site, nodes) = (Site::new(), Nodes::new(3));
    let (place, data) = (site.place(), nodes.data(0));
    let server = site.serve("data");
    let (kept, _) = super::put(&server, "kept", "v");
    let (_, time) = super::put(&server, "mistake", "v");
    let abandoned = entries(&server);
    server.stop();
    expect_exit(
        &run(
            kvstore(&[
                "restore",
                &place,
                "--at",
                &kept,
                "--data-dir",
                data.to_str().expect("UTF-8"),
            ]),
            b"",
        ),
        0,
    );
    nodes.offline("init", 0, 0);
    let alone = [nodes.start_with(0, &ALL, &["--archive", &place, "--archive-every", "1"])];
    archived(&alone);
    put(&alone[0], "in the cluster");
    let (newest, _) = archived(&alone);
    drop(alone);

    site.check(0);
    assert_eq!(site.restored(&[]), newest);
    let message = site.refused(&["--at", &time], 2);
    says(&message, &["between two branches"]);
    let older = histories(&message).pop().expect("a history");
    assert_eq!(site.restored(&["--at", &time, "--history", older]), abandoned);
}

/// Three nodes that had lost their disks served an empty store.
#[test]
fn empty_nodes_form_no_cluster_over_an_archive_and_join_the_one_that_is_restored() {
    let (site, nodes) = (Site::new(), Nodes::new(3));
    let (place, data) = (site.place(), nodes.data(0));
    let start = |node| nodes.start_with(node, &ALL, &["--archive", &place, "--archive-every", "1"]);
    let server = site.serve("lost");
    put(&server, "k");
    let lost = entries(&server);
    server.stop();
    // A restart changes nothing.
    drop(ALL.map(start));
    let mut running = Vec::from(ALL.map(start));
    for node in &running {
        node.wait_for("so no empty cluster is formed");
        says(&node.http_get("/kv-store/v1/health/"), &[" 503 ", "kvstore cluster init"]);
    }

    drop(running.remove(0));
    fs::remove_dir_all(&data).expect("removable");
    expect_exit(
        &run(kvstore(&["restore", &place, "--data-dir", data.to_str().expect("UTF-8")]), b""),
        0,
    );
    nodes.offline("init", 0, 0);
    running.push(start(0));
    running[2].wait_for("the other nodes are a part of the cluster");
    assert_eq!(archived(&running).0, lost);

    // A member does not wait for the storage.
    eventually("the place is noted", || nodes.data(1).join("ARCHIVE").exists());
    drop(running.remove(0));
    fs::rename(&place, site.path("away")).expect("movable");
    start(1);
}
