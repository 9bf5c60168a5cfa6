//! Tests that memory use and log size stay within their limits when a node's log sync stalls.

use std::{fs, path::Path, time::Duration};

use crate::support::{
    cluster_nodes::TestCluster,
    running::{eventually, put},
};

const MEMORY_MIB: u64 = 64;

pub(crate) fn log_mib(data: &Path) -> u64 {
    let files = fs::read_dir(data.join("raft")).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() >> 20
}

fn start() -> TestCluster {
    let flags = ["--memory-mb", &MEMORY_MIB.to_string(), "--changes-kept-mb", "0"];
    let cluster = TestCluster::with_failovers(3).with_faults().started(&flags);
    cluster.all().into_iter().for_each(|node| cluster.put(node, "first"));
    cluster
}

/// A stalled follower keeps its connection open but never replies. The pending request must not
/// stop the leader from deleting old log files, or the leader's disk would fill up.
#[test]
fn stalled_follower_does_not_make_the_leader_retain_its_log() {
    let cluster = start();
    let [leader, follower, _] = cluster.roles();
    cluster.node(follower).faults.break_disk("stall");
    let write =
        || put(&cluster.address(leader), "ballast", &vec![0; 1 << 20], Duration::from_secs(10));
    (0..96).for_each(|_| eventually("a write is accepted", write));
    eventually("the leader deletes its first log file", || log_mib(&cluster.data(leader)) < 64);
    cluster.node(follower).faults.heal_disk();
    cluster.put(leader, "last");
    eventually("the follower catches up", || {
        cluster.server(follower).http_get("/kv-store/v1/kv/last/").starts_with("HTTP/1.1 200 ")
    });
}

/// The followers can commit without the leader's disk. The leader must not buffer all of those
/// writes in memory.
#[test]
fn leader_with_stalled_sync_stays_within_its_memory_budget() {
    let cluster = start();
    let [leader, ..] = cluster.roles();
    cluster.node(leader).faults.break_disk("stall");
    // Writes either stop at the memory limit or continue on a new leader.
    let (address, value) = (cluster.address(leader), vec![0; 1 << 20]);
    let accepted =
        (0..256).take_while(|_| put(&address, "ballast", &value, Duration::from_secs(3))).count();
    let peak_mib = cluster.server(leader).peak_memory_kib() >> 10;
    assert!(
        peak_mib <= MEMORY_MIB + 128,
        "{peak_mib} MiB of memory after {accepted} MiB of writes"
    );
    cluster.node(leader).faults.heal_disk();
    cluster.put(leader, "last");
}
