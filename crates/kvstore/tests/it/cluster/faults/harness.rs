//! A test cluster whose nodes reach each other through proxies. Tests control each node's disk
//! syncs and system clock through the torture tool's preload library.

use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use kvstore_testkit::{Proxy, TrafficFlow};

use crate::{
    cluster::{stalls::put, status::wait_until_healthy},
    redis_protocol::{RespClient, wire::LISTEN},
    support::{
        cluster_nodes::{ClusterLayout, wait_for_leader},
        noise::noise,
        preload::compile_preload_library,
        running::{DEADLINE, ServerProcess, eventually, expect_exit, run, text},
    },
};

pub(super) const ALL: [usize; 3] = [0, 1, 2];
const MACHINES: usize = 5;

pub(super) struct FaultHarness {
    servers: [Option<ServerProcess>; MACHINES],
    pub(super) proxies: Vec<Proxy>,
    /// The election timeout for nodes that are started after this field is set.
    pub(super) election_timeout_ms: Option<u64>,
    library: PathBuf,
    pub(super) nodes: ClusterLayout,
}

impl FaultHarness {
    pub(super) fn stopped(election_timeout_ms: Option<u64>) -> Self {
        let nodes = ClusterLayout::new(MACHINES);
        let port = |node| {
            nodes
                .address(node)
                .rsplit(':')
                .next()
                .and_then(|port| port.parse().ok())
                .expect("a port")
        };
        let proxies =
            (0..MACHINES).map(|node| Proxy::start(port(node)).expect("a proxy")).collect();
        Self {
            servers: Default::default(),
            proxies,
            election_timeout_ms,
            library: compile_preload_library(nodes.dir()),
            nodes,
        }
    }

    /// Starts three nodes with default settings and waits until they are healthy.
    pub(super) fn with_three_nodes() -> Self {
        Self::stopped(None).start_cluster(&[])
    }

    pub(super) fn start_cluster(mut self, arguments: &[&str]) -> Self {
        ALL.into_iter().for_each(|node| self.start_with(node, arguments));
        self.put(0, "first");
        wait_until_healthy(self.server(0));
        self
    }

    /// Returns the URL at which the other nodes reach `node`.
    pub(super) fn url(&self, node: usize) -> String {
        format!("http://127.0.0.1:{}", self.proxies[node].port())
    }

    pub(super) fn server(&self, node: usize) -> &ServerProcess {
        self.servers[node].as_ref().expect("a running node")
    }

    pub(super) fn start(&mut self, node: usize) {
        self.start_with(node, &[]);
    }

    pub(super) fn start_with(&mut self, node: usize, arguments: &[&str]) {
        let mut command = self.nodes.command(node, &[]);
        command
            .args(arguments)
            .env("REPLICA_NODES", [0, 1, node.max(2)].map(|listed| self.url(listed)).join(","));
        command
            .env("LD_PRELOAD", &self.library)
            .env("TORTURE_SOURCE", source(node).to_string())
            .env("TORTURE_TRIGGER", self.control_file(node, "syncs"))
            .env("TORTURE_CLOCK", self.control_file(node, "clock"));
        command.envs(
            self.election_timeout_ms
                .map(|timeout| ("KVSTORE_ELECTION_TIMEOUT_MS", timeout.to_string())),
        );
        self.servers[node] = Some(ServerProcess::start_command(command));
    }

    pub(super) fn take(&mut self, node: usize) -> ServerProcess {
        self.servers[node].take().expect("a running node")
    }

    pub(super) fn stop(&mut self, node: usize) {
        self.take(node).stop();
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.servers[node] = None;
    }

    /// Replaces the data directory of the stopped machine `to` with a copy of the directory of
    /// `from`.
    pub(super) fn copy_data(&self, from: usize, to: usize) {
        let _ = fs::remove_dir_all(self.nodes.data(to));
        let mut copy = Command::new("cp");
        copy.arg("-a").args([self.nodes.data(from), self.nodes.data(to)]);
        expect_exit(&run(copy, b""), 0);
    }

    /// Stores a large random value under `large`, corrupts it in one node's files, and restarts
    /// that node. Returns the value.
    pub(super) fn corrupt_large_value(&mut self, node: usize, arguments: &[&str]) -> Vec<u8> {
        let noise = noise(1, 1 << 20);
        eventually("a write", || put(&self.nodes.address(node), "large", &noise, DEADLINE));
        eventually("the node has the value", || {
            self.server(node).http_get("/kv-store/v1/kv/large/").starts_with("HTTP/1.1 200")
        });
        self.stop(node);
        let files = fs::read_dir(self.nodes.data(node).join("db-000001"))
            .expect("a database")
            .flatten()
            .map(|file| file.path());
        let blob = files
            .filter(|path| path.extension().is_some_and(|extension| extension == "blob"))
            .min()
            .expect("a blob file");
        fs::File::options()
            .write(true)
            .open(blob)
            .and_then(|file| file.write_all_at(b"corrupt!", 500_000))
            .expect("writable");
        self.start_with(node, arguments);
        noise
    }

