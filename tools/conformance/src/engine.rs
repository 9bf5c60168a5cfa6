//! The suite of engines: clauses E1 to E3, and what a committer relies on below a [`Store`](kvstore_storage::Store).
//!
//! An engine brings an [`EngineFixture`]; [`run_all`] gives a fresh one to each case. Cases block, as engines do.

mod bed;
mod checkpoints;
mod grouping;
mod reclaiming;

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use self::bed::EngineBed;
pub use self::bed::{EngineCase, EngineFixture};
use super::{Report, Ruling, Verdict, runner::CASE_SECONDS_MAX};

/// Makes a fresh fixture for a case.
pub type EngineFactory<'a> = &'a dyn Fn() -> Arc<dyn EngineFixture>;

/// Every case, in the order in which they run.
#[must_use]
pub fn cases() -> Vec<EngineCase> {
    [grouping::CASES, checkpoints::CASES, reclaiming::CASES].concat()
}

/// Runs every case, each in a thread of its own with a deadline. A panic or a hang is that case's failure.
#[must_use]
pub fn run_all(factory: EngineFactory<'_>) -> Report {
    let rulings = cases()
        .iter()
        .map(|case| Ruling {
            name: case.name,
            clauses: case.clauses,
            verdict: ruled(case, factory()),
        })
        .collect();
    Report { backend: format!("{} (engine)", factory().name()), rulings }
}

fn ruled(case: &EngineCase, fixture: Arc<dyn EngineFixture>) -> Verdict {
    let (answer, wait) = mpsc::channel();
    let run = case.run;
    let thread = std::thread::spawn(move || answer.send(EngineBed::on(fixture).and_then(run)));
    match wait.recv_timeout(Duration::from_secs(CASE_SECONDS_MAX)) {
        Ok(result) => result.into(),
        Err(mpsc::RecvTimeoutError::Timeout) => {
            Verdict::Failed(format!("no end after {CASE_SECONDS_MAX} seconds"))
        }
        Err(mpsc::RecvTimeoutError::Disconnected) => {
            let panic = thread.join().err().and_then(|panic| panic.downcast::<String>().ok());
            Verdict::Failed(format!(
                "the case panicked: {}",
                panic.map_or_else(String::new, |message| *message)
            ))
        }
    }
}
