//! Fault injection for a cluster, while clients write and read through all nodes: nodes are killed, alone and together, paused and left behind;
//! they lose their power, their disks are slow and full; links are cut, slow, and pass one way alone. Nothing acknowledged may be lost, the
//! histories must be linearizable, and the nodes must agree.

mod deployment;
mod failovers;
mod injected_fault;
pub(crate) mod mutants;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;

use self::deployment::Deployment;
use self::failovers::End;
use self::injected_fault::InjectedFault;
use crate::histories::{self, Coverage, Recording, Span, Tally, random};
use crate::observe;
use crate::round::{ALL_KINDS_MAX, Rounds};
use crate::setup::Setup;
use crate::summary::{Report, Summary, not_run, say};

const NODES: usize = 3;

/// Options of `cluster`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// How many rounds of load with faults there are.
    #[arg(long, default_value_t = 100)]
    pub(crate) rounds: u32,
    /// How many nodes the cluster has.
    #[arg(long, default_value_t = NODES)]
    pub(crate) nodes: usize,
    /// How many times the leader is killed, to measure how long there is none.
    #[arg(long, default_value_t = 100)]
    pub(crate) failovers: u32,
    /// How many times the leader is stopped as for an upgrade.
    #[arg(long, default_value_t = 50)]
    pub(crate) handovers: u32,
}

/// The load runs this long before the first fault, between two, and after the last.
const LOAD_MS: std::ops::Range<u64> = 300..1_200;
const FAULTS_PER_ROUND: usize = 3;

/// A fault may leave no node that can answer, so what succeeds amid faults counts over the whole run.
const COVERAGE_MIN: Coverage = Coverage { successes: 200, during_faults: 0 };
const DURING_FAULTS_MIN: usize = 10;

/// The number of rounds between two progress messages.
const PROGRESS_EVERY: u32 = 10;

pub(crate) async fn run(setup: &Setup, options: &Options, summary: &mut Summary) {
    let mut deployment = match Deployment::start(setup, options.nodes, None).await {
        Ok(Ok(deployment)) => deployment,
        Ok(Err(why)) => return summary.add("cluster", not_run(why)),
        Err(error) => return summary.add("cluster", Err(error)),
    };
    if options.failovers > 0 {
        summary.add("leader killed", failovers::run(&mut deployment, options.failovers, End::Killed).await);
    }
    if options.handovers > 0 {
        summary.add("leader stopped", failovers::run(&mut deployment, options.handovers, End::Stopped).await);
    }
    if options.rounds > 0 && !summary.has_failed() {
        summary.add("cluster", rounds(deployment, setup, options.rounds).await);
    }
}

async fn rounds(mut deployment: Deployment, setup: &Setup, count: u32) -> anyhow::Result<Report> {
    let (mut rounds, mut tally, mut injected) = (Rounds::default(), Tally::default(), BTreeMap::new());
    observe::clear(deployment.clients().first().context("no nodes")?).await?;
    let mut next_faults = InjectedFault::deal();
    for round in 1..=count {
        let faults: Vec<_> = next_faults.by_ref().take(FAULTS_PER_ROUND).collect();
        one_round(&mut deployment, round, &faults, (&mut rounds, &mut tally), &setup.scratch)
            .await
            .with_context(|| format!("round {round}: {faults:?}"))?;
        faults.iter().for_each(|fault| *injected.entry(*fault).or_insert(0_u32) += 1);
        if !rounds.faults.is_empty() {
            say(&format!("round {round}, after {faults:?}"));
            break;
        }
        if round % PROGRESS_EVERY == 0 {
            say(&format!("cluster: {round} of {count} rounds"));
        }
    }
    deployment.stop(&mut rounds.faults).await?;
    if tally.during_faults < DURING_FAULTS_MIN {
        rounds.faults.push(format!("only {} operations succeeded amid faults; {DURING_FAULTS_MIN} are needed", tally.during_faults));
    }
    let injected: Vec<String> = injected.iter().map(|(fault, times)| format!("{fault} {times} times")).collect();
    Ok(Report::of(rounds.faults.clone(), format!("{}; {}; {}", injected.join(", "), rounds.text(), tally.text())))
}

/// What the rounds find in a mutant first, if they do. One that can't go on is caught too.
async fn finding(setup: &Setup, count: u32, mutant: &str) -> anyhow::Result<Option<String>> {
    let deployment = Deployment::start(setup, NODES, Some(mutant)).await?.map_err(anyhow::Error::msg)?;
    Ok(match rounds(deployment, setup, count).await {
        Ok(Report::Broken(faults)) => faults.into_iter().next(),
        Ok(_) => None,
        Err(error) => Some(format!("{error:#}")),
    })
}

async fn one_round(
    deployment: &mut Deployment,
    round: u32,
    faults: &[InjectedFault],
    (rounds, tally): (&mut Rounds, &mut Tally),
    keep: &Path,
) -> anyhow::Result<()> {
    let clients = deployment.clients();
    let load = rounds.load(&clients);
    let recording = Recording::start(histories::plan(clients.clone(), round)?);
    Rounds::until_all_kinds(&load, random(LOAD_MS)).await?;
    let mut spans = Vec::new();
    for fault in faults {
        let from = recording.now();
        fault.inject(deployment).await?;
        spans.push(Span { from, to: recording.now() });
        tokio::time::sleep(random(LOAD_MS)).await;
    }
    let before = load.shared.counts.copy();
    Rounds::until_all_kinds_since(&load, &before, ALL_KINDS_MAX).await?;
    let ops = rounds.drained(load).await?;
    tally.add(recording.end().await.judge(&spans, COVERAGE_MIN, &keep.join(format!("cluster-{round}.txt")), &mut rounds.faults));
    let reader = clients.get(round as usize % clients.len().max(1)).context("no nodes")?;
    rounds.check(reader, round, &ops).await?;
    rounds.check_repeats(reader, round).await?;
    rounds.faults.extend(disagreement(deployment).await?.map(|difference| format!("round {round}: {difference}")));
    for (number, node) in (1..).zip(&deployment.nodes) {
        if node.has_misplaced_an_entry()? {
            rounds.faults.push(format!("round {round}: node {number} applied an entry that was decided on another state"));
        }
    }
    Ok(())
}

/// How long entries that are about to expire may make the nodes look different.
const AGREE_MAX: Duration = Duration::from_secs(10);

/// Reads everything from each node, and compares it.
async fn disagreement(deployment: &Deployment) -> anyhow::Result<Option<String>> {
    let deadline = tokio::time::Instant::now() + AGREE_MAX;
    loop {
        let mut all = Vec::new();
        for client in deployment.clients() {
            let mut contents = observe::scan(&client).await?.contents;
            contents.retain(|_, entry| !entry.expires);
            all.push(contents);
        }
        let differs = all.windows(2).position(|pair| matches!(pair, [one, next] if one != next));
        match differs {
            None => return Ok(None),
            Some(node) if tokio::time::Instant::now() >= deadline => {
                return Ok(Some(format!("the nodes {} and {} hold different entries", node + 1, node + 2)));
            }
            Some(_) => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
}
