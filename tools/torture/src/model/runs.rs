//! Runs the model test on each deployment and injects its faults. A round advances by counting
//! successful operations, so a slow machine tests as much as a fast one.

use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use kvstore_testkit::Deployment;

use super::load::{ModelLoad, ModelPlan};
use super::verdict::ModelStats;
use crate::audit::stop_and_audit;
use crate::filler::{DiskFiller, FreeSpace};
use crate::mount::LoopDisk;
use crate::postgres::deployment::{CacheMode, PostgresDeployment};
use crate::postgres::injected_fault::InjectedFault;
use crate::queues::deployment::{QueueFault, configure};
use crate::server::NodeClients;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, TortureSummary, not_run};

pub(crate) const RESETS_PER_ROUND: u32 = 10;
/// How long the leader's replies are held before a reset loses them.
pub(crate) const RESET_HOLD: Duration = Duration::from_millis(50);

/// This many operations before a fault are enough for an episode of every family.
const OPERATIONS_PER_FAMILY: usize = 150;
const OPERATIONS_AFTER_FAULT: usize = 300;
const OPERATIONS_BEFORE_RESET: usize = 50;
const FAILURES_ON_FULL_DISK: usize = 100;
const PAGE_BYTES: u32 = 256;
const DISK_MIB: u64 = 512;

const POSTGRES_FAULTS: [InjectedFault; 4] = [
    InjectedFault::ResponsesLost,
    InjectedFault::NodeKilled,
    InjectedFault::PostgresKilled,
    InjectedFault::RedisKilled,
];
const POSTGRES_FAULT_MS: std::ops::Range<u64> = 300..1_000;

/// Options for the `model` subcommand.
#[derive(Debug, Args)]
pub(crate) struct ModelCommand {
    /// Comma-separated list of deployments to test.
    #[arg(long, value_delimiter = ',', default_value = "single,full-disk,cluster,postgres")]
    deployments: Vec<DeploymentKind>,
    /// Number of rounds for each deployment. Each round injects one fault, and in a cluster it also
    /// resets ten peer connections.
    #[arg(long, default_value_t = 40)]
    rounds: u32,
}

