//! Mutation tests for the cluster. A mutant is a server with one deliberate bug, built with the
//! `mutants` feature. One of the fault-injection tests must detect every mutant, which shows
//! that a passing run is meaningful.

use std::time::Instant;

use clap::Args;
use clap::builder::PossibleValuesParser;

use super::deployment::ClusterDeployment;
use super::fault::ClusterFault::{self, *};
use super::plan;
use super::rate::RequestRate;
use super::rounds::ClusterRun;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, not_run, print_line};
use crate::{model, queues};

/// Options for the `cluster-mutants` subcommand.
#[derive(Debug, Args)]
pub(crate) struct ClusterMutantsCommand {
    /// Number of rounds after which a mutant counts as undetected.
    #[arg(long, default_value_t = 60)]
    rounds: u32,
    /// Comma-separated list of mutants. Only these mutants are run.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(MUTANTS.map(|mutant| mutant.name)))]
    mutants: Vec<String>,
    /// Maximum requests per second across all clients.
    #[arg(long, default_value_t = 2_000)]
    rate: u32,
}

struct Mutant {
    /// The mutant's name. To find the bug and its description, search the server code for this
    /// name.
    name: &'static str,
    exposed_by: MutantTest,
    /// A substring of the expected violation, so that a run that fails for another reason does not
    /// count. It is empty if the bug has many possible symptoms.
    symptom: &'static str,
}

#[derive(Clone, Copy)]
enum MutantTest {
    /// Rounds with these faults.
    Rounds(&'static [ClusterFault]),
    /// The job queue test with its default options.
    Queues,
    /// The model test on a single node whose disk fills up.
    FullDisk,
    /// The model test on a single node.
    Model,
    /// A nearly empty queue with resets of peer connections.
    PeerResets,
}

const fn mutant(
    name: &'static str,
    faults: &'static [ClusterFault],
    symptom: &'static str,
) -> Mutant {
    Mutant { name, exposed_by: MutantTest::Rounds(faults), symptom }
}

const MUTANTS: [Mutant; 23] = [
    mutant("acknowledges-before-sync", &[PowerCut], ""),
    mutant("appends-within-a-heartbeat", &[LinksSlow], ""),
    mutant("retries-blindly", &[LeaderKilled, LinksCut], ""),
    mutant("leader-misses-a-change", &[LinksCut], ""),
    mutant("leads-before-it-caught-up", &[LeaderKilled, AllKilled, LeadershipTransferred], ""),
    mutant("purges-what-is-in-no-table", &[KilledAfterPurge], ""),
    mutant("reads-without-a-barrier", &[LeaderIsolated, NodePaused], ""),
    mutant("resumes-without-its-vote", &[AllKilled, MajorityKilled], ""),
    mutant("listeners-sleep-through-a-copy", &[WatcherLeftBehind], "without a 410"),
    mutant("starts-with-a-hole", &[EngineRolledBack], "a log gap was not reported as corruption"),
    mutant("takes-back-a-reverted-log", &[DirectoryRolledBack], "although its log was rolled back"),
    mutant("recovers-without-a-skip", &[MajorityLost], "a revision was reused"),
    mutant("recover-cannot-be-repeated", &[MajorityLost], "cannot be retried"),
    mutant("leads-without-room", &[LeaderDiskFull], "did not transfer leadership"),
    mutant("purges-during-a-copy", &[SlowSnapshot], "purged the log after the first"),
    mutant(
        "waits-for-a-full-follower",
        &[FollowerStaysFull],
        "retained for a follower with a full disk",
    ),
    mutant("ignores-new-addresses", &[NewAddress], "did not rejoin at its new address"),
    mutant("sends-unverified-copies", &[TableByteFlipped], "received the leader's corrupt data"),
    mutant("gathers-unsynced-entries", &[LeaderSyncStalled], "MiB of memory"),
    Mutant {
        name: "collector-ignores-renames",
        exposed_by: MutantTest::Queues,
        symptom: "the collection renamed:",
    },
    Mutant { name: "read-before-sync", exposed_by: MutantTest::FullDisk, symptom: "no order" },
    Mutant {
        name: "omits-unchanged-receipts",
        exposed_by: MutantTest::PeerResets,
        symptom: "queue: no order",
    },
    Mutant { name: "shares-time", exposed_by: MutantTest::Model, symptom: "limiter: no order" },
];

pub(crate) async fn run(
    setup: &TortureSetup,
    options: &ClusterMutantsCommand,
) -> anyhow::Result<TestReport> {
    let (mut missed, mut caught) = (Vec::new(), Vec::new());
    let is_selected = |mutant: &&Mutant| {
        options.mutants.is_empty() || options.mutants.iter().any(|name| name == mutant.name)
    };
    for Mutant { name, exposed_by, symptom } in MUTANTS.iter().filter(is_selected) {
        let started_at = Instant::now();
        let setup =
            TortureSetup { binary: setup.binary.clone(), scratch: setup.scratch.join(name) };
        std::fs::create_dir(&setup.scratch)?;
        let report = match exposed_by {
            MutantTest::Rounds(faults) => run_rounds(&setup, options, name, faults).await?,
            MutantTest::Queues => queues::run_mutant(&setup, name).await?,
            MutantTest::Model => model::run_embedded(&setup, 1, options.rounds, Some(name)).await?,
            MutantTest::PeerResets => {
                let resets = options.rounds * model::RESETS_PER_ROUND;
                model::run_resets(&setup, resets, Some(name)).await?
            }
            MutantTest::FullDisk => {
                model::run_full_disk(&setup, options.rounds, Some(name)).await?
            }
        };
        let violations = match report {
            TestReport::Failed(violations) => violations,
            TestReport::NotRun(reason) => return not_run(reason),
            TestReport::Passed(summary) => {
                missed.push(format!("{name} was not caught: {summary}"));
                continue;
            }
        };
        let seconds = started_at.elapsed().as_secs();
        match violations.iter().find(|violation| violation.contains(symptom)) {
            Some(violation) => {
                print_line(&format!("{name}: caught after {seconds} s: {violation}"));
                caught.push(format!("{name} after {seconds} s"));
                std::fs::remove_dir_all(&setup.scratch).ok();
            }
            None => missed.push(format!(
                "{name} failed without the expected symptom {symptom:?}: {violations:?}"
            )),
        }
    }
    Ok(TestReport::new(missed, format!("caught: {}", caught.join(", "))))
}

async fn run_rounds(
    setup: &TortureSetup,
    options: &ClusterMutantsCommand,
    name: &str,
    faults: &[ClusterFault],
) -> anyhow::Result<TestReport> {
    let deployment = match ClusterDeployment::start(setup, 3, ("KVSTORE_MUTANT", name))? {
        Ok(deployment) => deployment,
        Err(reason) => return not_run(reason),
    };
    let run = ClusterRun::new(deployment, RequestRate(options.rate), setup.scratch.clone()).await?;
    Ok(run.run_rounds(plan::steps(crate::random::seed(), faults), options.rounds).await)
}
