//! Tests cluster nodes whose disks stall, fill up or return corrupt data.

use std::{fs, process::Command, time::Duration};

use tempfile::TempDir;

use crate::support::{
    cluster_nodes::TestCluster,
    running::{DEADLINE, ServerProcess, eventually, put},
};

/// Stalls the leader's disk and waits until another node becomes the leader. Returns the former
/// leader.
fn depose_stalled_leader(harness: &TestCluster) -> usize {
    let [leader, first, second] = harness.roles();
    harness.node(leader).faults.break_disk("stall");
    harness.put(first, "k");
    eventually("another node becomes the leader", || {
        harness.is_leader(first) || harness.is_leader(second)
    });
    leader
}

#[test]
fn deposed_leader_with_a_stalled_disk_stops_claiming_leadership() {
    let harness = TestCluster::with_three_nodes();
    let former = depose_stalled_leader(&harness);
    eventually("the former leader no longer claims leadership", || {
        !harness.is_leader(former)
            && harness.metric(former, "kvstore_cluster_is_leader") == Some(0.0)
    });
    assert_eq!(harness.request(former, "PUT", "k"), 503);
    harness.node(former).faults.heal_disk();
    harness.put(former, "k");
}

#[test]
fn a_deposed_leader_with_a_stalled_disk_stops_archiving() {
    let archive = TempDir::new().expect("a directory");
    let harness = TestCluster::stopped(None).start_cluster(&[
        "--archive",
        archive.path().to_str().expect("UTF-8"),
        "--archive-every",
        "1",
    ]);
    let archives = |node| harness.health(node).contains("\"behind_seconds\"");
    eventually("the leader archives", || archives(harness.roles()[0]));
    let former = depose_stalled_leader(&harness);
    eventually("the former leader does not archive", || !archives(former));
}

#[test]
fn puts_are_rejected_if_the_only_responding_follower_is_low_on_space() {
    let mut harness = TestCluster::with_three_nodes();
    let [leader, low, dead] = harness.roles();
    harness.stop(low);
    harness.start_with(low, &["--free-space-floor-mb", "1000000000"]);
    harness.put(low, "k");
    harness.kill(dead);
    eventually("puts are rejected", || harness.request(leader, "PUT", "k") == 507);
    harness.run_until_success(leader, &["delete", "k"]);
    harness.start(dead);
    harness.put(leader, "k");
}

#[test]
fn a_follower_that_fails_on_corrupt_data_exits_with_4_and_advises_replacement() {
    let mut harness = TestCluster::with_three_nodes();
    let [leader, follower, _] = harness.roles();
    let noise = harness.corrupt_large_value(follower, &["--memory-mb", "64"]);
    let mut server = harness.node_mut(follower).server.take().expect("a running node");
    // The compaction relocates the small blob file, so it has to read the corrupt value.
    assert!(!server.client(&["compact"], b"").status.success());
    for number in (0..400).take_while(|_| !server.log().contains("could not be applied")) {
        let key = format!("k{number}");
        eventually("a write", || put(&harness.address(leader), &key, &noise, DEADLINE));
    }
    assert_eq!(server.wait().code(), Some(4), "{}", server.log());
    assert!(
        server.log().contains("kvstore cluster replace")
            && !server.log().contains("restart the server"),
        "{}",
        server.log()
    );
}

/// Starts a server on a small private file system and fills two log files. The server must then
/// delete old log files until it can create another one without crossing the free-space threshold.
fn assert_log_leaves_space_for_next_file(is_cluster: bool) {
    const FREE_SPACE_THRESHOLD_MIB: u64 = 64;
    let nodes = TestCluster::with_failovers(3);
    let script = r#"mount -t tmpfs -o size=320m tmpfs "$1" && export KVSTORE_DATA_DIR="$1/data" && { [ ! -d "$2" ] || cp -a "$2" "$1/data"; } \
        && exec "$0" serve --listen "$3" --memory-mb 64 --free-space-floor-mb "$4""#;
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, env!("CARGO_BIN_EXE_kvstore")]);
    command
        .args([nodes.data(1), nodes.data(0)])
        .args([nodes.address(0), FREE_SPACE_THRESHOLD_MIB.to_string()])
        .env_remove("KVSTORE_TOKEN");
    fs::create_dir(nodes.data(1)).expect("a mount point");
    if is_cluster {
        ServerProcess::start(&nodes.data(0), &[]).stop();
        nodes.run_offline("init", 0, 0);
        command.env("REPLICA_NODES", [0, 1, 2].map(|node| nodes.address(node)).join(","));
    }
    let server = ServerProcess::start_command(command);
    let value = vec![0; 1 << 20];
    (0..124).for_each(|_| {
        eventually("a write", || put(&nodes.address(0), "k", &value, Duration::from_secs(10)))
    });
    eventually("the next log file fits above the threshold", || {
        server.health("/storage/disk_free_bytes").as_u64().expect("a number") >> 20
            >= FREE_SPACE_THRESHOLD_MIB + 64
    });
}

#[test]
fn a_single_node_deletes_old_log_before_it_reaches_the_free_space_threshold() {
    assert_log_leaves_space_for_next_file(false);
}

#[test]
fn a_cluster_node_deletes_old_log_before_it_reaches_the_free_space_threshold() {
    assert_log_leaves_space_for_next_file(true);
}