/// Options for the `peer-resets` subcommand.
#[derive(Debug, Args)]
pub(crate) struct PeerResetsCommand {
    /// Number of connections to reset.
    #[arg(long, default_value_t = 200)]
    pub(crate) resets: u32,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum DeploymentKind {
    Single,
    FullDisk,
    Cluster,
    Postgres,
}

pub(crate) async fn run(
    setup: &TortureSetup,
    options: &ModelCommand,
    summary: &mut TortureSummary,
) {
    let rounds = options.rounds;
    for deployment in &options.deployments {
        let (name, result) = match deployment {
            DeploymentKind::Single => {
                ("model on one node", run_embedded(setup, 1, rounds, None).await)
            }
            DeploymentKind::FullDisk => {
                ("model on a full disk", run_full_disk(setup, rounds, None).await)
            }
            DeploymentKind::Cluster => {
                ("model in a cluster", run_embedded(setup, 3, rounds, None).await)
            }
            DeploymentKind::Postgres => ("model on PostgreSQL", run_postgres(setup, rounds).await),
        };
        summary.add(name, result);
    }
}

/// Tests a single node or a cluster while nodes are killed and leadership changes.
pub(crate) async fn run_embedded(
    setup: &TortureSetup,
    nodes: usize,
    rounds: u32,
    mutant: Option<&str>,
) -> anyhow::Result<TestReport> {
    let mut deployment = configure(setup, "model", nodes, PAGE_BYTES, mutant)?;
    deployment.start_all()?;
    let mut faults = QueueFault::plan(nodes);
    let clients = NodeClients::of(&deployment);
    let inject = async |load: &ModelLoad| {
        if nodes > 1 {
            reset_connections(&deployment, load, RESETS_PER_ROUND).await?;
        }
        faults.next().context("no faults")?.inject(&mut deployment).await?;
        deployment.start_all()
    };
    let report = run_rounds(setup, &clients, ModelPlan::MIXED, rounds, inject).await?;
    stop_and_audit(&mut deployment).map(|()| report)
}

/// Tests a single node whose disk fills up. Reads must continue, and must not see a write that fails.
pub(crate) async fn run_full_disk(
    setup: &TortureSetup,
    rounds: u32,
    mutant: Option<&str>,
) -> anyhow::Result<TestReport> {
    let mut deployment = configure(setup, "full-disk", 1, PAGE_BYTES, mutant)?;
    deployment.set("KVSTORE_FREE_SPACE_FLOOR_MB", "96");
    let disks = match LoopDisk::for_each_node(&setup.scratch, &mut deployment, DISK_MIB)? {
        Ok(disks) => disks,
        Err(reason) => return not_run(reason),
    };
    // The node must be dropped before its disk.
    let mut deployment = deployment;
    deployment.start_all()?;
    let filler = DiskFiller::new(&disks.first().context("no disk")?.path)?;
    // Just below the floor, the server still accepts the writes that add no data.
    let mut levels = [0, 70 << 20].into_iter().cycle();
    let clients = NodeClients::of(&deployment);
    let inject = async |load: &ModelLoad| {
        filler.fill(FreeSpace::Bytes(levels.next().unwrap_or(0))).await?;
        load.wait_for_failures(FAILURES_ON_FULL_DISK).await?;
        load.wait_for_more(OPERATIONS_BEFORE_RESET).await.context("on the full disk")?;
        filler.release().await?;
        load.wait_for_more(OPERATIONS_AFTER_FAULT).await?;
        QueueFault::AllKilled.inject(&mut deployment).await
    };
    let report = run_rounds(setup, &clients, ModelPlan::MIXED, rounds, inject).await?;
    stop_and_audit(&mut deployment).map(|()| report)
}

/// Resets peer connections under a nearly empty queue, until a job is lost or doubled.
pub(crate) async fn run_resets(
    setup: &TortureSetup,
    resets: u32,
    mutant: Option<&str>,
) -> anyhow::Result<TestReport> {
    let mut deployment = configure(setup, "resets", 3, PAGE_BYTES, mutant)?;
    deployment.start_all()?;
    let (clients, rounds) = (NodeClients::of(&deployment), resets.div_ceil(RESETS_PER_ROUND));
    let inject =
        async |load: &ModelLoad| reset_connections(&deployment, load, RESETS_PER_ROUND).await;
    let report = run_rounds(setup, &clients, ModelPlan::QUEUE, rounds, inject).await?;
    stop_and_audit(&mut deployment).map(|()| report)
}

async fn run_postgres(setup: &TortureSetup, rounds: u32) -> anyhow::Result<TestReport> {
    let mut deployment = PostgresDeployment::start(setup, "model", CacheMode::On, None)?;
    let mut faults = POSTGRES_FAULTS.into_iter().cycle();
    let clients = NodeClients::of(&deployment.nodes);
    let inject = async |_: &ModelLoad| {
        faults.next().context("no faults")?.inject(&mut deployment, POSTGRES_FAULT_MS).await
    };
    let report = run_rounds(setup, &clients, ModelPlan::MIXED, rounds, inject).await?;
    Ok(deployment.finish(report))
}

/// Runs rounds until one of them finds a violation.
async fn run_rounds(
    setup: &TortureSetup,
    nodes: &[NodeClients],
    plan: ModelPlan,
    rounds: u32,
    mut inject: impl AsyncFnMut(&ModelLoad) -> anyhow::Result<()>,
) -> anyhow::Result<TestReport> {
    let mut stats = ModelStats::default();
    for round in 1..=rounds {
        let load = ModelLoad::start(nodes, plan);
        load.wait_for_more(OPERATIONS_PER_FAMILY * plan.families.len()).await?;
        inject(&load).await.with_context(|| format!("round {round}"))?;
        load.wait_for_more(OPERATIONS_AFTER_FAULT).await?;
        let violations = stats.verify(&load.finish().await?, &setup.scratch)?;
        if !violations.is_empty() {
            return Ok(TestReport::Failed(violations));
        }
    }
    stats.check_coverage(plan.families)?;
    Ok(TestReport::Passed(format!("{rounds} rounds with faults; {stats}")))
}

async fn reset_connections(
    deployment: &Deployment,
    load: &ModelLoad,
    count: u32,
) -> anyhow::Result<()> {
    for _ in 0..count {
        load.wait_for_more(OPERATIONS_BEFORE_RESET).await?;
        deployment.node(deployment.leader()?.index).proxy.reset_one(RESET_HOLD).await?;
    }
    Ok(())
}