    pub(super) fn set_round_trip(&self, millis: u64) {
        self.proxies.iter().for_each(|proxy| {
            proxy.set_both(TrafficFlow::Latency(Duration::from_millis(millis / 2)))
        });
    }

    /// Silently holds all traffic between a node and its peers.
    pub(super) fn isolate(&self, node: usize) {
        self.proxies[node].set_both(TrafficFlow::Hold);
        self.proxies.iter().for_each(|proxy| proxy.hold_client(source(node)));
    }

    pub(super) fn heal(&self) {
        self.proxies.iter().for_each(Proxy::heal);
    }

    pub(super) fn redis(&self, node: usize) -> RespClient {
        RespClient::connect(self.server(node))
    }

    /// Starts three nodes with Redis ports.
    pub(super) fn with_redis() -> Self {
        Self::stopped(None).start_cluster(&LISTEN)
    }

    pub(super) fn slow_syncs(&self, node: usize, millis: u64) {
        replace_file(&self.control_file(node, "syncs"), &format!("slow {millis}"));
    }

    /// Unlike [`Self::slow_syncs`], this also affects the files that are not part of the log.
    pub(super) fn slow_all_syncs(&self, node: usize, millis: u64) {
        replace_file(&self.control_file(node, "syncs"), &format!("slow {millis} @"));
    }

    pub(super) fn stall_syncs(&self, node: usize) {
        replace_file(&self.control_file(node, "syncs"), "stall");
    }

    pub(super) fn restore_syncs(&self, node: usize) {
        fs::remove_file(self.control_file(node, "syncs")).expect("removable");
    }

    /// Shifts the system clock that one node's process sees.
    pub(super) fn shift_clock(&self, node: usize, seconds: i64) {
        replace_file(&self.control_file(node, "clock"), &seconds.to_string());
    }

    fn control_file(&self, node: usize, extension: &str) -> PathBuf {
        self.nodes.data(node).with_extension(extension)
    }

    pub(super) fn is_leader(&self, node: usize) -> bool {
        self.servers[node].as_ref().is_some_and(ServerProcess::is_leader)
    }

    /// Returns the leader, followed by the two other nodes.
    pub(super) fn roles(&self) -> [usize; 3] {
        let leader = wait_for_leader(|node| self.is_leader(node));
        ALL.map(|offset| (leader + offset) % 3)
    }

    /// Runs a client command, retrying until it succeeds.
    pub(super) fn run_until_success(&self, node: usize, arguments: &[&str]) {
        eventually(&arguments.join(" "), || {
            self.server(node).client(arguments, b"").status.success()
        });
    }

    pub(super) fn put(&self, node: usize, key: &str) {
        self.run_until_success(node, &["put", key, "v"]);
    }

    /// Sends one request for a key, and returns the status code.
    pub(super) fn request(&self, node: usize, method: &str, key: &str) -> u16 {
        let (mut stream, mut response) = (self.server(node).connect(), String::new());
        let body = if method == "PUT" {
            "Content-Type: text/plain\r\nContent-Length: 1\r\n\r\nv"
        } else {
            "\r\n"
        };
        write!(
            stream,
            "{method} /kv-store/v1/kv/{key}/ HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             {body}"
        )
        .expect("sent");
        stream.read_to_string(&mut response).expect("a response");
        response.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status code")
    }

    /// Returns whether a key exists, according to the first read that the node serves successfully.
    pub(super) fn has_key(&self, node: usize, key: &str) -> bool {
        let mut code = 0;
        eventually("a read is served", || {
            code = self.request(node, "GET", key);
            matches!(code, 200 | 404)
        });
        code == 200
    }

    pub(super) fn health(&self, node: usize) -> String {
        self.server(node).http_get("/kv-store/v1/health/")
    }

    pub(super) fn metric(&self, node: usize, name: &str) -> Option<f64> {
        self.server(node).metric(name)
    }

    pub(super) fn status(&self, node: usize) -> String {
        text(&self.server(node).client(&["cluster", "status"], b"").stdout)
    }

    /// Returns the line for `member` in the cluster status that the node `via` reports.
    pub(super) fn status_of(&self, member: usize, via: usize) -> String {
        self.status(via)
            .lines()
            .find(|line| line.split('\t').nth(1) == Some(&self.url(member)))
            .unwrap_or_default()
            .to_owned()
    }
}

/// Returns the address from which a node connects to its peers.
fn source(node: usize) -> std::net::IpAddr {
    [127, 0, 1, node as u8 + 1].into()
}

/// Replaces a file atomically, because the preload library must never read a partially written
/// file.
fn replace_file(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).and_then(|()| fs::rename(&new, path)).expect("writable");
}
