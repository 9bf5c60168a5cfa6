//! Tests that memory use and log size stay within their limits when a node's log sync stalls. The
//! torture tool's preload library injects the stall into real nodes.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::support::{
    cluster_nodes::{ClusterLayout, wait_for_leader},
    preload::compile_preload_library,
    running::{ServerProcess, eventually},
};

const NODES: [usize; 3] = [0, 1, 2];
const MEMORY_MIB: u64 = 64;

/// Sends a PUT request and returns whether it was acknowledged within `limit`.
pub(crate) fn put(address: &str, key: &str, value: &[u8], limit: Duration) -> bool {
    let response = TcpStream::connect(address).and_then(|mut stream| {
        stream.set_read_timeout(Some(limit))?;
        stream.set_write_timeout(Some(limit))?;
        let headers = "Host: localhost\r\nConnection: close\r\nPrefer: return=minimal\r\n\
         Content-Type: application/octet-stream";
        write!(
            stream,
            "PUT /kv-store/v1/kv/{key}/ HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n",
            value.len()
        )?;
        stream.write_all(value)?;
        let mut status = [0; 10];
        stream.read_exact(&mut status).map(|()| status)
    });
    response.is_ok_and(|status| &status == b"HTTP/1.1 2")
}

pub(crate) fn log_mib(data: &Path) -> u64 {
    let files = fs::read_dir(data.join("raft")).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() >> 20
}

struct StallTestCluster {
    running: Vec<ServerProcess>,
    nodes: ClusterLayout,
}

impl StallTestCluster {
    fn start() -> Self {
        let nodes = ClusterLayout::new(3);
        let library = compile_preload_library(nodes.dir());
        let start = |node: usize| {
            let mut command = nodes.command(node, &NODES);
            command.args(["--memory-mb", &MEMORY_MIB.to_string(), "--changes-kept-mb", "0"]);
            command.env("LD_PRELOAD", &library).env("TORTURE_TRIGGER", trigger_file(&nodes, node));
            ServerProcess::start_command(command)
        };
        let cluster = Self { running: NODES.map(start).into(), nodes };
        NODES.into_iter().for_each(|node| cluster.write(node, "first", b"1"));
        cluster
    }

    fn leader(&self) -> usize {
        wait_for_leader(|node| self.running.get(node).is_some_and(ServerProcess::is_leader))
    }

    fn write(&self, node: usize, key: &str, value: &[u8]) {
        eventually("a write is accepted", || {
            put(&self.nodes.address(node), key, value, Duration::from_secs(10))
        });
    }
}

fn trigger_file(nodes: &ClusterLayout, node: usize) -> PathBuf {
    nodes.data(node).with_extension("trigger")
}

/// A stalled follower keeps its connection open but never replies. The pending request must not
/// stop the leader from deleting old log files, or the leader's disk would fill up.
#[test]
fn stalled_follower_does_not_make_the_leader_retain_its_log() {
    let cluster = StallTestCluster::start();
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    fs::write(trigger_file(&cluster.nodes, follower), "stall").expect("writable");
    (0..96).for_each(|_| cluster.write(leader, "ballast", &vec![0; 1 << 20]));
    eventually("the leader deletes its first log file", || {
        log_mib(&cluster.nodes.data(leader)) < 64
    });
    fs::remove_file(trigger_file(&cluster.nodes, follower)).expect("removable");
    cluster.write(leader, "last", b"there");
    eventually("the follower catches up", || {
        cluster.running[follower].http_get("/kv-store/v1/kv/last/").starts_with("HTTP/1.1 200 ")
    });
}

/// The followers can commit without the leader's disk. The leader must not buffer all of those
/// writes in memory.
#[test]
fn leader_with_stalled_sync_stays_within_its_memory_budget() {
    let cluster = StallTestCluster::start();
    let leader = cluster.leader();
    fs::write(trigger_file(&cluster.nodes, leader), "stall").expect("writable");
    // Writes either stop at the memory limit or continue on a new leader.
    let (address, value) = (cluster.nodes.address(leader), vec![0; 1 << 20]);
    let accepted =
        (0..256).take_while(|_| put(&address, "ballast", &value, Duration::from_secs(3))).count();
    let peak_mib = cluster.running[leader].peak_memory_kib() >> 10;
    assert!(
        peak_mib <= MEMORY_MIB + 128,
        "{peak_mib} MiB of memory after {accepted} MiB of writes"
    );
    fs::remove_file(trigger_file(&cluster.nodes, leader)).expect("removable");
    cluster.write(leader, "last", b"1");
}
