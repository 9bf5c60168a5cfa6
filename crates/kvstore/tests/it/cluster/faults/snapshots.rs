//! Tests a cluster whose majority depends on a follower that is still receiving a Raft snapshot.

use std::{fs, time::Duration};

use kvstore_testkit::{TrafficDirection::ToServer, TrafficFlow};

use crate::support::{
    cluster_nodes::TestCluster,
    noise::noise,
    running::{DEADLINE, eventually, put},
};

/// With these settings, the log is deleted as soon as its entries are in data files.
const SHORT_LOG: [&str; 6] =
    ["--memory-mb", "64", "--changes-kept-mb", "0", "--changes-kept-hours", "0"];
const TRANSFER_STARTS: &str = "sending a snapshot to a node";

/// Returns the cluster and its roles once the leader has begun to send a snapshot to the first
/// follower. The transfer takes several seconds.
fn start_transfer() -> (TestCluster, [usize; 3]) {
    let mut harness = TestCluster::stopped(None).start_cluster(&SHORT_LOG);
    let roles @ [leader, receiver, other] = harness.roles();
    harness.kill(receiver);
    let write = |key: &str, value: &[u8]| {
        eventually("a write", || put(&harness.address(leader), key, value, DEADLINE));
    };
    (0..6).for_each(|seed| write(&format!("cold-{seed}"), &noise(seed, 1 << 20)));
    let log_files = |node| {
        let files = fs::read_dir(harness.data(node).join("raft")).expect("a log").flatten();
        files
            .map(|file| file.path())
            .filter(|path| path.extension().is_some_and(|end| end == "log"))
    };
    let oldest = [leader, other].map(|node| log_files(node).min().expect("a log file"));
    eventually("the log that the follower needs is deleted", || {
        write("ballast", &vec![b'b'; 4 << 20]);
        oldest.iter().all(|file| !file.exists())
    });
    harness.node(receiver).proxy.set(ToServer, TrafficFlow::Delay(Duration::from_millis(10)));
    harness.start_with(receiver, &SHORT_LOG);
    harness.server(leader).wait_for(TRANSFER_STARTS);
    (harness, roles)
}

#[test]
fn snapshot_is_sent_once_while_the_quorum_waits_for_a_slow_disk() {
    let (mut harness, [leader, receiver, other]) = start_transfer();
    harness.node(receiver).faults.break_disk("slow 80 @");
    harness.kill(other);
    harness.put(leader, "resumed");
    assert!(harness.has_key(receiver, "cold-5"));
    assert_eq!(harness.server(leader).log().matches(TRANSFER_STARTS).count(), 1);
}

#[test]
fn majority_recovers_from_a_failed_leadership_transfer() {
    let (mut harness, [leader, receiver, other]) = start_transfer();
    // The chosen node responds, but it cannot save its vote.
    harness.node(other).faults.break_disk("stall");
    let output = harness.server(leader).client(&["cluster", "lead", &harness.url(other)], b"");
    assert!(format!("{output:?}").contains("did not become the leader"), "{output:?}");
    harness.kill(other);
    harness.put(leader, "resumed");
    assert!(harness.has_key(receiver, "cold-5"));
}
