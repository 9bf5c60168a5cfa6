//! Three nodes of kvstore beside three members of etcd: durable writes that a majority has, and linearizable reads, at each one's leader and
//! at another node.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use kvstore_testkit::{Launch, Process};
use serde::Deserialize;
use tempfile::TempDir;

use super::{bench::Bench, closed_loops::plan};
use crate::{
    http::Http,
    load::{BatchAnswer, Dialect, Keys, Load, Operation, Pace, Plan, Server, Stop},
    peers::etcd,
    report::Report,
    rounds::{alternate, on_each},
    targets::{self, Target},
    workload::{BASE, VALUE_BYTES, keys},
};

pub(super) const TARGETS: &[Target] = &[targets::CLUSTER_PUT, targets::CLUSTER_GET];
const PUT: &str = "durable PUT at the leader of three";
const GET: &str = "linearizable GET at a follower of three";
const NODES: usize = 3;
const CONNECTIONS: usize = 64;
const LOADING_CONNECTIONS: usize = 8;
const READY_MAX: Duration = Duration::from_secs(60);

/// A cluster whose data are removed when it is dropped.
struct Cluster {
    nodes: Vec<(Process, u16)>,
    leader: usize,
    dialect: Dialect,
    _dir: TempDir,
}

pub(super) async fn measure(bench: &Bench<'_>, report: &mut Report) -> Result<()> {
    let ours = Cluster::of_kvstore(bench).await?;
    let theirs = Cluster::of_etcd(bench.work).await?;
    for cluster in [&ours, &theirs] {
        cluster.load().await?;
    }
    let leaders = [("kvstore", ours.leader()), ("etcd", theirs.leader())];
    let followers = [("kvstore", ours.follower()), ("etcd", theirs.follower())];
    let put = on_each(PUT, plan(Operation::Put, Keys::Uniform(keys())), &leaders);
    let get = on_each(GET, plan(Operation::Get, Keys::Uniform(keys())), &followers);
    for (target, load, mut contenders) in
        [(targets::CLUSTER_PUT, PUT, put), (targets::CLUSTER_GET, GET, get)]
    {
        alternate(&mut contenders, CONNECTIONS, bench.schedule, report).await?;
        let ratio = report
            .ratio(load, ["kvstore", "etcd"], CONNECTIONS)
            .with_context(|| format!("{load} was not measured on both"))?;
        report.judge(target, ratio.median(), ratio.to_string());
    }
    for cluster in [ours, theirs] {
        for (mut process, _) in cluster.nodes {
            process.stop_or_kill().await?;
        }
    }
    Ok(())
}

impl Cluster {
    async fn of_kvstore(bench: &Bench<'_>) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("cluster-").tempdir_in(bench.work)?;
        let launches =
            (1..=NODES).map(|node| Launch::new(bench.binary, dir.path(), &format!("node-{node}")));
        let mut launches = launches.collect::<Result<Vec<_>>>()?;
        let all: Vec<_> = launches.iter().map(Launch::url).collect();
        let mut nodes = Vec::new();
        for launch in &mut launches {
            launch.environment.insert("REPLICA_NODES", all.join(",").into());
            nodes.push((launch.start()?, launch.port()));
        }
        let leader = until_led(&mut nodes, async |port| {
            Ok(Http::connect(port)
                .await?
                .get(&format!("{BASE}/health/leader/"))
                .await?
                .status
                .is_success())
        });
        Ok(Self { leader: leader.await?, nodes, dialect: Dialect::Kvstore, _dir: dir })
    }

    async fn of_etcd(work: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("etcds-").tempdir_in(work)?;
        let mut nodes = etcd::spawn(dir.path(), NODES)?;
        let leader = until_led(&mut nodes, async |port| {
            let status: EtcdStatus = Http::connect(port)
                .await?
                .post_json("/v3/maintenance/status", "{}".to_owned())
                .await?;
            Ok(status.leader == status.header.member_id)
        });
        Ok(Self { leader: leader.await?, nodes, dialect: Dialect::Etcd, _dir: dir })
    }

    fn at(&self, node: usize) -> Server {
        let (pid, port) =
            self.nodes.get(node % NODES).map_or((0, 0), |(process, port)| (process.pid(), *port));
        Server { port, pid, dialect: self.dialect }
    }

    fn leader(&self) -> Server {
        self.at(self.leader)
    }

    fn follower(&self) -> Server {
        self.at(self.leader + 1)
    }

    /// Writes every key.
    async fn load(&self) -> Result<()> {
        let operation = Operation::Batch { items: etcd::BATCH_ITEMS, answer: BatchAnswer::Minimal };
        let plan = Plan { operation, keys: Keys::Scattered(keys()), value_bytes: VALUE_BYTES };
        let load = Load {
            server: self.leader(),
            plan,
            connections: LOADING_CONNECTIONS,
            pace: Pace::Closed,
        };
        let stop = Stop::after_requests(READY_MAX, keys().div_ceil(etcd::BATCH_ITEMS as u64));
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

/// Waits until one of the nodes leads, and says which.
async fn until_led(
    nodes: &mut [(Process, u16)],
    leads: impl AsyncFn(u16) -> Result<bool>,
) -> Result<usize> {
    let deadline = tokio::time::Instant::now() + READY_MAX;
    loop {
        for (number, (_, port)) in nodes.iter().enumerate() {
            // One that is not ready refuses, or answers something else.
            if leads(*port).await.unwrap_or(false) {
                return Ok(number);
            }
        }
        ensure!(tokio::time::Instant::now() < deadline, "no node leads after {READY_MAX:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
