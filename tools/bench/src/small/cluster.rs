//! Compares a three-node kvstore cluster with a three-member etcd cluster. It measures durable,
//! majority-replicated writes on the leader and linearizable reads on a follower.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, bail};
use kvstore_testkit::{ChildProcess, LaunchConfig, eventually};
use serde::Deserialize;
use tempfile::TempDir;

use super::{bench::StandardBench, closed_loops::workload_spec};
use crate::{
    baselines::etcd,
    figures,
    http::HttpClient,
    load::{
        BatchResponseMode, KeyDistribution, LoadOperation, LoadPacing, LoadSpec, LoadTarget,
        RunDeadline, ServerDialect, WorkloadSpec,
    },
    report::BenchReport,
    rounds::{contenders_for_servers, run_interleaved},
    workload::{BASE, VALUE_BYTES, key_count},
};

const PUT: &str = "durable PUT on the leader of three nodes";
const GET: &str = "linearizable GET on a follower of three nodes";
const NODES: usize = 3;
const CONNECTIONS: usize = 64;
const LOADING_CONNECTIONS: usize = 8;
const LOADING_TIMEOUT: Duration = Duration::from_secs(60);

/// A running cluster. Its data is removed on drop.
struct BenchCluster {
    nodes: Vec<(ChildProcess, u16)>,
    leader: usize,
    dialect: ServerDialect,
    _dir: TempDir,
}

pub(super) async fn measure(bench: &StandardBench<'_>, report: &mut BenchReport) -> Result<()> {
    let ours = BenchCluster::start_kvstore(bench).await?;
    let theirs = BenchCluster::start_etcd(bench.work_dir).await?;
    for cluster in [&ours, &theirs] {
        cluster.load().await?;
    }
    let leaders = [("kvstore", ours.leader()), ("etcd", theirs.leader())];
    let followers = [("kvstore", ours.follower()), ("etcd", theirs.follower())];
    let put = contenders_for_servers(
        PUT,
        workload_spec(LoadOperation::Put, KeyDistribution::Uniform(key_count())),
        &leaders,
    );
    let get = contenders_for_servers(
        GET,
        workload_spec(LoadOperation::Get, KeyDistribution::Uniform(key_count())),
        &followers,
    );
    for (figure, load, mut contenders) in
        [(figures::CLUSTER_PUT, PUT, put), (figures::CLUSTER_GET, GET, get)]
    {
        run_interleaved(&mut contenders, CONNECTIONS, bench.schedule, report).await?;
        let ratio = report
            .ratio(load, ["kvstore", "etcd"], CONNECTIONS)
            .with_context(|| format!("{load} was not measured on both clusters"))?;
        report.record(figure, ratio.median(), ratio.to_string());
    }
    for cluster in [ours, theirs] {
        for (mut process, _) in cluster.nodes {
            process.stop_or_kill().await?;
        }
    }
    Ok(())
}

impl BenchCluster {
    async fn start_kvstore(bench: &StandardBench<'_>) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("cluster-").tempdir_in(bench.work_dir)?;
        let mut nodes = Vec::new();
        for launch in LaunchConfig::cluster(bench.binary, dir.path(), "node", NODES)? {
            nodes.push((launch.start().await?, launch.port()));
        }
        let leader = wait_for_leader(&nodes, async |port| {
            Ok(HttpClient::connect(port)
                .await?
                .get(&format!("{BASE}/health/leader/"))
                .await?
                .status
                .is_success())
        });
        Ok(Self { leader: leader.await?, nodes, dialect: ServerDialect::Kvstore, _dir: dir })
    }

    async fn start_etcd(work_dir: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("etcds-").tempdir_in(work_dir)?;
        let nodes = etcd::spawn(dir.path(), NODES)?;
        let leader = wait_for_leader(&nodes, async |port| {
            let status: EtcdStatus = HttpClient::connect(port)
                .await?
                .post_json("/v3/maintenance/status", "{}".to_owned())
                .await?;
            Ok(status.leader == status.header.member_id)
        });
        Ok(Self { leader: leader.await?, nodes, dialect: ServerDialect::Etcd, _dir: dir })
    }

    fn target(&self, node: usize) -> LoadTarget {
        let (pid, port) =
            self.nodes.get(node % NODES).map_or((0, 0), |(process, port)| (process.pid(), *port));
        LoadTarget { port, pid, dialect: self.dialect }
    }

    fn leader(&self) -> LoadTarget {
        self.target(self.leader)
    }

    fn follower(&self) -> LoadTarget {
        self.target(self.leader + 1)
    }

    /// Writes every key.
    async fn load(&self) -> Result<()> {
        let operation =
            LoadOperation::Batch { items: etcd::BATCH_ITEMS, response: BatchResponseMode::Minimal };
        let plan = WorkloadSpec {
            operation,
            keys: KeyDistribution::Scattered(key_count()),
            value_bytes: VALUE_BYTES,
        };
        let load = LoadSpec {
            server: self.leader(),
            workload: plan,
            connections: LOADING_CONNECTIONS,
            pace: LoadPacing::Closed,
        };
        let stop = RunDeadline::after_requests(
            LOADING_TIMEOUT,
            key_count().div_ceil(etcd::BATCH_ITEMS as u64),
        );
        load.run(stop).await.context("loading a cluster").map(drop)
    }
}

#[derive(Deserialize)]
struct EtcdStatus {
    leader: String,
    header: EtcdHeader,
}

#[derive(Deserialize)]
struct EtcdHeader {
    member_id: String,
}

/// Waits until a leader has been elected and returns its index.
async fn wait_for_leader(
    nodes: &[(ChildProcess, u16)],
    is_leader: impl AsyncFn(u16) -> Result<bool>,
) -> Result<usize> {
    eventually("a leader", async || {
        for (number, (_, port)) in nodes.iter().enumerate() {
            // A node that is not ready yet refuses the connection or returns an unexpected
            // response.
            if is_leader(*port).await.unwrap_or(false) {
                return Ok(number);
            }
        }
        bail!("no node is the leader")
    })
    .await
}
