//! Injects faults into a cluster while clients write, read and watch on all nodes.
//!
//! `plan` derives the faults from a seed, and `inject` applies them. `rounds` checks that no
//! acknowledged write is lost, that histories are linearizable, that nodes and watchers agree, and
//! that resource limits are respected.

mod ballast;
mod deployment;
mod failovers;
mod fault;
mod files;
mod inject;
mod limits;
pub(crate) mod mutants;
pub(crate) mod operator;
mod plan;
mod rate;
mod rounds;
mod versions;
mod watchers;

use std::path::PathBuf;

use clap::Args;

use self::deployment::ClusterDeployment;
use self::failovers::LeaderExit;
use self::fault::ClusterFault;
use self::rate::RequestRate;
use self::rounds::ClusterRun;
use self::versions::MixedVersions;
use crate::model::ModelPlan;
use crate::setup::TortureSetup;
use crate::summary::{TortureSummary, not_run, print_line};

/// Options for the `cluster` subcommand.
#[derive(Debug, Args)]
pub(crate) struct ClusterTortureCommand {
    /// Number of load rounds. Each round injects two faults.
    #[arg(long, default_value_t = 100)]
    rounds: u32,
    /// Number of cluster nodes (3 or 5).
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: u8,
    /// Comma-separated list of faults. Only these faults are injected, one at a time.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<ClusterFault>,
    /// Maximum requests per second across all clients. A low rate lets several runs share a
    /// machine.
    #[arg(long, default_value_t = 2_000)]
    rate: u32,
    /// Election timeout for all nodes, in milliseconds.
    #[arg(long, default_value_t = 1_000)]
    election_timeout_ms: u64,
    /// Number of times to kill the leader in order to measure the failover time.
    #[arg(long, default_value_t = 100)]
    failovers: u32,
    /// Number of times to shut down the leader gracefully, as in a rolling upgrade.
    #[arg(long, default_value_t = 50)]
    handovers: u32,
    /// Path of an earlier release's server binary. It creates the cluster, and some nodes keep
    /// running it during the rounds.
    #[arg(long, value_parser = |path: &str| std::fs::canonicalize(path))]
    earlier_binary: Option<PathBuf>,
}

pub(crate) async fn run(
    setup: &TortureSetup,
    options: &ClusterTortureCommand,
    summary: &mut TortureSummary,
) {
    // A cluster that the current binary has created would reject the earlier one.
    let first_binary = options.earlier_binary.as_ref().unwrap_or(&setup.binary);
    let mut deployment = match ClusterDeployment::start(
        &TortureSetup { binary: first_binary.clone(), scratch: setup.scratch.clone() },
        options.nodes,
        ("KVSTORE_ELECTION_TIMEOUT_MS", &options.election_timeout_ms.to_string()),
    ) {
        Ok(Ok(deployment)) => deployment,
        Ok(Err(reason)) => return summary.add("cluster", not_run(reason)),
        Err(error) => return summary.add("cluster", Err(error)),
    };
    let rate = RequestRate(options.rate);
    if options.failovers > 0 {
        summary.add(
            "leader killed",
            failovers::run(
                &mut deployment,
                options.failovers,
                LeaderExit::Killed,
                rate,
                ModelPlan::MIXED,
                &setup.scratch,
            )
            .await,
        );
    }
    if options.handovers > 0 {
        summary.add(
            "leader stopped",
            failovers::run(
                &mut deployment,
                options.handovers,
                LeaderExit::Stopped,
                rate,
                ModelPlan::MIXED,
                &setup.scratch,
            )
            .await,
        );
    }
    if options.rounds > 0 && !summary.has_failed() {
        let seed = crate::random::seed();
        print_line(&format!(
            "cluster: --nodes {} --seed {seed} --rate {}",
            options.nodes, options.rate
        ));
        let versions = options
            .earlier_binary
            .clone()
            .map(|earlier| MixedVersions { earlier, current: setup.binary.clone() });
        let result = async {
            Ok(ClusterRun::new(deployment, rate, setup.scratch.clone())
                .await?
                .with_versions(versions)
                .run_rounds(plan::steps(seed, &options.faults), options.rounds)
                .await)
        };
        summary.add("cluster", result.await);
    }
}
