//! Runs the model test on each deployment and injects its faults. A round advances by counting
//! successful operations, so a slow machine tests as much as a fast one.

use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, ValueEnum};

use super::jobs::JobCounts;
use super::load::{ModelLoad, ModelPlan};
use super::verdict::ModelStats;
use crate::postgres::deployment::{CacheMode, PostgresDeployment};
use crate::postgres::injected_fault::InjectedFault;
use crate::queues::deployment::QueueDeployment;
use crate::server::NodeClients;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, TortureSummary};

pub(crate) const RESETS_PER_ROUND: u32 = 10;
/// How long the leader's replies are held before a reset loses them.
pub(crate) const RESET_HOLD: Duration = Duration::from_millis(50);

/// This many operations are enough for an episode of every family.
const OPERATIONS_BEFORE_FAULT: usize = 1_000;
const OPERATIONS_AFTER_FAULT: usize = 300;
const OPERATIONS_BEFORE_RESET: usize = 50;
const PAGE_BYTES: u32 = 256;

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
    #[arg(long, value_delimiter = ',', default_value = "single,cluster,postgres")]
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
    let mut deployment = QueueDeployment::start(setup, nodes, PAGE_BYTES, mutant).await?;
    let mut faults = deployment.fault_plan();
    let clients = deployment.node_clients();
    let inject = async |load: &ModelLoad| {
        if nodes > 1 {
            reset_connections(&deployment, load, RESETS_PER_ROUND).await?;
        }
        deployment.inject(faults.next().context("no faults")?).await?;
        deployment.start_stopped_nodes().await
    };
    let report = run_rounds(setup, &clients, rounds, inject).await?;
    deployment.stop().await?;
    Ok(report)
}

/// Resets peer connections under a nearly empty queue. With a mutant, the run ends as soon as a job
/// has been lost or doubled.
pub(crate) async fn run_resets(
    setup: &TortureSetup,
    planned: u32,
    mutant: Option<&str>,
) -> anyhow::Result<TestReport> {
    let mut deployment = QueueDeployment::start(setup, 3, PAGE_BYTES, mutant).await?;
    let mut counts = JobCounts::default();
    let mut stats = ModelStats::default();
    let mut violations = Vec::new();
    let mut resets = 0;
    while resets < planned && (mutant.is_none() || counts.is_exactly_once()) {
        let load = ModelLoad::start(&deployment.node_clients(), ModelPlan::QUEUE);
        let count = RESETS_PER_ROUND.min(planned - resets);
        reset_connections(&deployment, &load, count).await?;
        resets += count;
        let episodes = load.finish().await?;
        episodes.iter().for_each(|episode| counts.add(&episode.operations));
        violations.extend(stats.verify(&episodes, &setup.scratch)?);
    }
    deployment.stop().await?;
    let JobCounts { jobs, lost, doubled } = counts;
    anyhow::ensure!(jobs > 0, "no job was pushed");
    let summary = format!("{resets} resets, {jobs} jobs, {lost} lost, {doubled} doubled; {stats}");
    if !counts.is_exactly_once() {
        violations.insert(0, format!("jobs were not delivered exactly once: {summary}"));
    }
    Ok(TestReport::new(violations, summary))
}

async fn run_postgres(setup: &TortureSetup, rounds: u32) -> anyhow::Result<TestReport> {
    let mut deployment = PostgresDeployment::start(setup, "model", CacheMode::On, None).await?;
    let mut faults = POSTGRES_FAULTS.into_iter().cycle();
    let clients = deployment.node_clients();
    let inject = async |_: &ModelLoad| {
        faults.next().context("no faults")?.inject(&mut deployment, POSTGRES_FAULT_MS).await
    };
    let report = run_rounds(setup, &clients, rounds, inject).await?;
    let mut violations = Vec::new();
    deployment.stop(&mut violations).await?;
    Ok(report.with_violations(violations))
}

/// Runs rounds until one of them finds a violation.
async fn run_rounds(
    setup: &TortureSetup,
    nodes: &[NodeClients],
    rounds: u32,
    mut inject: impl AsyncFnMut(&ModelLoad) -> anyhow::Result<()>,
) -> anyhow::Result<TestReport> {
    let mut stats = ModelStats::default();
    for round in 1..=rounds {
        let load = ModelLoad::start(nodes, ModelPlan::MIXED);
        load.wait_for_more(OPERATIONS_BEFORE_FAULT).await?;
        inject(&load).await.with_context(|| format!("round {round}"))?;
        load.wait_for_more(OPERATIONS_AFTER_FAULT).await?;
        let violations = stats.verify(&load.finish().await?, &setup.scratch)?;
        if !violations.is_empty() {
            return Ok(TestReport::Failed(violations));
        }
    }
    stats.check_coverage()?;
    Ok(TestReport::Passed(format!("{rounds} rounds with faults; {stats}")))
}

async fn reset_connections(
    deployment: &QueueDeployment,
    load: &ModelLoad,
    count: u32,
) -> anyhow::Result<()> {
    for _ in 0..count {
        load.wait_for_more(OPERATIONS_BEFORE_RESET).await?;
        deployment.reset_peer_connection(RESET_HOLD).await?;
    }
    Ok(())
}
