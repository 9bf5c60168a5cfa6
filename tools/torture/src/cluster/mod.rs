//! Fault injection for a cluster, while clients write, read and listen at all nodes. A seed gives the `plan`, `inject` carries it out, and
//! `rounds` checks that nothing acknowledged is lost, histories are linearizable, nodes and listeners agree, and limits are kept.

mod ballast;
mod deployment;
mod failovers;
mod fault;
mod files;
mod inject;
mod limits;
pub(crate) mod mutants;
mod node;
mod operator;
mod plan;
mod rate;
mod retry;
mod rounds;
mod watchers;

use clap::Args;

use self::deployment::ClusterDeployment;
use self::failovers::LeaderExit;
use self::fault::ClusterFault;
use self::rate::RequestRate;
use self::rounds::ClusterRun;
use crate::setup::Setup;
use crate::summary::{Summary, not_run, print_line};

/// Options of `cluster`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// How many rounds of load there are, with two faults each.
    #[arg(long, default_value_t = 100)]
    rounds: u32,
    /// How many nodes the cluster has: 3 or 5.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: u8,
    /// Repeats the faults, victims and lengths of the run that printed it [default: a random one].
    #[arg(long)]
    seed: Option<u64>,
    /// Inject these faults only, one at a time; with commas between.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<ClusterFault>,
    /// Requests a second of all clients together, at most. A low rate lets several runs share a machine.
    #[arg(long, default_value_t = 2_000)]
    rate: u32,
    /// The election timeout of all nodes.
    #[arg(long, default_value_t = 1_000)]
    election_timeout_ms: u64,
    /// How many times the leader is killed, to measure how long there is none.
    #[arg(long, default_value_t = 100)]
    failovers: u32,
    /// How many times the leader is stopped as for an upgrade.
    #[arg(long, default_value_t = 50)]
    handovers: u32,
}

pub(crate) async fn run(setup: &Setup, options: &Options, summary: &mut Summary) {
    let mut deployment = match ClusterDeployment::start(
        setup,
        options.nodes,
        ("KVSTORE_ELECTION_TIMEOUT_MS", &options.election_timeout_ms.to_string()),
    )
    .await
    {
        Ok(Ok(deployment)) => deployment,
        Ok(Err(reason)) => return summary.add("cluster", not_run(reason)),
        Err(error) => return summary.add("cluster", Err(error)),
    };
    let rate = RequestRate(options.rate);
    if options.failovers > 0 {
        summary.add(
            "leader killed",
            failovers::run(&mut deployment, options.failovers, LeaderExit::Killed, rate).await,
        );
    }
    if options.handovers > 0 {
        summary.add(
            "leader stopped",
            failovers::run(&mut deployment, options.handovers, LeaderExit::Stopped, rate).await,
        );
    }
    if options.rounds > 0 && !summary.has_failed() {
        let seed = options.seed.unwrap_or_else(|| rand::random::<u32>().into());
        print_line(&format!(
            "cluster: --nodes {} --seed {seed} --rate {}",
            options.nodes, options.rate
        ));
        let result = async {
            Ok(ClusterRun::new(deployment, rate, setup.scratch.clone())
                .await?
                .run_rounds(plan::steps(seed, &options.faults), options.rounds)
                .await)
        };
        summary.add("cluster", result.await);
    }
}
