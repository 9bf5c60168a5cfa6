//! Disks that stall, fill up or return corrupt data.

use std::{fs, process::Command, time::Duration};

use serde_json::Value;
use tempfile::TempDir;

use super::rig::Rig;
use crate::{
    cluster::stalls::put,
    support::{
        cluster_nodes::Nodes,
        running::{DEADLINE, Server, eventually},
    },
};

/// Stalls the leader's disk, and waits until another node leads. Returns the former leader.
fn depose_stalled_leader(rig: &Rig) -> usize {
    let [leader, first, second] = rig.roles();
    rig.stall_syncs(leader);
    rig.put(first, "k");
    eventually("another node leads", || rig.leads(first) || rig.leads(second));
    leader
}

#[test]
fn a_deposed_leader_with_a_stalled_disk_says_that_it_does_not_lead() {
    let rig = Rig::three();
    let former = depose_stalled_leader(&rig);
    eventually("it does not claim to lead", || {
        !rig.leads(former) && rig.metric(former, "kvstore_cluster_is_leader") == Some(0.0)
    });
    assert_eq!(rig.request(former, "PUT", "k"), 503);
    rig.restore_syncs(former);
    rig.put(former, "k");
}

#[test]
fn a_deposed_leader_with_a_stalled_disk_stops_archiving() {
    let archive = TempDir::new().expect("a directory");
    let rig = Rig::stopped(None).started(&[
        "--archive",
        archive.path().to_str().expect("UTF-8"),
        "--archive-every",
        "1",
    ]);
    let archives = |node| rig.health(node).contains("\"behind_seconds\"");
    eventually("the leader archives", || archives(rig.roles()[0]));
    let former = depose_stalled_leader(&rig);
    eventually("the former leader does not archive", || !archives(former));
}

#[test]
fn puts_are_rejected_if_the_only_responding_follower_is_low_on_space() {
    let mut rig = Rig::three();
    let [leader, low, dead] = rig.roles();
    rig.stop(low);
    rig.start_with(low, &["--free-space-floor-mb", "1000000000"]);
    rig.put(low, "k");
    rig.kill(dead);
    eventually("puts are rejected", || rig.request(leader, "PUT", "k") == 507);
    rig.succeed(leader, &["delete", "k"]);
    rig.start(dead);
    rig.put(leader, "k");
}

#[test]
fn a_follower_that_fails_on_corrupt_data_exits_with_4_and_advises_replacement() {
    let mut rig = Rig::three();
    let [leader, follower, _] = rig.roles();
    let noise = rig.corrupt_large_value(follower, &["--memory-mb", "64"]);
    let mut server = rig.take(follower);
    for number in (0..400).take_while(|_| !server.said().contains("could not be applied")) {
        // The keys surround the corrupt value, so a compaction has to read it.
        let key = format!("{}{number}", ["a", "z"][number % 2]);
        eventually("a write", || put(&rig.nodes.address(leader), &key, &noise, DEADLINE));
    }
    assert_eq!(server.wait().code(), Some(4), "{}", server.said());
    assert!(
        server.said().contains("kvstore cluster replace") && !server.said().contains("start again"),
        "{}",
        server.said()
    );
}

/// Starts a server on a private file system, writes two log files, and waits until a third one would fit above the threshold.
fn log_leaves_space_for_its_next_file(is_cluster: bool) {
    const FLOOR_MIB: u64 = 64;
    let nodes = Nodes::new(3);
    let script = r#"mount -t tmpfs -o size=320m tmpfs "$1" && export KVSTORE_DATA_DIR="$1/data" && { [ ! -d "$2" ] || cp -a "$2" "$1/data"; } \
        && exec "$0" serve --listen "$3" --memory-mb 64 --free-space-floor-mb "$4""#;
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, env!("CARGO_BIN_EXE_kvstore")]);
    command
        .args([nodes.data(1), nodes.data(0)])
        .args([nodes.address(0), FLOOR_MIB.to_string()])
        .env_remove("KVSTORE_TOKEN");
    fs::create_dir(nodes.data(1)).expect("a mount point");
    if is_cluster {
        Server::start(&nodes.data(0), &[]).stop();
        nodes.offline("init", 0, 0);
        command.env("REPLICA_NODES", [0, 1, 2].map(|node| nodes.address(node)).join(","));
    }
    let server = Server::start_command(command);
    let value = vec![0; 1 << 20];
    (0..124).for_each(|_| {
        eventually("a write", || put(&nodes.address(0), "k", &value, Duration::from_secs(10)))
    });
    eventually("the next log file fits above the threshold", || {
        let health = server.http_get("/kv-store/v1/health/");
        let health: Value =
            serde_json::from_str(health.split_once("\r\n\r\n").expect("a body").1).expect("JSON");
        health["storage"]["disk_free_bytes"].as_u64().expect("a number") >> 20 >= FLOOR_MIB + 64
    });
}

#[test]
fn a_single_node_deletes_old_log_before_it_reaches_the_free_space_threshold() {
    log_leaves_space_for_its_next_file(false);
}

#[test]
fn a_cluster_node_deletes_old_log_before_it_reaches_the_free_space_threshold() {
    log_leaves_space_for_its_next_file(true);
}
