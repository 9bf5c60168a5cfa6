//! Tests the HAProxy and Prometheus configurations in `examples/cluster` against a cluster that
//! uses TLS. The tests change only the addresses, paths and scrape interval in those files.

use std::{fs, path::PathBuf, process::Output};

use kvstore_testkit::{ChildProcess, Prometheus, TestCa, free_port};
use tempfile::TempDir;

use crate::{
    docs::prometheus::{examples, is_cluster_or_tls_series, json, series},
    support::{
        cluster_nodes::TestCluster,
        running::{ServerProcess, eventually, kvstore, run, text},
    },
};

const TOKEN: &str = "the-first-token";

struct TlsCluster {
    servers: Vec<ServerProcess>,
    nodes: TestCluster,
    authority: TestCa,
    dir: TempDir,
}

impl TlsCluster {
    /// Starts three nodes with certificates for the given names.
    fn start(names: [&str; 3]) -> Self {
        let (nodes, authority, dir) = (
            TestCluster::with_failovers(3),
            TestCa::new().expect("a CA"),
            TempDir::new().expect("a directory"),
        );
        fs::copy(authority.file(), dir.path().join("ca.pem")).expect("a copy");
        let urls = [0, 1, 2].map(|node| format!("https://{}", nodes.address(node))).join(",");
        let start = |(node, name): (usize, &str)| {
            let node_dir = dir.path().join(node.to_string());
            fs::create_dir(&node_dir).expect("a directory");
            let (certificate, key) = authority
                .issue(&[name, "127.0.0.1"])
                .and_then(|issued| issued.write_to(&node_dir))
                .expect("a certificate");
            let mut command = nodes.command(node, &[]);
            command
                .env("REPLICA_NODES", &urls)
                .env("KVSTORE_TOKEN", TOKEN)
                .env("KVSTORE_CA_FILE", authority.file());
            command.env("KVSTORE_TLS_CERT", certificate).env("KVSTORE_TLS_KEY", key);
            ServerProcess::start_command(command)
        };
        Self { servers: names.into_iter().enumerate().map(start).collect(), nodes, authority, dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns an example file in which the node addresses are replaced with this cluster's
    /// addresses, and `config_dir` is replaced with this cluster's temporary directory.
    fn example(&self, name: &str, config_dir: &str) -> String {
        let example =
            fs::read_to_string(examples().join("cluster").join(name)).expect("the example");
        let example = example.replace(config_dir, &self.dir.path().to_string_lossy());
        (0..3).fold(example, |example, node| {
            let address = format!("n{}:8000", node + 1);
            assert!(example.contains(&address), "{name} does not contain {address}");
            example.replace(&address, &self.nodes.address(node))
        })
    }

    fn run_client(&self, url: &str, arguments: &[&str]) -> Output {
        let mut command = kvstore(arguments);
        command
            .env("KVSTORE_URL", url)
            .env("KVSTORE_TOKEN", TOKEN)
            .env("KVSTORE_CA_FILE", self.authority.file());
        run(command, b"")
    }
}

#[test]
fn haproxy_uses_tls_on_both_sides_and_excludes_a_mismatched_certificate() {
    let mut cluster = TlsCluster::start(["n1", "n2", "stranger"]);
    let front = cluster.authority.issue(&["127.0.0.1"]).expect("a certificate");
    fs::write(cluster.path("front.pem"), front.certificate + &front.key).expect("writable");
    let address = format!("127.0.0.1:{}", free_port().expect("a port"));
    let configuration = cluster
        .example("haproxy-tls.cfg", "/etc/haproxy")
        .replace("bind :443", &format!("bind {address}"));
    fs::write(cluster.path("haproxy.cfg"), configuration).expect("writable");
    let mut haproxy = kvstore_testkit::program("haproxy");
    haproxy.args(["-db", "-f"]).arg(cluster.path("haproxy.cfg"));
    let haproxy = ChildProcess::start("HAProxy", haproxy, None).expect("HAProxy starts");

    eventually("the third node is marked as down because of its certificate", || {
        let log = haproxy.log().expect("readable");
        log.lines().any(|line| line.contains("nodes/n3 is DOWN") && line.contains("Layer6"))
    });
    let url = format!("https://{address}");
    eventually("a write through the proxy", || {
        cluster.run_client(&url, &["put", "k", "v"]).status.success()
    });
    drop(cluster.servers.remove(0));
    eventually("a read through the proxy, without the first node", || {
        text(&cluster.run_client(&url, &["get", "k"]).stdout) == "v"
    });
}

#[test]
fn prometheus_scrapes_over_tls_and_sees_a_node_without_a_leader() {
    let mut cluster = TlsCluster::start(["n1", "n2", "n3"]);
    let mut names = (0..).map(|attempt| format!("prometheus-{attempt}"));
    eventually("a token for the metrics", || {
        let created = cluster.run_client(
            &cluster.servers[0].url,
            &["token", "create", &names.next().expect("a name"), "--rights", "metrics"],
        );
        fs::write(cluster.path("metrics-token"), created.stdout).expect("writable");
        created.status.success()
    });
    let alerts = examples().join("prometheus/alerts.yml");
    let configuration =
        cluster.example("prometheus-tls.yml", "/etc/prometheus").replace("15s", "1s");
    let prometheus = Prometheus::start(&configuration, &alerts).expect("Prometheus starts");
    let has_results = |query: &str| {
        let found = json(&prometheus.query(query).expect("a response"));
        found["data"]["result"].as_array().is_some_and(|found| !found.is_empty())
    };
    let rules = fs::read_to_string(&alerts).expect("the alerts");
    let names = series(&rules).filter(|name| is_cluster_or_tls_series(name));
    for query in names.chain([
        "sum(up) == 3",
        "sum(kvstore_cluster_is_leader) == 1",
        "min(kvstore_cluster_nodes_to_spare) == 1",
    ]) {
        eventually(query, || has_results(query));
    }

    cluster.servers.truncate(1);
    let survivor = cluster.nodes.address(0);
    for alert in [
        format!("alertname=\"KvstoreNoLeader\",instance=\"{survivor}\""),
        "alertname=\"KvstoreNoNodeToSpare\"".to_owned(),
    ] {
        eventually(&alert, || has_results(&format!("ALERTS{{{alert}}}")));
    }
}
