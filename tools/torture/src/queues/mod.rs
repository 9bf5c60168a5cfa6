//! Tests collections by running a job queue while servers are killed and leadership changes.
//!
//! The server splits a large collection into pages, and stores those pages and the member index as
//! hidden records called parts. After a collection is removed, a garbage collector deletes its
//! parts.
//!
//! `jobs` has the producers and workers. `churn` has the clients that rename, expire, delete and
//! recreate collections in order to race with the garbage collector. The servers use small pages
//! and run the collector almost continuously. At the end, every collection is read and checked, all
//! keys are deleted, and `parts` checks that the collector leaves nothing behind.

mod churn;
mod connection;
mod contents;
pub(crate) mod deployment;
mod jobs;
mod ledger;
mod parts;
mod workload;

use std::collections::BTreeMap;

use anyhow::Context as _;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use kvstore_testkit::Deployment;
use rand::RngExt as _;

use self::deployment::QueueFault;
use self::parts::PartCounter;
use self::workload::QueueWorkload;
use crate::random;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, TortureSummary};

const JOBS_DEFAULT: usize = 100_000;
const FAULTS_DEFAULT: usize = 20;
const PAGE_BYTES_DEFAULT: u32 = 256;
/// The minimum number of jobs in a round. `run_rounds` divides each round into eighths to time the
/// fault, and this minimum gives each eighth at least two jobs.
const JOBS_PER_FAULT_MIN: usize = 16;
/// The maximum number of jobs that wait in the queue.
const BACKLOG_MAX: usize = 2_000;

/// Options for the `queues` subcommand.
#[derive(Debug, Args)]
pub(crate) struct QueuesTortureCommand {
    /// Comma-separated list of deployments to test: 1 for a single node, and 3 for a cluster.
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    #[arg(value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|n| n.parse::<usize>()))]
    nodes: Vec<usize>,
    /// Number of jobs for each deployment.
    #[arg(long, default_value_t = JOBS_DEFAULT)]
    jobs: usize,
    /// Number of faults for each deployment. In a cluster, the faults are in turn a killed leader,
    /// a leadership transfer, a killed follower, and all nodes killed at once.
    #[arg(long, default_value_t = FAULTS_DEFAULT)]
    faults: usize,
    /// Maximum size of a collection's pages.
    #[arg(long, default_value_t = PAGE_BYTES_DEFAULT)]
    page_bytes: u32,
}

pub(crate) async fn run(
    setup: &TortureSetup,
    options: &QueuesTortureCommand,
    summary: &mut TortureSummary,
) {
    for &nodes in &options.nodes {
        let name = if nodes == 1 { "job queue on one node" } else { "job queue in a cluster" };
        summary.add(name, run_deployment(setup, options, nodes, None).await);
    }
}

/// Runs the default test on a cluster whose nodes have a deliberate bug.
pub(crate) async fn run_mutant(setup: &TortureSetup, mutant: &str) -> anyhow::Result<TestReport> {
    let options = QueuesTortureCommand {
        nodes: Vec::new(),
        jobs: JOBS_DEFAULT,
        faults: FAULTS_DEFAULT,
        page_bytes: PAGE_BYTES_DEFAULT,
    };
    run_deployment(setup, &options, 3, Some(mutant)).await
}

async fn run_deployment(
    setup: &TortureSetup,
    options: &QueuesTortureCommand,
    nodes: usize,
    mutant: Option<&str>,
) -> anyhow::Result<TestReport> {
    anyhow::ensure!(
        options.faults > 0 && options.jobs / options.faults >= JOBS_PER_FAULT_MIN,
        "the test needs at least one fault and {JOBS_PER_FAULT_MIN} jobs per fault; change --jobs \
         or --faults"
    );
    let mut deployment = deployment::configure(setup, "queues", nodes, options.page_bytes, mutant)?;
    deployment.start_all()?;
    let parts = PartCounter::calibrate(&deployment, &setup.scratch).await?;
    let backlog = (options.jobs / options.faults / 4).min(BACKLOG_MAX);
    let mut workload = QueueWorkload::start(&deployment, backlog);
    let result = async {
        let faults = run_rounds(&mut deployment, &mut workload, options).await?;
        let work = workload.stop_and_verify().await?;
        let collected = parts.check_all_collected(&deployment, options.jobs).await?;
        crate::audit::stop_and_audit(&mut deployment)?;
        anyhow::Ok(format!("{faults}; {work}; {collected} parts collected at the end"))
    };
    Ok(match result.await {
        Ok(summary) => TestReport::Passed(summary),
        Err(error) => TestReport::Failed(vec![format!("{error:#}")]),
    })
}

/// Divides the jobs into one round per fault, and returns a summary of the faults. Each fault is
/// injected while the workers are busy. The producers push the last quarter of the round's jobs
/// only after the fault. Jobs are therefore pushed and finished both before and after the fault,
/// however fast the machine is. The churn clients must also make progress before and after it.
async fn run_rounds(
    deployment: &mut Deployment,
    workload: &mut QueueWorkload,
    options: &QueuesTortureCommand,
) -> anyhow::Result<String> {
    let mut injected = BTreeMap::<QueueFault, usize>::new();
    for (round, fault) in QueueFault::plan(deployment.count()).take(options.faults).enumerate() {
        let [first, end] = [round, round + 1].map(|round| options.jobs * round / options.faults);
        let eighth = (end - first) / 8;
        let result = async {
            workload.wait_for_churn().await?;
            workload.release_jobs(end - 2 * eighth);
            workload.wait_for_jobs(first + random::rng().random_range(eighth..3 * eighth)).await?;
            fault.inject(deployment).await?;
            workload.release_jobs(end);
            workload.wait_for_jobs(end - eighth).await?;
            workload.wait_for_churn().await?;
            deployment.start_all()?;
            workload.wait_for_jobs(end).await
        };
        result.await.with_context(|| format!("round {} ({fault:?})", round + 1))?;
        *injected.entry(fault).or_default() += 1;
    }
    let counts: Vec<_> =
        injected.iter().map(|(fault, times)| format!("{times} × {fault:?}")).collect();
    Ok(counts.join(", "))
}
