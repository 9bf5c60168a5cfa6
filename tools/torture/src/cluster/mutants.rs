//! Mutants: servers with one deliberate fault each, in a build with the feature `mutants`. The rounds of faults must catch every one of them, so
//! that a run without a finding says something.

use std::time::Instant;

use clap::Args;
use clap::builder::PossibleValuesParser;

use super::deployment::ClusterDeployment;
use super::fault::ClusterFault::{self, *};
use super::plan;
use super::rate::RequestRate;
use super::rounds::ClusterRun;
use crate::setup::Setup;
use crate::summary::{TestReport, not_run, print_line};

/// Options of `cluster-mutants`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// After so many rounds a mutant counts as not caught.
    #[arg(long, default_value_t = 60)]
    rounds: u32,
    /// Run these mutants only; with commas between.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(MUTANTS.map(|mutant| mutant.name)))]
    mutants: Vec<String>,
    /// The seed of each mutant's plan.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Requests a second of all clients together, at most.
    #[arg(long, default_value_t = 2_000)]
    rate: u32,
}

struct Mutant {
    /// What is wrong with it is said where `crates/embedded/src/mutant.rs` is asked for this name.
    name: &'static str,
    /// The faults under which it shows.
    faults: &'static [ClusterFault],
    /// A part of the finding, so that a run that fails for another reason does not count. Empty where it shows in many ways.
    symptom: &'static str,
}

const fn mutant(
    name: &'static str,
    faults: &'static [ClusterFault],
    symptom: &'static str,
) -> Mutant {
    Mutant { name, faults, symptom }
}

const MUTANTS: [Mutant; 20] = [
    mutant("acknowledges-before-sync", &[PowerCut], ""),
    mutant("appends-within-a-heartbeat", &[LinksSlow], ""),
    mutant("errors-mean-not-applied", &[LeaderKilled, LinksCut], ""),
    mutant("leader-misses-a-change", &[LinksCut], ""),
    mutant("leads-before-it-caught-up", &[LeaderKilled, AllKilled, LeadMoved], ""),
    mutant("leads-on-after-a-restart", &[AllKilled], ""),
    mutant("purges-what-is-in-no-table", &[KilledAfterPurge], ""),
    mutant("reads-without-a-barrier", &[LeaderIsolated, NodePaused], ""),
    mutant("resumes-without-its-vote", &[AllKilled, MajorityKilled], ""),
    mutant("listeners-sleep-through-a-copy", &[ListenerLeftBehind], "without a 410"),
    mutant("starts-with-a-hole", &[TablesPutBack], "a hole is not reported as damage"),
    mutant("takes-back-a-reverted-log", &[DirectoryPutBack], "serves though its log went back"),
    mutant("recovers-without-a-skip", &[MajorityLost], "a revision is given twice"),
    mutant("recover-cannot-be-repeated", &[MajorityLost], "can't be repeated"),
    mutant("leads-without-room", &[LeaderDiskFull], "keeps the lead"),
    mutant("purges-during-a-copy", &[SlowCopy], "deleted the log after the first"),
    mutant("waits-for-a-full-follower", &[FollowerStaysFull], "kept for a full follower"),
    mutant("ignores-new-addresses", &[NewAddress], "a member at a new address"),
    mutant("sends-unverified-copies", &[TableByteFlipped], "got the leader's damage"),
    mutant("gathers-unsynced-entries", &[LeaderSyncStalled], "MiB of memory"),
];

pub(crate) async fn run(setup: &Setup, options: &Options) -> anyhow::Result<TestReport> {
    let (mut missed, mut caught) = (Vec::new(), Vec::new());
    let is_selected = |mutant: &&Mutant| {
        options.mutants.is_empty() || options.mutants.iter().any(|name| name == mutant.name)
    };
    for Mutant { name, faults, symptom } in MUTANTS.iter().filter(is_selected) {
        let started_at = Instant::now();
        let setup = Setup { binary: setup.binary.clone(), scratch: setup.scratch.join(name) };
        std::fs::create_dir(&setup.scratch)?;
        let deployment = match ClusterDeployment::start(&setup, 3, ("KVSTORE_MUTANT", name)).await?
        {
            Ok(deployment) => deployment,
            Err(reason) => return not_run(reason),
        };
        let run =
            ClusterRun::new(deployment, RequestRate(options.rate), setup.scratch.clone()).await?;
        let TestReport::Failed(violations) =
            run.run_rounds(plan::steps(options.seed, faults), options.rounds).await
        else {
            missed.push(format!("{name} was not caught in {} rounds", options.rounds));
            continue;
        };
        let seconds = started_at.elapsed().as_secs();
        match violations.iter().find(|violation| violation.contains(symptom)) {
            Some(violation) => {
                print_line(&format!("{name}: caught after {seconds} s: {violation}"));
                caught.push(format!("{name} after {seconds} s"));
                std::fs::remove_dir_all(&setup.scratch).ok();
            }
            None => missed.push(format!("{name} failed, but not by {symptom:?}: {violations:?}")),
        }
    }
    Ok(TestReport::new(missed, format!("caught: {}", caught.join(", "))))
}
