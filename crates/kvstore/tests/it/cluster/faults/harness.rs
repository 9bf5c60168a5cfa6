//! The clusters, faults and probes that the tests of this folder share.

use std::{fs, os::unix::fs::FileExt as _, process::Command, time::Duration};

use kvstore_testkit::{TrafficFlow, http_status};

use crate::{
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::TestCluster,
        noise::noise,
        resp_client::{LISTEN, RespClient},
        running::{DEADLINE, eventually, expect_exit, put, run},
    },
};

impl TestCluster {
    /// Configures three members and two spare machines.
    pub(super) fn stopped(election_timeout_ms: Option<u64>) -> Self {
        let mut cluster = Self::with_failovers(5).with_faults();
        cluster.set_election_timeout(election_timeout_ms);
        cluster
    }

    /// Applies to the nodes that start later.
    pub(super) fn set_election_timeout(&mut self, millis: Option<u64>) {
        self.set(
            "KVSTORE_ELECTION_TIMEOUT_MS",
            millis.map(|millis| millis.to_string()).unwrap_or_default(),
        );
    }

    /// Starts three nodes with default settings and waits until they are healthy.
    pub(super) fn with_three_nodes() -> Self {
        Self::stopped(None).start_cluster(&[])
    }

    /// Starts three nodes with Redis ports.
    pub(super) fn with_redis_ports() -> Self {
        Self::stopped(None).start_cluster(&LISTEN)
    }

    pub(super) fn start_cluster(self, arguments: &[&str]) -> Self {
        let cluster = self.started(arguments);
        cluster.put(0, "first");
        wait_until_healthy(cluster.server(0));
        cluster
    }

    /// Replaces the data directory of the stopped machine `to` with a copy of the directory of
    /// `from`.
    pub(super) fn copy_data(&self, from: usize, to: usize) {
        let _ = fs::remove_dir_all(self.data(to));
        let mut copy = Command::new("cp");
        copy.arg("-a").args([self.data(from), self.data(to)]);
        expect_exit(&run(copy, b""), 0);
    }

    /// Stores a large random value under `large`, corrupts it in one node's files, and restarts
    /// that node. Returns the value.
    pub(super) fn corrupt_large_value(&mut self, node: usize, arguments: &[&str]) -> Vec<u8> {
        let noise = noise(1, 1 << 20);
        eventually("a write", || put(&self.address(node), "large", &noise, DEADLINE));
        eventually("the node has the value", || {
            self.server(node).http_get("/kv-store/v1/kv/large/").starts_with("HTTP/1.1 200")
        });
        self.stop(node);
        let files = fs::read_dir(self.data(node).join("db-000001"))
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
        self.set_network(TrafficFlow::Latency(Duration::from_millis(millis / 2)));
    }

    pub(super) fn slow_syncs(&self, node: usize, millis: u64) {
        self.node(node).faults.slow_syncs(Duration::from_millis(millis));
    }

    pub(super) fn redis(&self, node: usize) -> RespClient {
        RespClient::connect(self.server(node))
    }

    /// Sends one request for a key, and returns the status code.
    pub(super) fn request(&self, node: usize, method: &str, key: &str) -> u16 {
        let (request, body) =
            (format!("{method} /kv-store/v1/kv/{key}/"), if method == "PUT" { "v" } else { "" });
        http_status(&self.server(node).http(&request, "Content-Type: text/plain\r\n", body))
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

    /// Returns a node's current term. The metric is only a sample, which may predate the election.
    pub(super) fn term(&self, node: usize) -> u64 {
        self.server(node).health("/cluster/term").as_u64().expect("a term")
    }

    pub(super) fn metric(&self, node: usize, name: &str) -> Option<f64> {
        self.server(node).metric(name)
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
