//! Mutants: servers with one deliberate fault each, in a build with the feature `mutants`. The rounds of faults must catch every one of them, so
//! that a run without a finding says something.

use std::time::{Duration, Instant};

use clap::Args;

use super::finding;
use crate::setup::Setup;
use crate::summary::{Report, say};

/// Options of `cluster-mutants`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// After so many rounds a mutant counts as not caught.
    #[arg(long, default_value_t = 60)]
    rounds: u32,
}

/// What is wrong with each of them is said where `crates/embedded/src/mutant.rs` is asked for it.
const MUTANTS: [&str; 9] = [
    "acknowledges-before-sync",
    "appends-within-a-heartbeat",
    "errors-mean-not-applied",
    "leader-misses-a-change",
    "leads-before-it-caught-up",
    "leads-on-after-a-restart",
    "purges-what-is-in-no-table",
    "reads-without-a-barrier",
    "resumes-without-its-vote",
];

pub(crate) async fn run(setup: &Setup, options: &Options) -> anyhow::Result<Report> {
    let (mut missed, mut caught) = (Vec::new(), Vec::new());
    for mutant in MUTANTS {
        let began = Instant::now();
        let scratch = setup.scratch.join(mutant);
        std::fs::create_dir(&scratch)?;
        let setup = Setup { binary: setup.binary.clone(), scratch };
        match finding(&setup, options.rounds, mutant).await? {
            Some(finding) => {
                let after = Duration::from_secs(began.elapsed().as_secs());
                say(&format!("{mutant}: caught after {after:?}: {finding}"));
                caught.push(format!("{mutant} after {after:?}"));
            }
            None => missed.push(format!("{mutant} was not caught in {} rounds", options.rounds)),
        }
        std::fs::remove_dir_all(&setup.scratch).ok();
    }
    Ok(Report::of(missed, format!("caught: {}", caught.join(", "))))
}
